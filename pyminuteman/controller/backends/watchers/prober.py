"""Runs the probes that :class:`~pyminuteman.controller.backends.states.BackendStates` asks for."""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman._system.local_addresses import address_towards
from pyminuteman.controller.backends.evidence.probe_records import HostProbes
from pyminuteman.controller.backends.probes.gateway_check import GatewayCheck, gateway_towards
from pyminuteman.controller.backends.probes.schedule import Probe, Probes
from pyminuteman.controller.backends.probes.witnesses import Routes
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.controller.backends.watchers.outliers import Outliers
from pyminuteman.controller.backends.watchers.signs_of_life import SignOfLife
from pyminuteman.health.checks import Check, HTTPCheck, TCPCheck
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import Attempt, timed_out
from pyminuteman.health.running.runner import BATCH, Runner
from pyminuteman.health.running.timetable import Timetable
from pyminuteman.vips.table.desired import DesiredTable

OWN_ROUTES: Final = Routes(address_towards, gateway_towards)
NO_GATEWAYS: Final = Routes(address_towards)
_AT_ONCE: Final = 256
"""Each takes a descriptor. Further probes wait in the schedule, which has at most one for each backend and host."""
_LISTENING_MAX: Final = 256
"""Probes that wait for a late answer, each with a descriptor too. The oldest, whose answer is least likely, makes room."""


def check_of(probe: Probe) -> Check:
    """The check that makes a probe."""
    address, port = probe.endpoint.address, probe.endpoint.port
    if isinstance(probe.of, HostProbes) and probe.of.gateway is not None:
        return GatewayCheck(address, probe.of.gateway.device)
    if probe.asks_for_any_sign:
        return SignOfLife(address, port, probe.is_ack, probe.asks_link)
    if probe.path:
        return HTTPCheck(address=address, port=port, path=probe.path)
    return TCPCheck(address, port, probe.refusal_passes, half_open=True)


@dataclass(frozen=True, slots=True, eq=False)
class _Run:
    """One run of a probe. Two probes can be equal, and runs cannot."""

    probe: Probe

    @property
    def deadline(self) -> float:
        return self.probe.began_at + self.probe.timeout_seconds


class Prober:
    """The probes of one table's backends. For use in one trio loop.

    Attributes:
        outliers: Takes the samples of all network namespaces. Call :meth:`review_samples` after giving it some.
        listeners: Called when a result may change a decision.
        sample_readers: Called to give ``outliers`` the samples that are waiting.
    """

    def __init__(
        self,
        table: DesiredTable,
        *,
        make_check: Callable[[Probe], Check] = check_of,
        routes: Routes = NO_GATEWAYS,
        dice: Random | None = None,
    ) -> None:
        self.states = BackendStates(table, Probes(dice or Random()), routes)  # noqa: S311 - jitter
        self.outliers = Outliers(self.states)
        self._reviewing = trio.CancelScope()
        self.listeners: list[Callable[[], object]] = []
        self.sample_readers: list[Callable[[], object]] = []
        self._make_check = make_check
        self._running = 0
        self._deadlines: Timetable[_Run] = Timetable()
        self._listening: dict[_Run, None] = {}
        self._runner: Runner[_Run] = Runner(self._end)

    def wake(self) -> None:
        """Follow the schedule, which may have changed."""
        self._runner.wake(self._due())

    def decide_again(self) -> None:
        """Tell the listeners of news that no probe has brought."""
        self._tell(is_news=True)

    def review_samples(self) -> None:
        self._tell(is_news=self.outliers.review(trio.current_time()))
        self._reviewing.deadline = self.outliers.due

    async def _review_when_due(self) -> NoReturn:
        while True:
            with trio.move_on_at(self.outliers.due) as self._reviewing:
                await trio.sleep_forever()
            for read in self.sample_readers:  # or a connection that was answered a moment ago would look overdue
                read()
            self.review_samples()

    async def run(self) -> NoReturn:
        """Probe until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._review_when_due)
            try:
                while True:
                    self._start_due(nursery)
                    await self._runner.wait(self._due())
                    self._miss_overdue()
            finally:
                self._runner.close()

    def _due(self) -> float:
        start = self.states.probes.due if self._running < _AT_ONCE else inf
        return min(start, self._deadlines.due)

    def _start_due(self, nursery: trio.Nursery) -> None:
        for _ in range(min(BATCH, _AT_ONCE - self._running)):
            # One at a time, because a probe's round trip counts from the moment at which it is taken.
            taken = self.states.probes.take(trio.current_time(), 1)
            if not taken:
                return
            run = _Run(taken[0])
            self._running += 1
            self._deadlines.add(run, run.deadline)
            self._runner.start(nursery, run, self._make_check(run.probe), run.probe.listen_seconds)

    def _miss_overdue(self) -> None:
        now = trio.current_time()
        for run in self._deadlines.take(now, _AT_ONCE):
            self._listen(run)
            self._record(run.probe, timed_out(run.probe.timeout_seconds, now - run.probe.began_at))

    def _listen(self, run: _Run) -> None:
        if len(self._listening) >= _LISTENING_MAX:
            oldest = next(iter(self._listening))
            del self._listening[oldest]
            self._runner.cancel(oldest)
        self._listening[run] = None

    def _end(self, run: _Run, last: Attempt) -> None:
        if run in self._listening:
            del self._listening[run]
            self._record_late(run.probe, last)
            return
        self._deadlines.discard(run, run.deadline)
        if last.result is Result.SILENT:  # a stall is measured by the probe's timeout, not by how long it listens
            last = timed_out(run.probe.timeout_seconds, last.took_seconds)
        self._record(run.probe, last)

    def _record(self, probe: Probe, last: Attempt) -> None:
        self._running -= 1
        self._tell(is_news=self.states.probes.record(probe, last.result, last.reason, trio.current_time(), last.obstacle))

    def _record_late(self, probe: Probe, last: Attempt) -> None:
        if last.result is not None and last.result is not Result.SILENT:
            self._tell(
                is_news=self.states.probes.record_late(probe, last.result, last.reason, trio.current_time(), last.obstacle)
            )

    def _tell(self, *, is_news: bool) -> None:
        for listener in self.listeners if is_news else ():
            listener()
        self.wake()
