"""Makes sure that only one node, of a daemon or of a program, runs in a network namespace.

Two would remove each other's addresses. The lock is an abstract unix socket, which like IPVS belongs to one namespace, and is
released when its process exits. Anyone can bind the name, so a holder that could not program IPVS is ignored.
"""

import logging
import os
import socket
from pathlib import Path
from typing import Final, NoReturn

import trio

from pyminuteman._system.capabilities import Capability
from pyminuteman._system.client_identity import credentials_of
from pyminuteman._system.forks import close_on_fork
from pyminuteman.ipvs import NetlinkBackend
from pyminuteman.node.errors import AnotherNode

_NAME: Final = "\0minuteman/ipvs"
_WAIT_SECONDS: Final = 10.0
_PAUSE_SECONDS: Final = 0.1
_BACKLOG: Final = 64
_log = logging.getLogger("pyminuteman.daemon")


async def be_sole_node(
    kernel: object,
    *,
    wait_seconds: float = _WAIT_SECONDS,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Hold the namespace's daemon lock until cancelled. Counts as started once it is acquired.

    A fake ``kernel`` backend is private to this process, and needs no lock.

    Raises:
        AnotherNode: Another daemon did not exit within ``wait_seconds``, which allows for a restart.
    """
    if not isinstance(kernel, NetlinkBackend):
        task_status.started()
        return
    with close_on_fork(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)) as lock:
        is_ours = await _acquire(lock, wait_seconds)
        task_status.started()
        if is_ours:
            await _answer(lock)


async def _acquire(lock: socket.socket, wait_seconds: float) -> bool:
    """Bind the name. Return False if its holder is not a daemon."""
    until = trio.current_time() + wait_seconds
    logged = False
    while not _bind(lock):
        holder = _holder()
        if trio.current_time() >= until:
            if holder is None or not _may_program(*holder):
                _log.warning("the socket name that daemons reserve is taken by another program: %s", holder)
                return False
            raise AnotherNode(
                f"another daemon, process {holder[0]}, programs IPVS in this network namespace:"
                " stop it, or run this one in a namespace of its own. A program's node counts as a daemon."
                " To deploy beside a daemon, use pyminuteman.api.client.DaemonClient or AsyncDaemonClient in place of open_node"
            )
        if not logged:
            logged = True
            _log.warning("waiting: another daemon programs IPVS in this network namespace (process, user: %s)", holder)
        await trio.sleep(_PAUSE_SECONDS)
    return True


def _bind(lock: socket.socket) -> bool:
    try:
        lock.bind(_NAME)
    except OSError:
        return False
    lock.listen(_BACKLOG)
    return True


def _holder() -> tuple[int, int] | None:
    """The pid and uid of the process that holds the name."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as probe:
        try:
            probe.connect(_NAME)
        except OSError:
            return None
        pid, uid, _ = credentials_of(probe)
        return pid, uid


def _may_program(pid: int, uid: int) -> bool:
    """Whether a process could be a daemon: it has CAP_NET_ADMIN or, if that is hidden, runs as root or as our user."""
    try:
        lines = Path(f"/proc/{pid}/status").read_text(encoding="ascii", errors="replace").splitlines()
        rights = next(int(line.split()[1], 16) for line in lines if line.startswith("CapEff:"))
    except OSError, StopIteration:  # of another PID namespace, or hidden from us (hidepid)
        return uid in {0, os.geteuid()}
    return bool(rights & 1 << Capability.NET_ADMIN)


async def _answer(lock: socket.socket) -> NoReturn:
    """Accept and close connections, so that others can identify the holder."""
    listener = trio.socket.from_stdlib_socket(lock)
    while True:
        try:
            connection, _ = await listener.accept()
        except OSError:  # out of descriptors
            await trio.sleep(_PAUSE_SECONDS)
        else:
            connection.close()
