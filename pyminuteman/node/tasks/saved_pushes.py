"""Keeps the last document of each of a daemon's push sources across restarts.

The store keeps a source's claims, but not the secrets of their checks. So the whole document goes into ``pushed-NAME.json``:

    {"version": 1, "serial": 7, "document": {"version": 1, "vip": [...]}}

1. A document is saved before its push is acknowledged. A push that cannot be saved still applies, and the old file is removed.
2. Once the store has a document's claims, the own entry ``pushed/NAME`` gets its serial. If the store has that serial and other
   claims, or a higher serial, a later push was not saved. Stored data can have such a stale file, and the claims then stay.
3. A reboot with an unwritable disk loses the last push from the file and from the store alike. The shared register
   ``pushed/NODE/NAME`` then brings its serial back from the other nodes, so that the loss is reported.
4. Leaving the cluster saves empty documents, since the store on disk keeps its claims.
"""

import json
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import fields
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

import trio

from pyminuteman._system.state_files import newest, read_state, remove_state, spare_of, write_state
from pyminuteman._system.whole_file import set_aside
from pyminuteman._util.pieces import Pieces, at_once
from pyminuteman._util.strings import parse_digits
from pyminuteman._util.time_slice import in_slices
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.commands import Commands
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.controller.operators.leftovers import PUSHED
from pyminuteman.kv import Assign, Remove, SharedKey, StoreError
from pyminuteman.sources.base import SourceError, SourceState
from pyminuteman.sources.document import parse_document, plain_document
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import Backend, VIPSettings

_VERSION: Final = 1
_ENTRY: Final = "pushed/"
_RETRY_SECONDS: Final = 5.0
_OF_BACKEND: Final = attrgetter(*(field.name for field in fields(Backend) if field.compare and field.name != "agent"))
"""A node fills the agent in. Copies without it would validate every backend again, and hold the event loop for seconds."""
_OF_SETTINGS: Final = attrgetter(*(field.name for field in fields(VIPSettings) if field.name != "check"))
_log = logging.getLogger("pyminuteman.daemon")


class Push(NamedTuple):
    """A document, and how many different ones its source has had."""

    serial: int
    state: SourceState


def read_push(path: Path) -> Push:
    """Read a saved document.

    Raises:
        OSError: The file cannot be read.
        ValueError: It is damaged, or of a later release. The text quotes nothing from it, since it may hold secrets.
    """
    content = read_state(path)
    try:
        plain = json.loads(content)
        version, serial = plain["version"], int(plain["serial"])
        state = parse_document(plain["document"], "")
    except ValueError, TypeError, KeyError, OverflowError, RecursionError, SourceError:
        raise ValueError("it is not a saved document") from None
    if version != _VERSION:
        raise ValueError(f"its version is not {_VERSION}")
    if state.problems:
        raise ValueError("it has an invalid VIP")
    return Push(serial, state)


def _write_push(path: Path, push: Push) -> str:
    """Save a document, and return why that has failed, if it has."""
    content = json.dumps({"version": _VERSION, "serial": push.serial, "document": plain_document(push.state)}).encode()
    try:
        if write_state(path, content) is None:
            return ""
        failure = ""  # it is in the spare directory, which has its own report
    except OSError as error:
        failure = str(error.strerror)
        with suppress(OSError):
            remove_state(path)
    with suppress(OSError):  # a full disk allows this, and a read-only one does not
        path.unlink()
    return failure


def _serial(value: object) -> int:
    if not isinstance(value, bytes):
        return 0
    return parse_digits(value.decode("ascii", "replace")) or 0


def _is_same(state: SourceState, claims: Iterable[Claim]) -> Pieces[bool]:
    """Whether these are the claims of that document, as far as claims can tell."""

    def outline(claim: Claim) -> object:
        return list(map(_OF_BACKEND, claim.vip.backends)), _OF_SETTINGS(claim.vip.settings), claim.check_text

    by_vip = {claim.vip.key: claim for claim in claims}
    if len(by_vip) != len(state.vips):
        return False
    for vip in state.vips:
        if vip.key not in by_vip or outline(by_vip[vip.key]) != outline(Claim(vip)):
            return False
        yield
    return True


class SavedPushes:
    """The saved documents of one daemon. For use in its trio loop. ``report`` brings the status of unsaved files up to date."""

    def __init__(self, directory: Path, runner: NodeRunner, commands: Commands, report: Callable[[], Awaitable[None]]) -> None:
        self._report = report
        self._directory, self._runner, self._commands = directory, runner, commands
        self._pushes: dict[str, Push] = {}
        self._unsaved: dict[str, str] = {}
        self._unread: dict[str, str] = {}
        self._fresh: set[str] = set()
        """The sources that have had a push since the start."""
        self._lock = trio.Lock()  # it is fair, so documents are saved in the order in which they were applied
        self._changed = trio.Event()

    def problems(self) -> Iterator[tuple[str, str]]:
        for name, cause in self._unsaved.items():
            text = (
                f"source {name}: its document cannot be saved in {self._directory} ({cause}), so a restart would stop its "
                "health checks. Free some space there, or make it writable"
            )
            yield "state", text
        for name, cause in self._unread.items():
            yield "state", f"source {name}: {cause}. Its VIPs stay as the store has them. Push the document again"
        for name in self._commands.pushed_sources():
            if self._has_lost_a_push(name):
                text = f"source {name}: its last push was lost, because it could not be saved before a reboot"
                yield "state", f"{text}. Older VIPs are in use. Push the document again"

    async def restore(self) -> None:
        """Hand the saved documents to their sources. Call it before the control loop runs."""
        await self.prune()
        claims = ClaimTable()
        for name in self._commands.pushed_sources():
            push = await self._read(name)
            if push is None:
                continue
            if not claims:
                await trio.to_thread.run_sync(self._fill, claims, self._runner.store.own())
            if self._is_stale(name, push, claims.claims_by(self._runner.store.me, name)):
                self._not_restored(name, "its saved document is older than its last push, and is not used")
                with suppress(OSError):
                    await trio.to_thread.run_sync(remove_state, self._path(name))
            else:
                self._pushes[name] = push
                self._commands.push(name, push.state)
        self._changed.set()

    async def save(self, name: str, state: SourceState) -> None:
        """Save a document that has just been applied. A failure is reported, and is not raised."""
        with trio.CancelScope(shield=True):  # a client that hangs up must not leave the old document on disk
            async with self._lock:
                if name not in self._commands.pushed_sources():
                    return  # a reload has removed it meanwhile
                if name not in self._fresh:
                    self._fresh.add(name)
                    self._changed.set()
                last = self._pushes.get(name)
                if last is not None and last.state == state:
                    return
                serial = self._stored_serial(name) if last is None else last.serial
                self._pushes[name] = Push(serial + 1, state)
                self._unread.pop(name, None)
                await self._write(name)
                await self._report()
        self._changed.set()

    async def leave(self) -> None:
        """Keep the VIPs from coming back if the daemon is ever started again."""
        for name in self._commands.pushed_sources():
            await self.save(name, SourceState())

    async def prune(self) -> None:
        """Delete the documents of sources that are no longer configured."""
        with trio.CancelScope(shield=True):  # the client of a reload may hang up
            async with self._lock:
                names = self._commands.pushed_sources()
                for known in (self._pushes, self._unsaved, self._unread):
                    for name in known.keys() - set(names):
                        del known[name]
                self._fresh.intersection_update(names)
                await trio.to_thread.run_sync(self._remove_all_but, names)
        self._changed.set()

    async def run(self) -> NoReturn:
        """Note the serials in the store, and retry what has failed, until cancelled."""
        while True:
            self._changed = trio.Event()
            async with self._lock:
                for name in tuple(self._unsaved):
                    await self._write(name)
            is_done = not self._unsaved
            try:
                await self._note_serials()
                await self._share_serials()
            except StoreError:  # the status reports a store that cannot be written
                is_done = False
            with trio.move_on_after(float("inf") if is_done else _RETRY_SECONDS):
                await self._changed.wait()

    async def _note_serials(self) -> None:
        store, pushes = self._runner.store, dict(self._pushes)
        names = self._commands.pushed_sources()
        of_sources = (entry.key for entry in store.entries(_ENTRY) if entry.owner == store.me)
        entries: dict[str, bytes | None] = {key: None for key in of_sources if key.removeprefix(_ENTRY) not in names}
        if pushes:
            await self._runner.wait_applied()
        for name, push in pushes.items():
            # Claims that are withheld, or exceed a limit, would make a good file look stale.
            if await in_slices(_is_same(push.state, self._runner.parts.builder.claims.claims_by(store.me, name))):
                entries[_ENTRY + name] = b"%d" % push.serial
        if entries:
            await store.change_own(entries)

    async def _share_serials(self) -> None:
        store = self._runner.store
        for key in store.shared(self._register("").name):
            if key.name.rpartition("/")[2] not in self._commands.pushed_sources():
                await store.update(key, Remove())
        serials = {name: push.serial for name, push in self._pushes.items() if name in self._fresh}
        for name, serial in serials.items():
            if _serial(store.read(self._register(name))) != serial:
                await store.update(self._register(name), Assign(b"%d" % serial))

    def _register(self, name: str) -> SharedKey:
        return SharedKey.register(f"{PUSHED}{self._runner.store.me}/{name}")

    def _has_lost_a_push(self, name: str) -> bool:
        if name in self._fresh or name in self._unread:
            return False
        known = self._pushes[name].serial if name in self._pushes else self._stored_serial(name)
        return _serial(self._runner.store.read(self._register(name))) > known

    def _stored_serial(self, name: str) -> int:
        store = self._runner.store
        return _serial(store.get(store.me, _ENTRY + name))

    def _is_stale(self, name: str, push: Push, claims: Iterable[Claim]) -> bool:
        stored = self._stored_serial(name)
        if stored < push.serial:
            return False  # the store was lost, or had not reached the disk
        if stored > push.serial:
            return True
        return not at_once(_is_same(push.state, claims))

    def _fill(self, claims: ClaimTable, entries: dict[str, bytes]) -> None:
        for key, value in entries.items():
            claims.update(self._runner.store.me, key, value)

    async def _read(self, name: str) -> Push | None:
        path = self._path(name)
        try:
            return await trio.to_thread.run_sync(read_push, path)
        except FileNotFoundError:
            pass
        except OSError as error:
            self._not_restored(name, f"{path} cannot be read ({error.strerror})")
        except ValueError as error:
            aside = await trio.to_thread.run_sync(set_aside, newest(path))
            self._not_restored(name, f"{path} is damaged ({error}); {aside}")
        return None

    def _not_restored(self, name: str, cause: str) -> None:
        self._unread[name] = cause
        _log.warning("source %s: %s", name, cause)

    async def _write(self, name: str) -> None:
        failure = await trio.to_thread.run_sync(_write_push, self._path(name), self._pushes[name])
        if not failure:
            self._unsaved.pop(name, None)
            return
        if name not in self._unsaved:
            _log.warning("%s cannot be written (%s): will retry", self._path(name), failure)
        self._unsaved[name] = failure

    def _remove_all_but(self, names: Sequence[str]) -> None:
        kept = {self._path(name).name for name in names}
        for directory in filter(None, (self._directory, spare_of(self._directory))):
            for path in directory.glob("pushed-*.json"):
                if path.name not in kept:
                    with suppress(OSError):  # on a read-only disk; the next start tries again
                        path.unlink()

    def _path(self, name: str) -> Path:
        return self._directory / f"pushed-{name}.json"
