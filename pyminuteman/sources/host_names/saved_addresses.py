"""Keeps the last addresses of the host names in VIP files across restarts.

    {"version": 1, "sources": {"/etc/minuteman/vips.d": {"web1.example.org": ["10.0.0.5"]}}}

1. Each source replaces its own names, so a name that it no longer lists is forgotten.
2. A source may use the addresses of another, because its files may have moved. The newest count, and they come last.
3. A file that cannot be read is replaced, because the next lookups bring its content back.
"""

import json
import logging
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final, NoReturn

import trio

from pyminuteman._system.state_files import read_state, write_state
from pyminuteman.addresses import canonical_address

FILE_NAME: Final = "host-names.json"
_VERSION: Final = 1
_SOURCES_MAX: Final = 100
"""Nothing tells that a source has gone for good, so the oldest ones make room."""
_RETRY_SECONDS: Final = 5.0
_log = logging.getLogger("pyminuteman.daemon")

type Addresses = Mapping[str, tuple[str, ...]]
"""By host name."""


def read_addresses(path: Path) -> dict[str, Addresses]:
    """The saved addresses, by source. Raises OSError, or ValueError if the file is damaged or of a later release."""
    content = read_state(path)
    try:
        plain = json.loads(content)
        if plain["version"] != _VERSION:
            raise ValueError(f"its version is not {_VERSION}")
        return {
            source: {name: tuple(map(canonical_address, addresses)) for name, addresses in names.items()}
            for source, names in plain["sources"].items()
        }
    except TypeError, KeyError, AttributeError, RecursionError:
        raise ValueError("it does not have the expected keys") from None


class SavedAddresses:
    """The saved addresses of all file sources of one program. Without a path, they last only as long as this object.

    Attributes:
        problem: Why the last attempt to save has failed; empty if it has not.
    """

    def __init__(self, path: Path | None = None) -> None:
        self.problem = ""
        self._path = path
        self._sources: dict[str, Addresses] = {}
        self._unsaved: dict[str, Addresses] = {}
        self._changed = trio.Event()

    def load(self) -> None:
        """Read the file, before any source is opened. It blocks."""
        if self._path is None:
            return
        try:
            self._sources = read_addresses(self._path)
        except FileNotFoundError:
            pass
        except (OSError, ValueError) as error:
            _log.warning("%s cannot be read (%s), so host names have no addresses until they resolve", self._path, error)

    def problems(self) -> Iterator[tuple[str, str]]:
        if self.problem:
            yield "state", self.problem

    def last(self, name: str) -> tuple[str, ...]:
        for addresses in reversed(self._sources.values()):
            if name in addresses:
                return addresses[name]
        return ()

    def remember(self, source: str, addresses: Addresses, *, is_complete: bool) -> None:
        """Note the addresses of a source's names. If it may have more names than these, none is forgotten."""
        before = self._sources.get(source, {})
        if not is_complete:
            addresses = {**before, **addresses}
        if addresses == before:
            return
        self._sources = _with_newer(self._sources, {source: addresses})
        self._unsaved[source] = addresses
        self._changed.set()

    async def save(self) -> None:
        """Write what has changed. A failure becomes :attr:`problem`, and is not raised."""
        if self._path is None or not self._unsaved:
            return
        changes, self._unsaved = self._unsaved, {}
        try:
            await trio.to_thread.run_sync(_write, self._path, changes)
        except OSError as error:
            self._unsaved = changes | self._unsaved
            self.problem = (
                f"{self._path} cannot be written ({error.strerror}), so a host name that does not resolve at the next start "
                "may lose its backends. Free some space there, or make it writable"
            )
        else:
            self.problem = ""

    async def run(self) -> NoReturn:
        """Save each change, until cancelled."""
        while True:
            self._changed = trio.Event()
            await self.save()
            with trio.move_on_after(_RETRY_SECONDS if self.problem else float("inf")):
                await self._changed.wait()


def _with_newer(sources: Mapping[str, Addresses], newer: Mapping[str, Addresses]) -> dict[str, Addresses]:
    rows = [(source, addresses) for source, addresses in sources.items() if source not in newer]
    rows += [(source, addresses) for source, addresses in newer.items() if addresses]
    return dict(rows[-_SOURCES_MAX:])


def _write(path: Path, changes: Mapping[str, Addresses]) -> None:
    try:
        sources = read_addresses(path)  # several runs of `minuteman vips apply` share one file
    except OSError, ValueError:
        sources = {}
    write_state(path, json.dumps({"version": _VERSION, "sources": _with_newer(sources, changes)}).encode())
