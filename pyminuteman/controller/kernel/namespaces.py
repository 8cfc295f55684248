"""Runs a reconciler for each network namespace listed in a directory.

1. The directory is scanned on every change and at least every 5 seconds: there is no notification for mounts, for the target of
   a path in a file, or on some file systems.
2. A bad entry is retried at every scan, and reported once if a second scan confirms it; until then its namespace is still
   served. An unreadable directory never stops a reconciler.
3. A namespace is identified by its inode. A new one with the same name starts after the old one has stopped.
4. When an entry is removed, its reconciler stops and leaves the table as it is. The ledger is kept for a minute in case the
   namespace returns.
5. Namespaces use a small thread pool of their own; a failing one affects neither the others nor the host.
"""

import logging
import os
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Final, Protocol

import trio

from pyminuteman._system.state_files import remove_state, spare_of
from pyminuteman._util.strings import abbreviate
from pyminuteman.controller.event_log import Emit
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.errors import MinutemanError
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import Severity, StepStatus
from pyminuteman.host.netns.namespace_directory import DIRECTORY, NAMESPACES_MAX, Entry, Look, look
from pyminuteman.host.setup import HostSetup
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.inotify import DirectoryWatch

_SCAN_SECONDS: Final = 5.0
_RESCAN_SECONDS: Final = 1.0
"""Delay before rescanning a bad entry: time for a file to be written or a namespace mounted."""
_FORGET_SECONDS: Final = 60.0
_THREADS: Final = 8
_NUDGES: Final = 12
"""Scans that retry a failed set-up (a new namespace gets its addresses late); after that, audits retry it."""
_MAX_REPORTED: Final = 10
_RETRY: Final = Backoff(first_seconds=0.5, most_seconds=60.0)

_log = logging.getLogger("pyminuteman.daemon")


@dataclass(frozen=True, slots=True)
class ManagedNamespace:
    """A namespace's reconciler and optional host set-up."""

    reconciler: Reconciler
    setup: HostSetup | None = None


@dataclass(frozen=True, slots=True)
class NamespaceSpec:
    """The parameters for building a namespace's reconciler. ``name`` is its directory entry; ``path`` is valid while served."""

    name: str
    path: str
    ledger: Path
    limiter: trio.CapacityLimiter


class ReconcilerRegistry(Protocol):
    """The part of :class:`~pyminuteman.controller.loop.NodeRunner` that reconcilers are registered with."""

    def admit(self, reconciler: Reconciler) -> None:
        """Send the reconciler the current and all later desired states."""

    def dismiss(self, reconciler: Reconciler) -> None:
        """Unregister a reconciler that has stopped."""


@dataclass(slots=True)
class _Served:
    identity: int
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    managed: ManagedNamespace | None = None
    nudges: int = 0


class Namespaces:
    """The namespaces of one directory. For use in one trio loop.

    ``make`` may block. The directory ``ledgers`` is created if missing, and must hold nothing else: unused files in it are
    deleted after ``forget_seconds``.
    """

    def __init__(
        self,
        directory: Path,
        *,
        make: Callable[[NamespaceSpec], ManagedNamespace],
        ledgers: Path,
        emit: Emit,
        max_namespaces: int = NAMESPACES_MAX,
        scan_seconds: float = _SCAN_SECONDS,
        rescan_seconds: float = _RESCAN_SECONDS,
        forget_seconds: float = _FORGET_SECONDS,
        rng: Random | None = None,
    ) -> None:
        self._directory = directory
        self._make = make
        self._ledgers = ledgers
        self._emit = emit
        self._max_namespaces = max_namespaces
        self._scan_seconds, self._rescan_seconds, self._forget_seconds = scan_seconds, rescan_seconds, forget_seconds
        self._rng = Random() if rng is None else rng  # noqa: S311 - jitter, no secret
        self._limiter, self._scan_limiter = trio.CapacityLimiter(_THREADS), trio.CapacityLimiter(1)
        self._served: dict[str, _Served] = {}
        self._problems: dict[str, str] = {}
        self._reported: dict[str, str] = {}
        self._unused: dict[str, float] = {}

    def status(self) -> tuple[StepStatus, ...]:
        """Problems with entries, as a step of the host's set-up."""
        problems = [_with_name(name, text) for name, text in sorted(self._problems.items())]
        return (StepStatus("namespaces", not problems, abbreviate(problems, _MAX_REPORTED, "; ")),)

    async def run(self, node: ReconcilerRegistry) -> None:
        async with trio.open_nursery() as nursery:
            with DirectoryWatch(self._directory) as watch:
                while True:
                    problem = ""
                    try:
                        watch.renew()
                    except SourceError as error:
                        problem = str(error)
                    known = {name: served.identity for name, served in self._served.items()}
                    scan = await trio.to_thread.run_sync(
                        self._scan, problem, known, trio.current_time(), limiter=self._scan_limiter, abandon_on_cancel=True
                    )
                    again = self._apply_scan(scan, nursery, node)
                    self._nudge()
                    await watch.wait(self._rescan_seconds if again else self._scan_seconds)

    # In a thread

    def _scan(self, problem: str, known: Mapping[str, int], now: float) -> Look:
        if problem:
            return Look(problems={DIRECTORY: problem})
        scan = look(self._directory, known, self._max_namespaces)
        with suppress(OSError):  # a ledger that cannot be written is reported
            self._ledgers.mkdir(mode=0o700, exist_ok=True)
        try:
            self._forget({*known.values(), *(entry.identity for entry in scan.entries.values())}, now)
        except OSError as error:
            _log.warning("%s cannot be cleaned up: %s", self._ledgers, error.strerror)
        return scan

    def _forget(self, used: set[int], now: float) -> None:
        prefixes = {f"{identity}." for identity in used}  # also matches damaged ledgers that were set aside
        directories = filter(None, (self._ledgers, spare_of(self._ledgers)))
        names = [path.name for directory in directories for path in directory.glob("*")]
        self._unused = {name: self._unused.get(name, now) for name in names if name[: name.find(".") + 1] not in prefixes}
        for name, since in self._unused.items():
            if now - since >= self._forget_seconds:
                remove_state(self._ledgers / name)

    # Acting on a scan

    def _apply_scan(self, scan: Look, nursery: trio.Nursery, node: ReconcilerRegistry) -> bool:
        """Start and stop reconcilers, and report problems. Return whether to rescan soon."""
        certain = {name: text for name, text in scan.problems.items() if name in self._problems}
        again = certain.keys() != scan.problems.keys()
        self._problems = scan.problems
        self._report_problems(certain)
        unread = DIRECTORY in scan.problems and not scan.entries
        for name, served in self._served.items():
            entry = scan.entries.get(name)
            if (entry is None and (unread or (name in scan.problems and name not in certain))) or served.scope.cancel_called:
                continue
            if entry is None or entry.identity != served.identity:
                if served.managed is not None:
                    served.managed.reconciler.keep_on_exit()
                served.scope.cancel()
                self._emit(
                    "namespace",
                    f"{name}: the namespace is no longer listed, and its IPVS table is left as it is",
                    {"namespace": name},
                )
        for name, entry in scan.entries.items():
            if entry.descriptor is None:
                again |= (
                    name not in self._served or self._served[name].scope.cancel_called
                )  # it came back while its reconciler was stopping
            elif name in self._served or entry.identity in {other.identity for other in self._served.values()}:
                os.close(entry.descriptor)
                again = True  # a reconciler with this name or inode has yet to stop
            else:
                self._served[name] = _Served(entry.identity)
                nursery.start_soon(self._serve, name, entry, self._served[name], node)
        return again

    def _report_problems(self, certain: Mapping[str, str]) -> None:
        new = [(name, text) for name, text in certain.items() if self._reported.get(name) != text]
        self._reported = dict(certain)
        for name, text in new[:_MAX_REPORTED]:
            self._emit("namespace", _with_name(name, text), {"namespace": name, "error": text})
        if len(new) > _MAX_REPORTED:
            rest = len(new) - _MAX_REPORTED
            self._emit("namespace", f"{rest} more entries of {self._directory} are invalid", {"namespace": DIRECTORY})

    def _nudge(self) -> None:
        """Retry failed set-ups."""
        for served in self._served.values():
            setup = None if served.managed is None else served.managed.setup
            if served.managed is None or setup is None or all(step.ok for step in setup.status()):
                served.nudges = 0
            elif served.nudges < _NUDGES:
                served.nudges += 1
                served.managed.reconciler.wake(audit=True)

    # One namespace

    async def _serve(self, name: str, entry: Entry, served: _Served, node: ReconcilerRegistry) -> None:
        try:
            with served.scope:
                spec = NamespaceSpec(name, entry.path, self._ledgers / f"{entry.identity}.json", self._limiter)
                served.managed = await trio.to_thread.run_sync(self._make, spec, limiter=self._limiter)
                node.admit(served.managed.reconciler)
                self._emit("namespace", f"{name}: its IPVS table is now managed", {"namespace": name})
                await self._run_reconciler(served.managed)
        except (MinutemanError, OSError) as error:  # building it failed; the next scan retries
            self._emit("sync_failed", f"{name}: {error}", {"namespace": name})
        finally:
            if served.managed is not None:
                node.dismiss(served.managed.reconciler)
                if served.managed.setup is not None:
                    served.managed.setup.close()
            if entry.descriptor is not None:
                os.close(entry.descriptor)
            del self._served[name]

    async def _run_reconciler(self, managed: ManagedNamespace) -> None:
        reconciler, failures, reported = managed.reconciler, 0, ""
        while True:
            try:
                if managed.setup is not None:
                    await self._set_up(reconciler.name, managed.setup)
                await reconciler.run()
            except (MinutemanError, OSError) as error:
                failures += 1
                reconciler.failed(str(error))
                if reported != (reported := str(error)):
                    self._emit("sync_failed", f"{reconciler.name}: {error}", {"namespace": reconciler.name})
                await trio.sleep(_RETRY.wait_seconds(failures, self._rng))

    async def _set_up(self, name: str, setup: HostSetup) -> None:
        """Set the namespace up, and only report failures: IPVS does not depend on it, and audits retry."""
        try:
            findings = await trio.to_thread.run_sync(setup.set_up, limiter=self._limiter)
            problems = [finding.what for finding in findings if not finding.ok and finding.severity > Severity.INFO]
        except HostSetupError as error:
            problems = [str(error)]
        for text in problems:
            self._emit("host", f"{name}: {text}", {"namespace": name})


def _with_name(name: str, text: str) -> str:
    return f"{name}: {text}" if name != DIRECTORY else text
