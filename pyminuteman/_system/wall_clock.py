"""Follows the wall clock, which NTP or an operator may set while a node runs."""

import time

import trio


class WallOffset:
    """The wall time minus trio's time."""

    def __init__(self) -> None:
        # Steps are measured against the monotonic clock, so that a test's mock clock does not look like one.
        self._at_start = time.time() - trio.current_time() - _against_monotonic()  # noqa: TID251 - this is the clock

    def read(self) -> float:
        return self._at_start + _against_monotonic()


def _against_monotonic() -> float:
    return time.time() - time.monotonic()  # noqa: TID251 - this is the clock
