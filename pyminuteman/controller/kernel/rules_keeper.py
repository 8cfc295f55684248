"""Puts our packet filter rules back soon after another program has removed or replaced them.

1. At rest it only compares a cheap fingerprint of the ruleset (:mod:`pyminuteman.host.filter.watch`). A change makes it look
   closely.
2. The fingerprint is taken before the look, so no change is missed. Our own repair therefore causes one more look, which finds
   nothing.
3. If a program keeps removing the rules, that is reported once, and repairs slow down for as long as it lasts.
4. A rule set that cannot be written shows in the status, and is retried with back-off. That never delays the other sets.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from math import inf
from random import Random
from typing import Final, NamedTuple, NoReturn

import trio

from pyminuteman._util.ticks import next_tick
from pyminuteman.controller.kernel.fights import PAUSE_SECONDS, Fight, Stage
from pyminuteman.controller.kernel.problems import Problems
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.watch import RulesetWatch
from pyminuteman.host.findings import StepStatus
from pyminuteman.sources.backoff import Backoff

_POLL_SECONDS: Final = 0.5
_SETTLE_SECONDS: Final = 0.2
"""A firewall's reload is several commands, and may bring our rules back by itself."""
_RETRY: Final = Backoff(first_seconds=0.5, most_seconds=60.0)


class RuleSet(NamedTuple):
    """Rules that are checked and written together.

    Attributes:
        name: Whose rules they are, for events.
        step: Their name in the status.
        restore: Checks them, writes what is missing, and returns whether another program had removed or changed some. It
            blocks, and may raise HostSetupError.
        shortcomings: What the status says about rules that are written, but only in part.
    """

    name: str
    step: str
    restore: Callable[[], bool]
    shortcomings: Callable[[], Sequence[StepStatus]] = tuple


class RulesKeeper:
    """Keeps the rule sets of one namespace. With ``services``, a change of IPVS's services causes a look too.

    ``name`` is that of the namespace, and empty for the host's own. ``on_repair`` is called when a rule set is back.
    """

    def __init__(
        self,
        rule_sets: Sequence[RuleSet],
        *,
        tell: Callable[[str], object],
        on_repair: Callable[[], object] = lambda: None,
        name: str = "",
        netns: str | None = None,
        services: bool = False,
        limiter: trio.CapacityLimiter | None = None,
    ) -> None:
        self._sets, self._tell, self._limiter = rule_sets, tell, limiter
        self._on_repair = on_repair
        self._open = partial(RulesetWatch, netns, services=services)
        self._problems = Problems(name)
        self._failures: Counter[str] = Counter()
        self._due: dict[str, float] = {}
        """When to look at a rule set even if the packet filter does not change, by its step."""
        self._wake = trio.Event()
        self._rng = Random()  # noqa: S311 - jitter, no secret
        self._fight = Fight()

    def status(self) -> list[StepStatus]:
        """The rule sets that cannot be written, or only in part, with the cause and its fix."""
        return [*self._problems.status(), *(step for rules in self._sets for step in rules.shortcomings())]

    def look_at(self, step: str) -> None:
        """Check and write one rule set at once."""
        self._due[step] = -inf
        self._wake.set()

    async def run(self) -> NoReturn:
        """Run until cancelled."""
        failures, told = 0, ""
        while True:
            try:
                with closing(await trio.to_thread.run_sync(self._open, limiter=self._limiter)) as watch:
                    failures, told = 0, ""
                    seen = watch.fingerprint()
                    # A failed attempt may itself change the fingerprint, so a set that fails waits for its retry.
                    pause = await self._look([rules for rules in self._sets if not self._failures[rules.step]])
                    await self._wait_until(trio.current_time() + pause)
                    while watch.fingerprint() == seen:  # iptables-legacy gives no notice
                        await self._wait_until(next_tick(_POLL_SECONDS))
                await trio.sleep(_SETTLE_SECONDS)
            except (HostSetupError, OSError) as error:  # the namespace may have vanished
                failures += 1
                if told != (told := str(error)):
                    self._tell(f"our packet filter rules could not be checked or restored: {error}")
                await trio.sleep(_RETRY.wait_seconds(failures, self._rng))

    async def _wait_until(self, end: float) -> None:
        """Let time pass, and meanwhile look at the sets that become due."""
        while trio.current_time() < end:
            with trio.move_on_at(min([end, *self._due.values()])):
                await self._wake.wait()
            self._wake = trio.Event()
            await self._look([rules for rules in self._sets if self._due.get(rules.step, inf) <= trio.current_time()])

    async def _look(self, rule_sets: Sequence[RuleSet]) -> float:
        """Repair all that is damaged, even if some of it fails. Return the seconds to wait before the next comparison."""
        restored = [rules.name for rules in rule_sets if await self._restore(rules)]
        return self._record(restored) if restored else _POLL_SECONDS

    async def _restore(self, rules: RuleSet) -> bool:
        self._due.pop(rules.step, None)
        try:
            was_damaged = await trio.to_thread.run_sync(rules.restore, limiter=self._limiter)
        except HostSetupError as error:
            self._failed(rules, error)
            return False
        except OSError as error:
            self._failed(rules, HostSetupError(rules.step, str(error)))
            return False
        del self._failures[rules.step]
        self._problems.clear(rules.step)
        if was_damaged:
            self._on_repair()
        return was_damaged

    def _failed(self, rules: RuleSet, error: HostSetupError) -> None:
        self._failures[rules.step] += 1
        self._due.setdefault(rules.step, trio.current_time() + _RETRY.wait_seconds(self._failures[rules.step], self._rng))
        if reason := self._problems.note(rules.step, error):
            self._tell(f"the packet filter rules of {rules.name} could not be checked or written: {reason}")

    def _record(self, restored: list[str]) -> float:
        stage = self._fight.note_repair(trio.current_time())
        if stage is not Stage.GOES_ON:
            self._tell(
                f"another program removed or changed our packet filter rules; restored those of {' and '.join(restored)}. "
                "A firewall's reload can end running downloads: see docs/doctor.md#reload-the-firewall"
            )
        if stage is Stage.BEGINS:
            self._tell(
                "another program keeps removing our packet filter rules; "
                f"they are restored every {PAUSE_SECONDS:g} s while that lasts. "
                "Make it leave the tables minuteman* and the chains MINUTEMAN-* alone"
            )
        return _POLL_SECONDS if stage is Stage.NONE else PAUSE_SECONDS
