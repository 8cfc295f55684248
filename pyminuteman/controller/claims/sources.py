"""Runs a node's sources, and keeps the last complete state of each.

1. A failing source keeps its last good state. It is reported as failing after a few seconds, as stale after
   ``silence_seconds``, and when it recovers; once each.
2. With ``on_silence="withdraw"`` a stale source's state is empty until it recovers, even if it was last read before a restart.
3. A source that ends or raises is reopened after a pause, without affecting the others. One that raises is failing meanwhile.
4. A mistake in a file is logged as soon as it is read, and not again while it lasts.
5. A VIP that has not changed stays the same object, whatever the source hands over. The node then does no work for it.
"""

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from math import floor
from typing import Final

import trio

from pyminuteman._util.ticks import next_tick
from pyminuteman.controller.claims.mistakes import log_problems
from pyminuteman.controller.claims.own import SourceSnapshot, Vouch
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.options import SILENCE_SECONDS, Publish
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.sources.base import Source, SourceState, reuse_equal
from pyminuteman.sources.document import keep_last_good
from pyminuteman.sources.file import FileSource
from pyminuteman.sources.host_files import without_host_files
from pyminuteman.sources.push import PushSource

_POLL_SECONDS: Final = 0.5
"""How often a failing source is looked at. Sources do not signal their failures."""
_REOPEN_SECONDS: Final = 5.0
REPORT_AFTER_SECONDS: Final = 5.0
"""Shorter failures, such as one lost request, are not reported."""
_RAISED: Final = "it has raised an internal error, and is reopened every few seconds; the log has the cause"
_EMPTY: Final = SourceState()

_log = logging.getLogger("pyminuteman.daemon")


class SourceRunner:
    """Reads one source, and calls ``changed`` for each new state. ``name`` is the same on every node."""

    def __init__(self, name: str, source: Source, *, events: EventLog, changed: Callable[[], None]) -> None:
        self.name = name
        self.source = source
        self.last: SourceState | None = None
        self.stale = False
        self.withdrawn = False
        self.is_unread = False
        """Whether it has been reported as failing, and has not been read since, even if it was reopened."""
        self.is_registry = not isinstance(source, PushSource)
        """Whether an empty answer may be a fault of its server. A node sets this from the source's kind."""
        self.may_name_files = True
        """Whether its checks may name a program or a file of this host. A node sets this from the source's kind too."""
        self._before_reopen: SourceState | None = None
        """The last state from before :meth:`reopen`."""
        self._events = events
        self._changed = changed
        self._is_reported = False
        self._silence_seconds = SILENCE_SECONDS
        self._withdraws = False
        self._silence_set = trio.Event()
        self._read_scope = trio.CancelScope()
        self._run_scope = trio.CancelScope()

    @property
    def state(self) -> SourceState | None:
        """The effective state; None before the first complete one."""
        return _EMPTY if self.withdrawn else self.last

    @property
    def age_seconds(self) -> float | None:
        """The time since the source was last known to be good; None for never."""
        last = self.source.status.last_good_at
        return None if last is None else trio.current_time() - last

    @property
    def is_settled(self) -> bool:
        """Whether startup need not wait for it: it has a state, is failing, or is a push source."""
        return self.last is not None or self.source.status.failures > 0 or isinstance(self.source, PushSource)

    @property
    def gives_orders(self) -> bool:
        """Whether what it no longer lists was certainly removed on purpose."""
        if self.withdrawn:
            return False
        return not self.is_registry

    @property
    def is_file(self) -> bool:
        return isinstance(self.source, FileSource)

    def retry(self) -> None:
        """Reopen a failing source at once, re-reading its files."""
        if self.source.status.failures:
            self._read_scope.cancel()

    def reopen(self, source: Source) -> None:
        """Switch to another source. The effective state, even a withdrawn one, stays until that is read."""
        self.last = self._before_reopen = self.state
        self.source, self.stale, self.withdrawn, self._is_reported = source, False, False, False
        self._read_scope.cancel()

    def set_silence(self, seconds: float, *, withdraws: bool) -> None:
        """Set after how many seconds of failure it is stale, and whether its VIPs are then withdrawn. Applies at once."""
        self._silence_seconds, self._withdraws = seconds, withdraws
        self._silence_set.set()
        self._update_status()

    def end(self) -> None:
        self._run_scope.cancel()

    async def run(self) -> None:
        """Read until cancelled or :meth:`end` is called."""
        with self._run_scope:
            await self._keep_reading()

    async def _keep_reading(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._poll_status)
            while True:
                self._read_scope = trio.CancelScope()
                with self._read_scope:
                    try:
                        await self._read()
                    except Exception:  # noqa: BLE001 - logged; the other sources go on
                        _log.exception("source %s failed, and will be reopened", self.name)
                        self.source.status.failed(trio.current_time(), _RAISED)
                    await trio.sleep(_REOPEN_SECONDS)

    async def _read(self) -> None:
        if hasattr(self.source, "lists_halted"):  # the guard against large losses needs to know of such backends
            self.source.lists_halted = True
        if hasattr(self.source, "lists_unhealthy"):
            self.source.lists_unhealthy = True
        async with self.source.states() as states:
            async for state in states:
                if self.is_file:
                    log_problems(self.name, () if self.last is None else self.last.problems, state.problems)
                    log_problems(self.name, () if self.last is None else self.last.warnings, state.warnings)
                self.last = self.recognise(self._with_last_good(self._permitted(state)))
                if self.source.status.reason == _RAISED:
                    self.source.status.good(trio.current_time())
                self._update_status()
                self._changed()

    def _permitted(self, state: SourceState) -> SourceState:
        if self.may_name_files:
            return state
        return without_host_files(state, () if self.last is None else self.last.vips)

    def recognise(self, state: SourceState) -> SourceState:
        """An equal state, whose unchanged VIPs are the objects of the last one."""
        if self.last is None:
            return state
        return replace(state, vips=reuse_equal(state.vips, self.last.vips))

    def _with_last_good(self, state: SourceState) -> SourceState:
        """Keep the VIPs from before :meth:`reopen` whose new description is invalid."""
        before = self._before_reopen
        if before is None or not state.unknown:
            self._before_reopen = None
            return state
        return replace(state, vips=keep_last_good(state.vips, state.unknown, before.vips))

    async def _poll_status(self) -> None:
        while True:
            with trio.move_on_at(next_tick(self._poll_seconds())):
                await self._silence_set.wait()
            self._silence_set = trio.Event()
            self._update_status()

    def _poll_seconds(self) -> float:
        if self.source.status.failing_since is not None:
            return _POLL_SECONDS
        # A failure that begins now has no effect until it has lasted this long.
        return max(_POLL_SECONDS, floor(min(REPORT_AFTER_SECONDS, self._silence_seconds)))

    def _update_status(self) -> None:
        status, since = self.source.status, self.source.status.failing_since
        silent = 0.0 if since is None else trio.current_time() - since
        if silent > REPORT_AFTER_SECONDS and not self._is_reported:
            self._is_reported = True
            stands = "it has never been read" if self.last is None else "the VIPs that were last read stay in use"
            self._emit("source_failing", f"{status.reason}; {stands}")
        elif since is None and self._is_reported:
            self._is_reported = False
            self._events.emit("source_good", f"{self.name} has recovered", {"source": self.name})
        stale, before = silent > self._silence_seconds, self.stale
        self.stale = stale
        withdrawn = stale and self._withdraws
        if stale and not before:
            what = "its VIPs are withdrawn" if withdrawn else "its VIPs stay as they were last read"
            self._emit("source_stale", f"not read for {self._silence_seconds:g} s: {status.reason}; {what}")
        is_unread = self._is_reported
        if status.last_good_at is None:
            is_unread |= self.is_unread
        if (withdrawn, is_unread) != (self.withdrawn, self.is_unread):
            self.withdrawn, self.is_unread = withdrawn, is_unread
            self._changed()

    def _emit(self, kind: str, text: str) -> None:
        problems = self.last.problems if self.is_file and self.last is not None else ()
        is_logged = self.source.status.problem in problems
        emit = self._events.emit_unlogged if is_logged else self._events.emit
        emit(kind, f"{self.name}: {text}", {"source": self.name})


@dataclass(frozen=True, slots=True)
class PublishOptions:
    """How a source is published. ``vouch``: the addresses that come from its own records, not from labels anybody may write."""

    publish: Publish = "all"
    vouch: Vouch = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Sources:
    """All sources of a node.

    Attributes:
        runners: In the order of the configuration.
        options: By source name.
        health: The settings of checks, by source name; ``policy`` has them for backends that no source of this node lists.
    """

    runners: Sequence[SourceRunner] = ()
    options: Mapping[str, PublishOptions] = field(default_factory=dict)
    health: Mapping[str, SourceHealthConfig] = field(default_factory=dict)
    policy: SourceHealthConfig = field(default_factory=lambda: SourceHealthConfig(check=""))

    def snapshots(self) -> list[SourceSnapshot]:
        options = self.options
        return [
            SourceSnapshot(
                runner.name,
                runner.state,
                options[runner.name].publish,
                options[runner.name].vouch,
                runner.gives_orders,
                runner.is_file,
                runner.is_unread,
                has_agent=runner.source.name.startswith("consul:"),
            )
            for runner in self.runners
        ]
