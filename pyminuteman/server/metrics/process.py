"""Metrics of this process, under the names that all exporters use."""

import os
import resource
import time
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final

from pyminuteman._system.output import lines_dropped
from pyminuteman.server.metrics.exposition import COUNTER, GAUGE, Metric

_PROC: Final = Path("/proc/self")
_TICKS: Final = os.sysconf("SC_CLK_TCK")
_PAGE: Final = os.sysconf("SC_PAGE_SIZE")
# Indexes of the fields after the command name in /proc/self/stat; proc(5) numbers them 3 higher.
_UTIME, _STIME, _THREADS, _STARTTIME, _VSIZE, _RSS = 11, 12, 17, 19, 20, 21


def _open_files() -> int:
    return sum(1 for _ in (_PROC / "fd").iterdir()) - 1  # the directory itself


def _max_files() -> int | None:
    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return None if soft == resource.RLIM_INFINITY else soft


@lru_cache(maxsize=1)
def _booted_at() -> float:
    """The boot time, cached because its jitter would look like process restarts."""
    return time.time() - time.clock_gettime(time.CLOCK_BOOTTIME)  # noqa: TID251 - of the host, not of any protocol


PROCESS: Final[Sequence[Metric[Callable[[Sequence[str]], float | None]]]] = (
    Metric(
        "minuteman_log_lines_dropped_total",
        COUNTER,
        "Log lines dropped because their reader was too slow.",
        lambda _: lines_dropped(),
    ),
    Metric("process_resident_memory_bytes", GAUGE, "Resident memory.", lambda stat: int(stat[_RSS]) * _PAGE),
    Metric("process_virtual_memory_bytes", GAUGE, "Virtual memory.", lambda stat: int(stat[_VSIZE])),
    Metric(
        "process_cpu_seconds_total",
        COUNTER,
        "User and system CPU time.",
        lambda stat: (int(stat[_UTIME]) + int(stat[_STIME])) / _TICKS,
    ),
    Metric("process_open_fds", GAUGE, "Open file descriptors.", lambda _: _open_files()),
    Metric("process_max_fds", GAUGE, "Limit on open file descriptors.", lambda _: _max_files()),
    Metric(
        "process_start_time_seconds",
        GAUGE,
        "When the process started, in seconds since the epoch.",
        lambda stat: _booted_at() + int(stat[_STARTTIME]) / _TICKS,
    ),
    Metric("process_threads", GAUGE, "Threads.", lambda stat: int(stat[_THREADS])),
)
"""Each function takes the fields of ``/proc/self/stat``."""


def process_exposition() -> Iterator[bytes]:
    """Yield the current process metrics."""
    stat = (_PROC / "stat").read_text().rpartition(")")[2].split()
    for metric in PROCESS:
        yield from metric.exposition(metric.value(stat))
