"""The processor time that processes use in an interval whose end is known only afterwards, from their logs."""

from __future__ import annotations

import contextlib
import os
import threading
import time
from collections.abc import Iterable
from statistics import fmean
from typing import Self

_PAUSE_SECONDS = 0.02  # 40 busy processes on two cores use a millisecond each in this time
_NICE = -10  # a reading that waits for a core would count work from after the interval
_CPUCLOCK_SCHED = 2


def used_seconds(pid: int) -> float:
    """What all threads of a process have used. `/proc/PID/stat` counts in steps of 10 ms, which is too coarse here.

    Raises:
        OSError: There is no such process.
    """
    # Python has no clock_getcpuclockid(3). It returns this number: see include/linux/posix-timers.h in Linux.
    return time.clock_gettime(~pid << 3 | _CPUCLOCK_SCHED)


class ProcessorTimes:
    """Reads the processes' clocks at the start of a `with` block, regularly during it, and at its end."""

    def __init__(self, pids: Iterable[int]) -> None:
        self._pids = list(pids)
        self._readings: list[tuple[float, dict[int, float]]] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._keep_reading, name="processor-times")

    def __enter__(self) -> Self:
        self._read()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.join()
        self._read()

    def mean_until(self, end: float) -> float | None:
        """Seconds per process, from the start of the block until the first reading after `end`, in seconds of the epoch.

        None if there is no such reading, or if a process had ended by then.
        """
        first = self._readings[0][1]
        last = next((used for at, used in self._readings if at >= end), {})
        if not last or len(last) < len(self._pids):
            return None
        return round(fmean(last[pid] - first[pid] for pid in self._pids), 4)

    def _keep_reading(self) -> None:
        with contextlib.suppress(PermissionError):
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _NICE)  # of this thread only
        while not self._stop.wait(_PAUSE_SECONDS):
            self._read()

    def _read(self) -> None:
        at = time.time_ns() / 1e9
        used = {}
        for pid in self._pids:
            with contextlib.suppress(OSError):  # it has ended, and `mean_until` then gives no figure
                used[pid] = used_seconds(pid)
        self._readings.append((at, used))
