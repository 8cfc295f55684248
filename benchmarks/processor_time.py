"""The processor time that another process has used."""

import time

_CPUCLOCK_SCHED = 2


def used_seconds(pid: int) -> float:
    """What all threads of a process have used. `/proc/PID/stat` counts in steps of 10 ms, which is too coarse here.

    Raises:
        OSError: There is no such process.
    """
    # Python has no clock_getcpuclockid(3). It returns this number: see include/linux/posix-timers.h in Linux.
    return time.clock_gettime(~pid << 3 | _CPUCLOCK_SCHED)
