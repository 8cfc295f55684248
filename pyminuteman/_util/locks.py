"""Holds a lock so that no interrupt can leave it taken.

``with lock`` will not do: Python 3.14 runs signal handlers after it has taken the lock, and before the block has begun.
"""

from collections.abc import Callable
from threading import RLock


def holding[T](lock: RLock, call: Callable[[], T], seconds: float = -1, otherwise: Callable[[], T] | None = None) -> T:
    """Make a call with the lock held. If it is not free within ``seconds``, call ``otherwise``, which must be given then."""
    try:
        if lock.acquire(True, seconds):
            return call()
    finally:
        # An interrupt may have hidden the result of acquire, but the lock knows its owner. No signal handler can run before
        # this release, as it could in suppress().
        try:  # noqa: SIM105
            lock.release()
        except RuntimeError:
            pass
    assert otherwise is not None, "a wait without a limit ends with the lock"
    return otherwise()
