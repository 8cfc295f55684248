"""Reads this node's tables while something is drained, and keeps its :mod:`~pyminuteman.controller.operators.drain_reports`."""

from collections.abc import Callable, Mapping
from math import inf
from typing import Final, NoReturn

import trio

from pyminuteman.controller.controller import Controller
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.controller.operators import drain_reports
from pyminuteman.controller.operators.overrides import OverrideTarget
from pyminuteman.kv.errors import StoreError
from pyminuteman.kv.operations import Assign, Remove
from pyminuteman.kv.store import Store

_POLL_MIN_SECONDS: Final = 1.0
_POLL_MAX_SECONDS: Final = 30.0
"""Each poll reads the kernel, and operators mostly wait on recent drains."""
_POLL_CUT_SECONDS: Final = 0.25
_READING_SHARE: Final = 0.2
"""A long list of connections is slow to read, and gets at most this share of the time."""


async def place_reports(store: Store, reports: Mapping[str, bytes], *, has_room: bool) -> Mapping[str, bytes]:
    """The reports to publish as entries. Without room for them, they are written to this node's register instead."""
    key, overflow = drain_reports.overflow_key(store.me), None
    if reports and not has_room:
        overflow = drain_reports.pack_overflow(reports)
    try:
        if store.read(key) != overflow:
            await store.update(key, Remove() if overflow is None else Assign(overflow))
    except StoreError:
        return reports  # the publisher reports what it cannot write, and tries again
    return reports if has_room else {}


class DrainWatch:
    """Keeps the controller's drain reports up to date. ``changed`` is called when they are to be published again."""

    def __init__(
        self,
        controller: Controller,
        reconcilers: Mapping[str, Reconciler],
        clock: Callable[[], float],
        changed: Callable[[], object],
    ) -> None:
        self._controller = controller
        self._reconcilers = reconcilers
        self._clock = clock
        self._changed = changed
        self._wake = trio.Event()
        self._uncut_at: dict[OverrideTarget, float] = {}
        """For each drain that cuts, the last time at which it was not known to."""
        self._looked_at = -inf

    def wake(self) -> None:
        """Note that the drains have changed, or what they cover."""
        self._wake.set()

    async def run(self, ready: trio.Event) -> NoReturn:
        """Report on drains when they change, and while connections remain here."""
        await ready.wait()  # before the first refresh a drain covers no backend, and would look finished
        while True:
            self._wake = trio.Event()
            began = trio.current_time()
            seconds = await self._report()
            with trio.move_on_after(max(seconds, (trio.current_time() - began) / _READING_SHARE)):
                await self._wake.wait()

    def _count_cut(self, target: OverrideTarget) -> int:
        if target not in self._uncut_at:
            return 0
        tallies = [tally for reconciler in self._reconcilers.values() for tally in reconciler.cut_since(self._uncut_at[target])]
        return self._controller.count_cut(target, [(tally.service, tally.backend, tally.connections) for tally in tallies])

    async def _report(self) -> float:
        """Update the reports, and return the seconds until the next poll."""
        now = self._clock()
        drains = {
            target: drain
            for target, drain in self._controller.overrides.drains.items()
            if now - drain.at < drain_reports.REPORTED_SECONDS
        }
        looked_before, self._looked_at = self._looked_at, trio.current_time()
        self._uncut_at = {target: self._uncut_at.get(target, looked_before) for target, drain in drains.items() if drain.cuts}
        endpoints, tables = self._controller.endpoints_to_read(drains), []
        for reconciler in tuple(self._reconcilers.values()) if drains else ():
            table = await reconciler.statistics_for_drains(endpoints)
            if table is None and reconciler.status.services:
                return _POLL_MIN_SECONDS  # the statistics are unavailable
            tables.append(table or {})
        if endpoints != self._controller.endpoints_to_read(drains):
            return 0.0  # a drain may now cover a backend that was not read, and would look finished
        left = self._controller.with_connections(drains, tables)
        reports = {
            drain_reports.report_key(target): drain_reports.report(drain, connected=target in left, cut=self._count_cut(target))
            for target, drain in drains.items()
        }
        if reports != self._controller.drain_reports:
            self._controller.drain_reports = reports
            self._changed()
        if not left:
            return inf
        if any(drains[target].cuts for target in left):
            return _POLL_CUT_SECONDS
        age = now - max(drains[target].at for target in left)
        return min(_POLL_MAX_SECONDS, max(_POLL_MIN_SECONDS, age / 10))
