"""Events about changes of the desired state, emitted after the kernels have been programmed.

Logging a hundred removed backends takes milliseconds, during which connections would still go to dead hosts; so kernels come
first. Events keep their order and the time of the change.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final, Protocol

import trio

from pyminuteman.controller.event_messages import vip_events
from pyminuteman.time_slice import in_slices
from pyminuteman.vips.desired import DesiredState
from pyminuteman.vips.policy import Refusal
from pyminuteman.vips.state_times import StateTimes

KERNEL_SECONDS: Final = 1.0  # a stuck kernel delays events no longer than this
_EVENTS_AT_A_TIME: Final = 16  # then other tasks run, heartbeats above all
_CHANGES_KEPT: Final = 64
"""Further changes are merged into the newest one, so short-lived states cause no events."""


class SyncWaiter(Protocol):
    """The part of :class:`pyminuteman.controller.kernel.reconciler.Reconciler` that is used here."""

    async def caught_up(self) -> None:
        """Wait until a sync of the newest desired state has been attempted."""


@dataclass(slots=True)
class _Change:
    at: float
    before: DesiredState
    after: DesiredState
    refusals: list[Refusal]


class ChangeEvents:
    """A queue of changes waiting to become events. For use in one trio loop; times are seconds of the epoch."""

    def __init__(
        self,
        emit: Callable[[str, str, dict[str, Any], float], object],
        kernels: Callable[[], Iterable[SyncWaiter]],
        clock: Callable[[], float],
    ) -> None:
        self._emit = emit
        self._kernels = kernels
        self._clock = clock
        self.state_times = StateTimes()
        self._changes: deque[_Change] = deque()
        self._wake = trio.Event()

    def note(self, before: DesiredState, after: DesiredState, refusals: Collection[Refusal]) -> None:
        if before is after and not refusals:
            return
        now = self._clock()
        self.state_times.note(after.resolutions, now)
        if len(self._changes) < _CHANGES_KEPT:
            self._changes.append(_Change(now, before, after, list(refusals)))
        else:
            self._changes[-1].after = after
            self._changes[-1].refusals += refusals
        self._wake.set()

    async def run(self) -> None:
        """Emit events until cancelled, then flush the queue."""
        try:
            while True:
                await self._wake.wait()
                self._wake = trio.Event()
                with trio.move_on_after(KERNEL_SECONDS):
                    for kernel in tuple(self._kernels()):
                        await kernel.caught_up()
                await in_slices(self.state_times.catch_up())
                while self._changes:
                    for count, event in enumerate(_events(self._changes.popleft()), 1):
                        self._emit(*event)
                        if count % _EVENTS_AT_A_TIME == 0:
                            await trio.lowlevel.cancel_shielded_checkpoint()
        finally:
            while self._changes:
                for event in _events(self._changes.popleft()):
                    self._emit(*event)


def _events(change: _Change) -> Iterable[tuple[str, str, dict[str, Any], float]]:
    for refusal in change.refusals:
        yield "refused", str(refusal), {"vip": str(refusal.vip), "reason": refusal.reason.name.lower()}, change.at
    for kind, text, data in vip_events(change.before, change.after):
        yield kind, text, data, change.at
