"""Checks whether the machine's clock is synchronised, and whether it jumps."""

import ctypes
from time import CLOCK_BOOTTIME, CLOCK_MONOTONIC, CLOCK_REALTIME, clock_gettime
from typing import Final

from pyminuteman._system.libc import libc
from pyminuteman.host.findings import Finding, Severity

JUMP_SECONDS: Final = 0.1
_TIME_ERROR: Final = 5  # linux/timex.h
_STA_UNSYNC: Final = 0x40
_WHY_JUMP: Final = (
    "nodes use their clocks to order updates across restarts, and to decide which write of a shared value is the "
    "latest. If a clock jumps back, new data looks old"
)
_WHY_SYNC: Final = (
    "the other nodes ignore a node whose clock is far ahead (by default, more than a day). If its clock is far behind, "
    "older values of other nodes win over its own"
)


class ClockWatch:
    """Detects jumps of the wall clock against the monotonic clock, from its creation on."""

    def __init__(self) -> None:
        self._offset = _offset()

    def check(self) -> Finding:
        jump = _offset() - self._offset
        if abs(jump) > JUMP_SECONDS:
            what = f"wall time jumped by {jump:+.3f} s during the check"
            fix = (
                "let the time service adjust the clock gradually (in chrony, allow makestep only at start), and run only "
                "one time service"
            )
            return Finding("clock.jump", Severity.WARNING, what, _WHY_JUMP, fix)
        slept = clock_gettime(CLOCK_BOOTTIME) - clock_gettime(CLOCK_MONOTONIC)
        suspended = f"; this machine was suspended for {slept:.0f} s since its start" if slept > 1 else ""
        return Finding("clock.jump", Severity.OK, f"wall time did not jump during the check{suspended}", _WHY_JUMP)


def _offset() -> float:
    return clock_gettime(CLOCK_REALTIME) - clock_gettime(CLOCK_MONOTONIC)


class _Timex(ctypes.Structure):  # struct timex of sys/timex.h, on 64-bit machines
    _fields_ = (
        ("modes", ctypes.c_uint),
        ("offset", ctypes.c_long),
        ("freq", ctypes.c_long),
        ("maxerror", ctypes.c_long),
        ("esterror", ctypes.c_long),
        ("status", ctypes.c_int),
        ("rest", ctypes.c_long * 32),
    )


def check_synchronised() -> Finding:
    """Check whether the clock is synchronised, by a read-only adjtimex(2)."""
    timex = _Timex()
    state = libc().adjtimex(ctypes.byref(timex))
    if state < 0:
        return Finding("clock.synchronised", Severity.INFO, "the clock's synchronisation status could not be read", _WHY_SYNC)
    if state == _TIME_ERROR or timex.status & _STA_UNSYNC:
        what = "the clock of this machine is not synchronised (adjtimex)"
        fix = "apt-get install chrony, or dnf install chrony, or: timedatectl set-ntp true"
        return Finding("clock.synchronised", Severity.WARNING, what, _WHY_SYNC, fix)
    what = f"the clock is synchronised, within {timex.maxerror / 1000:.0f} ms at most"
    return Finding("clock.synchronised", Severity.OK, what, _WHY_SYNC)
