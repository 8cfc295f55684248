"""What a balancer has used and done so far, as this machine's kernel counts it."""

import ctypes
import os
import time
from pathlib import Path
from typing import NamedTuple

from benchmarks.headline.costs import memory
from pyminuteman._system.libc import libc


class Usage(NamedTuple):
    at_seconds: float
    processor_seconds: float
    answered: int
    refused: int


def usage(pid: int) -> Usage:
    """Of a process and its children. The connection attempts are those of its network namespace."""
    attempts, refused = connection_attempts(pid)
    return Usage(time.perf_counter(), sum(map(_processor_seconds, _family(pid))), attempts - refused, refused)


def connection_attempts(pid: int) -> tuple[int, int]:
    """All those of a process's network namespace, and the refused ones among them."""
    lines = Path(f"/proc/{pid}/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index("ActiveOpens")]), int(values[names.index("AttemptFails")])


def resident_mb(pid: int) -> float:
    return sum(memory(process)["rss_mb"] for process in _family(pid))


def _family(pid: int) -> list[int]:
    """With the children of its main thread: keepalived makes its checks in one."""
    return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]


def _processor_seconds(pid: int) -> float:
    # /proc counts in ticks of 10 ms, which is more than a peer with ten backends uses in all.
    clock = ctypes.c_int()
    if error := libc().clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    columns = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    of_ended_children = int(columns[13]) + int(columns[14])  # cutime and cstime of proc(5), for programs such as nft
    return time.clock_gettime(clock.value) + of_ended_children / os.sysconf("SC_CLK_TCK")
