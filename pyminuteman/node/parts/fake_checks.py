"""Answers the health checks and probes of a node whose kernel is a double. A test's backends are made up."""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

import trio

from pyminuteman.controller.backends.probes.schedule import Probe
from pyminuteman.controller.backends.watchers.prober import check_of
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.health.checks import Check, CheckFailed
from pyminuteman.health.targets import Forbidden
from pyminuteman.ipvs import TableBackend
from pyminuteman.vips.model import BackendKey

_POLL_SECONDS: Final = 0.1


@dataclass(frozen=True, slots=True)
class _Answer:
    passes: bool

    async def run(self) -> None:
        await trio.lowlevel.checkpoint()
        if not self.passes:
            raise CheckFailed("the test has made it unhealthy")


class FakeChecks:
    """Follows what a test has told its :class:`~pyminuteman.testing.fake_kernel.FakeKernel`. Other doubles say nothing."""

    def __init__(self, kernel: TableBackend, *, settings_name_a_check: bool) -> None:
        wish: bool | None = getattr(kernel, "real_checks", None)
        self._is_real = settings_name_a_check if wish is None else wish
        self._told: Mapping[tuple[str, int], bool] = getattr(kernel, "health", {})

    def probe(self, probe: Probe) -> Check:
        """What to run for a probe."""
        return self._answer(check_of(probe), told=self._told.get((probe.endpoint.address, probe.endpoint.port)))

    def attach(self, runner: NodeRunner) -> None:
        runner.monitor.substitute = partial(self.check, runner)
        runner.monitor.substitutes = self._answers_any

    async def follow(self, runner: NodeRunner) -> None:
        """Stop the real checks from repeating by themselves once the test has decided on a backend."""
        while not self._answers_any():  # noqa: ASYNC110 - the test may be in another thread
            await trio.sleep(_POLL_SECONDS)
        runner.monitor.start_substituting()

    def _answers_any(self) -> bool:
        return not self._is_real or bool(self._told)

    def check(self, runner: NodeRunner, check: Check) -> Check:
        """What to run in place of a health check."""
        if isinstance(check, Forbidden):
            return check  # it sends nothing, and a test should see the same refusal as production
        known = dict(self._told)  # the test may change it from another thread
        told = [healthy for place, healthy in known.items() if check in _checks_of(runner, BackendKey(*place))]
        return self._answer(check, told=all(told) if told else None)

    def _answer(self, real: Check, *, told: bool | None) -> Check:
        if told is not None:
            return _Answer(told)
        return real if self._is_real else _Answer(passes=True)


def _checks_of(runner: NodeRunner, key: BackendKey) -> list[Check]:
    """A check does not tell whose it is: it may run a program, or go to another port."""
    targets = (runner.check_of(vip.key, backend) for vip, backend in runner.prober.states.backends_at(key))
    return [target.check for target in targets if target is not None]
