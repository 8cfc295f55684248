"""Keeps what checks and probes have learnt about the faults of this host."""

import threading
from time import monotonic  # noqa: TID251 - the kernel fills its tables in real time

from pyminuteman.health.faults.host_faults import BY_ERRNO, Fault, HostFaults
from pyminuteman.health.faults.host_tables import read_tables


class _OfThread(threading.local):
    """Each thread has its own record, because it may be in a network namespace of its own."""

    def __init__(self) -> None:
        self.faults = HostFaults()


_thread = _OfThread()


def full_table(within_seconds: float) -> Fault | None:
    """A table of the kernel that has lost packets in these last seconds."""
    faults, now = _thread.faults, monotonic()
    began_at = now - within_seconds
    if faults.needs_reading(now):
        faults.note_tables(read_tables(), began_at, now)
    return faults.full_table(began_at)


def note_error(error: OSError, took_seconds: float) -> None:
    """Record the fault behind an error that kept a check from running."""
    fault = BY_ERRNO.get(error.errno)
    if fault is None:
        return
    # A full table shows as EPERM or ENOBUFS when a datagram is sent, and is then the better explanation.
    if full_table(took_seconds) is None:
        _thread.faults.note(fault, monotonic())


def present_faults() -> list[Fault]:
    """The faults that have lately kept checks or probes from running."""
    return _thread.faults.present(monotonic())
