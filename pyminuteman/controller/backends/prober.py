"""Runs the probes that :class:`~pyminuteman.controller.backends.states.BackendStates` asks for."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman.controller.backends.probes import Probe, Probes
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.health.attempts import Attempt, attempt
from pyminuteman.health.checks import Check, HTTPCheck, TCPCheck
from pyminuteman.health.results import Result
from pyminuteman.vips.desired import DesiredTable

_AT_ONCE: Final = 256
"""Each takes a descriptor. Further probes wait in the schedule, which has at most one for each backend and host."""
_LISTENING_MAX: Final = 256
"""Probes that wait for a late answer, each with a descriptor too. The oldest, whose answer is least likely, makes room."""


def check_of(probe: Probe) -> Check:
    """The check that makes a probe."""
    address, port = probe.place.address, probe.place.port
    if probe.path:
        return HTTPCheck(address=address, port=port, path=probe.path)
    return TCPCheck(address, port, probe.refusal_passes, half_open=True)


class _Answer:
    """The outcome of a probe. As a check, it passes once the probe has ended."""

    def __init__(self) -> None:
        self.ended = trio.Event()
        self.attempt: Attempt | None = None

    async def run(self) -> None:
        await self.ended.wait()


class Prober:
    """The probes of one table's backends. For use in one trio loop.

    Attributes:
        listeners: Called when a result may change a decision.
    """

    def __init__(self, table: DesiredTable, *, make_check: Callable[[Probe], Check] = check_of) -> None:
        self.states = BackendStates(table, Probes(Random()))  # noqa: S311 - jitter
        self.listeners: list[Callable[[], object]] = []
        self._make_check = make_check
        self._running = 0
        self._listening: dict[trio.CancelScope, None] = {}
        self._sleep = trio.CancelScope()

    def wake(self) -> None:
        """Follow the schedule, which may have changed."""
        self._sleep.deadline = self.states.probes.due if self._running < _AT_ONCE else inf

    async def run(self) -> NoReturn:
        """Probe until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                for probe in self.states.probes.take(trio.current_time(), _AT_ONCE - self._running):
                    self._running += 1
                    nursery.start_soon(self._run, probe)
                with trio.CancelScope() as self._sleep:
                    self.wake()
                    await trio.sleep_forever()

    async def _run(self, probe: Probe) -> None:
        probes, answer = self.states.probes, _Answer()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._connect, probe, answer)
            waited = await attempt(answer, probe.timeout_seconds)
            result, reason, _ = answer.attempt or waited
            self._running -= 1
            self._tell(is_news=probes.record(probe, result, reason, trio.current_time()))
            if answer.attempt is not None:
                return
            self._listen(nursery.cancel_scope)
        self._listening.pop(nursery.cancel_scope, None)
        self._record_late(probe, answer)

    async def _connect(self, probe: Probe, answer: _Answer) -> None:
        answer.attempt = await attempt(self._make_check(probe), probe.listen_seconds)
        answer.ended.set()

    def _listen(self, scope: trio.CancelScope) -> None:
        if len(self._listening) >= _LISTENING_MAX:
            oldest = next(iter(self._listening))
            del self._listening[oldest]
            oldest.cancel()
        self._listening[scope] = None

    def _record_late(self, probe: Probe, answer: _Answer) -> None:
        result, reason, _ = answer.attempt or Attempt(None)
        if result is not None and result is not Result.SILENT:
            self._tell(is_news=self.states.probes.record_late(probe, result, reason, trio.current_time()))

    def _tell(self, *, is_news: bool) -> None:
        for listener in self.listeners if is_news else ():
            listener()
        self.wake()
