"""Starts a heartbeat thread, and floods it until it gives up its priority."""

import os
import socket
import time
from contextlib import ExitStack
from pathlib import Path

from pyminuteman.membership.security.keyring import Keyring
from tests.membership.pulses import KEY, Setting
from tests.support.waiting import PATIENCE_SECONDS, until

UDP_SEGMENT = 103  # udp(7)


def pulse_threads() -> set[int]:
    found = set()
    for task in Path("/proc/self/task").iterdir():
        try:
            if (task / "comm").read_text() == "pulse\n":
                found.add(int(task.name))
        except OSError:  # it has ended
            continue
    return found


def start(stack: ExitStack, *, realtime: bool = True) -> tuple[Setting, int]:
    """A pulse and the id of its thread."""
    before = pulse_threads()
    setting = Setting(stack, lambda: Keyring([KEY], cluster="test"), realtime=realtime)
    until(lambda: pulse_threads() - before, "the thread has its name")
    (thread,) = pulse_threads() - before
    return setting, thread


def flood(setting: Setting, thread: int) -> None:
    """Send forged datagrams until the thread has normal priority.

    The kernel cuts one call into 64 datagrams, so the sender outruns the pulse with a small part of a core.
    """
    forged = Keyring([KEY], cluster="another").seal(b"noise")
    end = time.perf_counter() + PATIENCE_SECONDS
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        sender.setsockopt(socket.SOL_UDP, UDP_SEGMENT, len(forged))
        while os.sched_getscheduler(thread) != os.SCHED_OTHER:
            assert time.perf_counter() < end, "it keeps real-time priority"
            for _ in range(16):
                sender.sendto(forged * 64, setting.transport.bound)


def has_returned(setting: Setting, thread: int) -> bool:
    setting.pulse.take()  # as the loop does
    return os.sched_getscheduler(thread) == os.SCHED_FIFO
