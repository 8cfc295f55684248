"""Remembers the adopted services that were not masqueraded, so that their backends go on seeing the clients' addresses.

1. A service is recorded as undecided before it enters the ledger, and decided before the packet filter lists it.
2. The record outlives a boot. Afterwards we create the service ourselves, and its backends still expect the clients' addresses.
3. It ends when no source wants the service any more, and the service has been removed.
"""

import json
import logging
import threading
from collections.abc import Callable, Collection, Iterable
from pathlib import Path
from struct import error as StructError  # noqa: N812 - it is a class
from typing import Final

from pyminuteman._system.state_files import newest, read_state, write_state
from pyminuteman._system.whole_file import set_aside
from pyminuteman._util.strings import abbreviate
from pyminuteman.host.findings import StepStatus
from pyminuteman.ipvs import ServiceKey

FILE_NAME: Final = "adopted.json"
_STEP: Final = "adoption"
_VERSION: Final = 1
_MAX_BYTES: Final = 64 << 20

_log = logging.getLogger(__name__)


class Adoptions:
    """The record in a state directory; None keeps it in memory. Thread safe. Calls block on the disk only, and never raise."""

    def __init__(self, directory: Path | None) -> None:
        self._path = None if directory is None else directory / FILE_NAME
        self._lock = threading.Lock()
        self._undecided: frozenset[ServiceKey] = frozenset()
        self._direct: frozenset[ServiceKey] = frozenset()
        self._masqueraded: set[ServiceKey] = set()
        self._unread = self._unwritten = ""
        if self._path is not None:
            self._read(self._path)

    def adopt(self, keys: Iterable[ServiceKey]) -> None:
        """Record services that somebody else has created."""
        with self._lock:
            self._write(self._undecided | (frozenset(keys) - self._direct - self._masqueraded), self._direct)

    def release(self, keys: Collection[ServiceKey]) -> None:
        """Forget services that have been removed."""
        with self._lock:
            self._masqueraded.difference_update(keys)
            self._write(self._undecided.difference(keys), self._direct.difference(keys))

    def decide(self, keys: Iterable[ServiceKey], is_direct: Callable[[ServiceKey], bool]) -> frozenset[ServiceKey]:
        """Decide those of these services that are undecided, and return all that must not be masqueraded."""
        if new := self._undecided and self._undecided.intersection(keys):
            direct = frozenset(filter(is_direct, new))  # without the lock, which IPVS must not have to wait for
            with self._lock:
                self._masqueraded |= new - direct
                self._write(self._undecided - new, self._direct | direct)
            if direct:
                _log.info("%s", self._describe(direct))
            if new != direct:
                _log.info("adopted, and masqueraded like our own VIPs: %s", abbreviate(sorted(new - direct)))
        return self._direct

    def status(self) -> list[StepStatus]:
        """The services that are not masqueraded, or the problem with the file; nothing if there are neither."""
        if problem := self._unwritten or self._unread:
            return [StepStatus(_STEP, ok=False, reason=problem)]
        return [StepStatus(_STEP, ok=True, reason=self._describe(self._direct))] if self._direct else []

    def _describe(self, keys: frozenset[ServiceKey]) -> str:
        return (
            f"adopted, and as before not masqueraded: {abbreviate(sorted(keys))}. The backends must route their replies "
            f"through this host. To masquerade instead, delete {self._path or FILE_NAME} and restart the daemon"
        )

    def _read(self, path: Path) -> None:
        risk = 'adopted services may be masqueraded now; host.masquerade = "none" prevents that'
        try:
            plain = json.loads(read_state(path, _MAX_BYTES))
            if plain["version"] != _VERSION:
                raise ValueError(f"version {plain['version']!r:.20} is not {_VERSION}")
            self._undecided, self._direct = (
                frozenset(ServiceKey.from_packed(bytes.fromhex(text)) for text in plain[name])
                for name in ("undecided", "direct")
            )
        except FileNotFoundError:
            pass
        except OSError as error:
            self._unread = f"{path} cannot be read ({error.strerror}); {risk}"
        except (ValueError, TypeError, KeyError, RecursionError, StructError) as error:
            self._unread = f"{path} is damaged ({type(error).__name__}: {error}); {set_aside(newest(path))}; {risk}"

    def _write(self, undecided: frozenset[ServiceKey], direct: frozenset[ServiceKey]) -> None:
        is_same = (undecided, direct) == (self._undecided, self._direct)
        self._undecided, self._direct = undecided, direct
        if self._path is None or (is_same and not self._unwritten):
            return
        lists = {
            name: sorted(key.packed.hex() for key in keys) for name, keys in (("undecided", undecided), ("direct", direct))
        }
        try:
            write_state(self._path, json.dumps({"version": _VERSION, **lists}).encode())
        except OSError as error:
            self._unwritten = f"{self._path} cannot be written ({error.strerror}); a restart would masquerade adopted services"
        else:
            self._unwritten = ""
