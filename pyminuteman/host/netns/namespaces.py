"""Runs functions in other network namespaces, each call in a short-lived thread.

Child processes, new sockets, ``/proc/sys/net`` and ``/proc/thread-self/net`` follow the thread's namespace;
``/proc/net`` does not.
"""

import os
from collections.abc import Callable
from errno import EINVAL, EPERM

from pyminuteman._system.capabilities import in_own_thread
from pyminuteman.host.errors import HostSetupError


def in_namespace[T](netns: str | None, work: Callable[[], T]) -> T:
    """Run ``work`` in the network namespace at this path (None: in the calling thread).

    Raises:
        HostSetupError: There is no such namespace, or we may not enter it. That needs CAP_SYS_ADMIN, in addition to
            CAP_NET_ADMIN inside it.
    """
    if netns is None:
        return work()

    def go() -> T:
        enter(netns)
        return work()

    return in_own_thread(go)


def enter(netns: str) -> None:
    """Move the calling thread into a namespace permanently.

    Raises:
        HostSetupError: See :func:`in_namespace`.
    """
    descriptor = open_namespace(netns)
    try:
        enter_open(descriptor, netns)
    finally:
        os.close(descriptor)


def open_namespace(netns: str) -> int:
    """Open the namespace at this path, or raise HostSetupError. The caller closes the descriptor."""
    try:
        return os.open(netns, os.O_RDONLY | os.O_CLOEXEC)
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else str(error)
        raise HostSetupError("namespace", f"network namespace {netns} cannot be opened: {reason}") from error


def enter_open(descriptor: int, netns: str) -> None:
    """Like :func:`enter`, with an open descriptor; ``netns`` names it in errors.

    Raises:
        HostSetupError: It may not be entered, or is not a network namespace.
    """
    try:
        os.setns(descriptor, os.CLONE_NEWNET)
    except OSError as error:
        raise refused(netns, error.errno or 0) from None


def refused(netns: str, errno: int) -> HostSetupError:
    """The error for a namespace that could not be entered."""
    hint = {
        EPERM: "entering another namespace needs CAP_SYS_ADMIN, not only CAP_NET_ADMIN. For the service, "
        "minuteman.service.d/namespaces.conf grants it",
        EINVAL: "it is not a network namespace",
    }.get(errno, "")
    return HostSetupError("namespace", f"network namespace {netns} cannot be entered: {os.strerror(errno)}", hint)
