"""Real-time priority, where the system grants it.

On a busy machine a thread at normal priority is late by tens of milliseconds now and then; under ``SCHED_FIFO`` by one or two.
Only the pulse (:mod:`pyminuteman.membership.driver.pulse`) needs it, and :func:`~pyminuteman.membership.open_membership`
requests it for that thread.
"""

import errno
import os
import resource
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

REALTIME_PRIORITY: Final = 10
"""On the scale of 1 to 99: above every ordinary process, below the kernel's interrupt threads (50)."""
_CAP_SYS_NICE: Final = 23  # linux/capability.h
_ALL_USERS: Final = [b"0", b"0", b"4294967295"]
"""The ``uid_map`` of the initial user namespace (user_namespaces(7))."""


class Priority(NamedTuple):
    """The result of requesting real-time priority. ``reason`` says why it was refused and what would help; else it is empty."""

    granted: bool
    reason: str = ""


def reason_of(number: int, priority: int = REALTIME_PRIORITY) -> str:
    """Explain why ``priority`` was refused, given the errno."""
    if number != errno.EPERM:
        return f"the system refuses it: {os.strerror(number)}"
    limit, _ = resource.getrlimit(resource.RLIMIT_RTPRIO)
    if limit != resource.RLIM_INFINITY and limit < priority and not _has_sys_nice():
        return "not permitted: it takes CAP_SYS_NICE, or a limit on real-time priority (rtprio)"
    # Linux also answers EPERM, even to root, in a cgroup whose real-time budget is zero (sched-rt-group in its documentation).
    return (
        "not permitted, although the process has CAP_SYS_NICE or a sufficient rtprio limit. On a kernel with "
        "CONFIG_RT_GROUP_SCHED, run it in the root cgroup or in one whose cpu.rt_runtime_us is above 0. "
        "Otherwise look for a seccomp filter, such as systemd's RestrictRealtime"
    )


def _has_sys_nice() -> bool:
    """Whether this thread has the capability in the initial user namespace, the only one where the scheduler accepts it."""
    try:
        status = Path("/proc/thread-self/status").read_bytes()
        users = Path("/proc/self/uid_map")  # a kernel without user namespaces has no such file
        # Reading text would load a codec, and a process that has changed its user may be unable to read Python's files.
        is_initial = not users.exists() or users.read_bytes().split() == _ALL_USERS
        return is_initial and bool(int(status.partition(b"\nCapEff:")[2].split()[0], 16) >> _CAP_SYS_NICE & 1)
    except OSError, IndexError:
        return False


def take_realtime_priority(priority: int = REALTIME_PRIORITY, *, hand_on: bool = False) -> Priority:
    """Ask for ``SCHED_FIFO`` for the calling thread.

    If the thread ever spins, the kernel reserves a share of each second for other threads (``sched_rt_runtime_us``, 5 %).

    Args:
        priority: 1 to 99.
        hand_on: Whether threads and processes that this thread starts have it, too.

    Returns:
        Whether it was granted. A refusal changes nothing, and is no error.
    """
    policy = os.SCHED_FIFO | (0 if hand_on else os.SCHED_RESET_ON_FORK)
    try:
        os.sched_setscheduler(0, policy, os.sched_param(priority))
    except OSError as error:
        return Priority(granted=False, reason=reason_of(error.errno or 0, priority))
    return Priority(granted=True)


def allow_realtime() -> None:
    """Raise RLIMIT_RTPRIO, so that the pulse can get real-time priority after the process drops CAP_SYS_NICE.

    Does nothing if that is not permitted.
    """
    with suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_RTPRIO, (REALTIME_PRIORITY, REALTIME_PRIORITY))


def be_realtime() -> Priority:
    """Check whether real-time priority is available, without changing any thread of the program.

    A membership does not need this call.
    """
    with ThreadPoolExecutor(1) as executor:
        return executor.submit(take_realtime_priority).result()
