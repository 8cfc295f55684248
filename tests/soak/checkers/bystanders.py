"""The clients of an untouched VIP notice no change, and are served again after a repair.

1. While a host is whole, no connection breaks or stalls, and no datagram is lost.
2. An outage begins when its rules or services are taken away. Anything may fail then.
3. Its repair is due as soon as the daemon runs. No socket may stay unanswered beyond a deadline from then on.
"""

from math import inf
from typing import Final

STALL_SECONDS: Final = 10.0
REPAIR_SECONDS: Final = 30.0
"""The daemon looks for lost services every 5 s, and by then TCP may wait 8 or 16 s between two attempts."""


class BystandersServed:
    """The rules for the clients of one host."""

    def __init__(self, patience: float) -> None:
        self.is_whole = False
        self._patience = patience
        self._repair_due_at = inf

    def begin_outage(self) -> None:
        self.is_whole, self._repair_due_at = False, inf

    def expect_repair(self, now: float) -> None:
        self._repair_due_at = min(self._repair_due_at, now)

    def end_outage(self) -> None:
        """Note that all sockets are served. That counts only once the daemon runs."""
        self.is_whole = self._repair_due_at < inf

    def objection(self, error: str, heard_at: float, now: float) -> str:
        """What is wrong with a socket; empty if nothing is."""
        if not self.is_whole:
            waited = now - max(heard_at, self._repair_due_at)
            if waited > REPAIR_SECONDS * self._patience:
                return f"still no answer {waited:.0f} s after the repair was due"
            return ""
        if now - heard_at > STALL_SECONDS * self._patience:
            return f"no answer for {now - heard_at:.0f} s"
        return error
