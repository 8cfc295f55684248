"""Decides when a node refreshes its desired state.

News is acted on at once, and a burst of it costs one refresh. But when many nodes read the same registry, each of them reports
every change. Of those reports the first is followed at once, and the others in a few steps, however many there are.
"""

from math import inf
from typing import Final

import trio

from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.kv.store import Changes

_FEW_COPIES: Final = 3
_COPIES_SECONDS: Final = 0.25
"""The least time between two refreshes for entries that more nodes than that publish."""


class Wakeups:
    """The reasons to refresh that have not been handled yet. One task waits for them."""

    def __init__(self, store: StoreReader) -> None:
        self._store = store
        self._idle = trio.CancelScope()
        self._woken_at: float | None = None
        self._copies_at = -inf
        self._copies_due = inf

    def wake(self) -> None:
        if self._woken_at is None:
            self._woken_at = trio.current_time()
        self._idle.cancel()

    def wake_for(self, changes: Changes) -> None:
        """Wake because the store has changed."""
        now = trio.current_time()
        if not self._are_copies(changes):
            self.wake()
        elif now >= self._copies_at + _COPIES_SECONDS:
            self._copies_at = now
            self.wake()
        else:
            self._copies_due = self._copies_at + _COPIES_SECONDS
            self._idle.deadline = min(self._idle.deadline, self._copies_due)

    def _are_copies(self, changes: Changes) -> bool:
        if changes.everything or changes.shared:
            return False
        return all(len(self._store.get_all(key)) > _FEW_COPIES for key in changes.own)

    async def wait(self, until: float) -> float | None:
        """Wait for news, but no longer than ``until``. Return when the first of it came, if any did."""
        if self._woken_at is None:
            with trio.move_on_at(min(until, self._copies_due)) as self._idle:
                await trio.sleep_forever()
        else:
            await trio.lowlevel.checkpoint()
        if self._copies_due != inf:
            self._copies_at, self._copies_due = trio.current_time(), inf
        since, self._woken_at = self._woken_at, None
        return since
