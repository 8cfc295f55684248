"""Listening unix and TCP sockets. Nothing here blocks.

A unix socket listens only after its group and mode are set. A stale socket is replaced; a live socket or any other file is left
alone.
"""

import errno
import os
import socket
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path
from typing import Final, NamedTuple

from pyminuteman._system.forks import close_on_fork

BACKLOG: Final = 64
SOCKET_MODE: Final = 0o660


class SocketProbeError(OSError):
    """A socket exists, but probing it for a listener failed."""


@contextmanager
def listening_unix(
    path: Path, group: int | None = None, *, backlog: int = BACKLOG, mode: int = SOCKET_MODE
) -> Iterator[socket.socket]:
    """A unix socket that listens at ``path``, for its owner and its group; removed at the end if it is still ours.

    Raises:
        FileExistsError: The path exists and is not a socket.
        SocketProbeError: The existing socket cannot be probed, for example for lack of permission.
        OSError: It cannot be made. ``EADDRINUSE``: another process listens there.
    """
    with close_on_fork(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)) as listener:
        _remove_stale(path)
        listener.bind(str(path))
        ours = path.lstat()
        try:
            if group is not None:
                os.chown(path, -1, group)
            path.chmod(mode)
            listener.listen(backlog)
            listener.setblocking(False)
            yield listener
        finally:
            with suppress(OSError):
                if os.path.samestat(path.lstat(), ours):  # a successor may have put its own there by now
                    path.unlink()


def _remove_stale(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise FileExistsError(errno.EEXIST, "the path exists and is not a socket", str(path))
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink(missing_ok=True)
            return
        except BlockingIOError:
            pass  # a live listener with a full backlog
        except OSError as error:
            raise SocketProbeError(error.errno, error.strerror, str(path)) from None
    raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE), str(path))


@contextmanager
def listening_tcp(address: str, port: int, *, backlog: int = BACKLOG) -> Iterator[socket.socket]:
    """A listening TCP socket. Port 0 picks a free port.

    Raises:
        OSError: The port is in use, or this host does not have the address yet.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with close_on_fork(socket.socket(family, socket.SOCK_STREAM)) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.bind((address, port))
        listener.listen(backlog)
        listener.setblocking(False)
        yield listener


class HeldSockets(NamedTuple):
    """The DNS sockets that the last daemon has left, and a way to leave ours to the next."""

    inherited: Sequence[socket.socket]
    hold: Callable[[Sequence[int]], object]


HELD_SOCKETS: Final = ContextVar[HeldSockets]("held_sockets")
"""Only the daemon sets this. A program that embeds a node keeps its service manager to itself."""
