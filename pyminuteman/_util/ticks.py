"""Lets periodic tasks share their wake-ups.

Waking an idle process costs several times as much as the little that such a task does, because the processor's caches are
cold. Tasks that wait for the same moment pay that only once. trio's clock has a random offset, so nodes do not wake together.
"""

from math import floor

import trio


def next_tick(seconds: float = 1.0) -> float:
    """The next multiple of ``seconds`` on trio's clock. Choose whole seconds, or half a second."""
    return (floor(trio.current_time() / seconds) + 1) * seconds


async def wait_for_tick(seconds: float = 1.0) -> None:
    """Sleep until :func:`next_tick`, which is at most ``seconds`` away."""
    await trio.sleep_until(next_tick(seconds))
