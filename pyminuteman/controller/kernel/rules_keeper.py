"""Puts our packet filter rules back soon after another program has removed or replaced them.

1. At rest it only compares a cheap mark of the ruleset (:mod:`pyminuteman.host.filter.watch`). A change makes it look closely.
2. The mark is taken before the look, so no change is missed. Our own repair therefore causes one more look, which finds nothing.
3. If a program keeps removing the rules, that is reported once, and repairs slow down for as long as it lasts.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.watch import RulesetWatch
from pyminuteman.sources.backoff import Backoff

_POLL_SECONDS: Final = 0.5
_SETTLE_SECONDS: Final = 0.2
"""A firewall's reload is several commands, and may bring our rules back by itself."""
_FIGHT_TIMES: Final = 10
_FIGHT_SECONDS: Final = 60.0
_FIGHT_PAUSE_SECONDS: Final = 5.0
_RETRY: Final = Backoff(first_seconds=0.5, most_seconds=60.0)


class RulesKeeper:
    """Keeps the rules of one namespace. With ``services``, a change of IPVS's services causes a look too.

    Each of ``restorers`` has the name of some rules and a blocking call that repairs them, and returns whether it had to.
    """

    def __init__(
        self,
        restorers: Mapping[str, Callable[[], bool]],
        *,
        tell: Callable[[str], object],
        netns: str | None = None,
        services: bool = False,
        limiter: trio.CapacityLimiter | None = None,
    ) -> None:
        self._restorers, self._tell, self._limiter = restorers, tell, limiter
        self._open = partial(RulesetWatch, netns, services=services)
        self._repairs: deque[float] = deque(maxlen=_FIGHT_TIMES)
        self._is_fight = False

    async def run(self) -> NoReturn:
        """Run until cancelled."""
        failures, told, rng = 0, "", Random()  # noqa: S311 - jitter, no secret
        while True:
            try:
                with closing(await trio.to_thread.run_sync(self._open, limiter=self._limiter)) as watch:
                    seen = watch.mark()
                    pause = await self._look()
                    failures, told = 0, ""
                    await trio.sleep(pause)
                    while watch.mark() == seen:  # noqa: ASYNC110 - iptables-legacy gives no notice
                        await trio.sleep(_POLL_SECONDS)
                await trio.sleep(_SETTLE_SECONDS)
            except (HostSetupError, OSError) as error:
                failures += 1
                if told != (told := str(error)):
                    self._tell(f"our packet filter rules could not be checked or restored: {error}")
                await trio.sleep(_RETRY.wait_seconds(failures, rng))

    async def _look(self) -> float:
        """Repair all that is damaged, even if some of it fails. Return the seconds to wait before the next comparison."""
        restored, errors = [], []
        for name, restore in self._restorers.items():
            try:
                if await trio.to_thread.run_sync(restore, limiter=self._limiter):
                    restored.append(name)
            except HostSetupError as error:
                errors.append(error)
        pause = self._record(restored) if restored else _POLL_SECONDS
        if errors:
            raise errors[0]
        return pause

    def _record(self, restored: list[str]) -> float:
        now = trio.current_time()
        is_calm = not self._repairs or now - self._repairs[-1] > 3 * _FIGHT_PAUSE_SECONDS
        if self._is_fight and is_calm:
            self._is_fight = False
            self._repairs.clear()
        self._repairs.append(now)
        if not self._is_fight:
            self._tell(
                f"another program removed or changed our packet filter rules; restored those of {' and '.join(restored)}"
            )
            self._is_fight = len(self._repairs) == _FIGHT_TIMES and now - self._repairs[0] < _FIGHT_SECONDS
            if self._is_fight:
                self._tell(
                    f"another program keeps removing our packet filter rules; they are restored every {_FIGHT_PAUSE_SECONDS:g} s "
                    "while that lasts. Make it leave the tables minuteman* and the chains MINUTEMAN-* alone"
                )
        return _FIGHT_PAUSE_SECONDS if self._is_fight else _POLL_SECONDS
