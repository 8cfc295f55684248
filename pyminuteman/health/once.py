"""Runs checks that no monitor watches, once each."""

from collections.abc import Mapping
from typing import Final

import trio

from pyminuteman.health.monitor import Target
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import attempt

_AT_ONCE: Final = 16


async def passing[K](targets: Mapping[K, Target]) -> list[K]:
    """The keys of the checks that pass."""
    waiting, passed = list(targets.items()), []

    async def work() -> None:
        while waiting:
            key, target = waiting.pop()
            made = await attempt(target.check, target.policy.timeout_seconds)
            if made.result is Result.PASSED:
                passed.append(key)

    async with trio.open_nursery() as nursery:
        for _ in range(min(len(waiting), _AT_ONCE)):
            nursery.start_soon(work)
    return passed
