"""Settings of the memory allocator and the garbage collector for a process that runs for months.

By default (mallopt(3)) glibc gives each thread its own arena, and raises the mmap threshold (up to 32 MiB) whenever a large
block is freed. Here threads come and go, and API and kernel replies are large and short-lived, so long-lived objects end up
between them and the heap fragments, as `make soak` has shown.
"""

import gc
from random import uniform
from typing import Final

import trio

from pyminuteman._system.libc import libc

_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -3, -8
"""From malloc.h."""
LARGE_BYTES: Final = 128 * 1024
"""The mmap threshold, fixed at glibc's initial value. Frequently allocated buffers must be smaller, or each would cost a
system call and a page fault."""
_TOP_BYTES: Final = 1 << 20
"""Free memory kept at the top of the heap, for the same reason."""


def keep_heap_dense() -> None:
    """Use one arena for all threads (the GIL prevents contention), and keep large blocks out of it.

    Call this before starting threads. It affects only glibc.
    """
    try:
        mallopt = libc().mallopt
    except AttributeError:
        return
    mallopt(_M_ARENA_MAX, 1)
    mallopt(_M_MMAP_THRESHOLD, LARGE_BYTES)
    mallopt(_M_TRIM_THRESHOLD, _TOP_BYTES)


_DAY_SECONDS: Final = 86_400.0
_NEVER: Final = 1 << 30


async def collect_daily() -> None:
    """Run full garbage collections daily instead of by allocation count, until cancelled.

    A full collection stops all threads: 0.16 s with 10,000 backends in the cluster, 1.2 s with 100,000. Young generations are
    collected as usual, but they miss whatever has lived through a wait. So checks, requests and changes must make no cycles,
    and those of trio's TLS streams are broken by hand.
    """
    young, middle, old = gc.get_threshold()
    gc.set_threshold(young, middle, _NEVER)
    try:
        while True:
            await trio.sleep(_DAY_SECONDS * uniform(0.5, 1.0))  # noqa: S311 - so that not all nodes do it at once
            gc.collect()
    finally:
        gc.set_threshold(young, middle, old)
