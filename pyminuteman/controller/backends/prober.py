"""Runs the probes that :class:`~pyminuteman.controller.backends.states.BackendStates` asks for."""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman.controller.backends.probes import QUICK_SECONDS, Probe, Probes
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.health.attempts import attempt
from pyminuteman.health.checks import Check, HTTPCheck, TCPCheck
from pyminuteman.vips.desired import DesiredTable

_AT_ONCE: Final = 256
"""Each takes a descriptor. Further probes wait in the schedule, which has at most one for each backend and host."""


def check_of(probe: Probe) -> Check:
    """The check that makes a probe."""
    address, port = probe.place.address, probe.place.port
    if probe.path:
        return HTTPCheck(address=address, port=port, path=probe.path)
    return TCPCheck(address, port, probe.refusal_passes, half_open=True)


class Prober:
    """The probes of one table's backends. For use in one trio loop.

    ``min_timeout_seconds`` is the membership's, which is longer between sites.

    Attributes:
        listeners: Called when a result may change a decision.
    """

    def __init__(
        self, table: DesiredTable, *, min_timeout_seconds: float = 0.0, make_check: Callable[[Probe], Check] = check_of
    ) -> None:
        self.states = BackendStates(table, Probes(Random(), max(QUICK_SECONDS, 3 * min_timeout_seconds)))  # noqa: S311 - jitter
        self.listeners: list[Callable[[], object]] = []
        self._make_check = make_check
        self._running = 0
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
        result, reason, _ = await attempt(self._make_check(probe), probe.timeout_seconds)
        self._running -= 1
        if self.states.probes.record(probe, result, reason, trio.current_time()):
            for listener in self.listeners:
                listener()
        self.wake()
