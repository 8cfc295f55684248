"""The system calls of a check that only connects, on a plain non-blocking socket."""

from __future__ import annotations

import os
import socket
from errno import EINPROGRESS, EISCONN
from typing import Final

from pyminuteman._system.forks import close_on_fork
from pyminuteman.health.attempts import Attempt, failed
from pyminuteman.health.checks import (
    Check,
    CheckFailed,
    ConnectionRefused,
    TCPCheck,
    failure_of,
    refuse_itself,
    set_options,
)
from pyminuteman.health.results import Result
from pyminuteman.health.wrapped import unwrapped

_KIND: Final = socket.SOCK_STREAM | socket.SOCK_NONBLOCK
_RUN: Final = TCPCheck.run


class Socket(socket.SocketType):
    """Costs less than :class:`socket.socket`, and has the weak references that ``close_on_fork`` needs."""

    __slots__ = ("__weakref__",)


def plain_connection(check: Check) -> TCPCheck | None:
    """The connection to make, if the check does nothing else. A subclass or a test may have replaced its ``run``."""
    check = unwrapped(check)
    if isinstance(check, TCPCheck) and type(check).run is _RUN:
        return check
    return None


def open_socket(check: TCPCheck) -> Socket:
    """A socket with the options of that check."""
    sock = close_on_fork(Socket(socket.AF_INET6 if ":" in check.address else socket.AF_INET, _KIND))
    try:
        set_options(sock, half_open=check.half_open)
    except OSError:
        sock.close()
        raise
    return sock


def connect(sock: Socket, check: TCPCheck) -> int:
    """Begin to connect. Return 0, the error's number, or ``EALREADY`` if the answer is still to come."""
    place = check.address, check.port
    code = sock.connect_ex(place)
    if code == EINPROGRESS:
        code = sock.connect_ex(place)  # a backend on this host has answered by now, and needs no polling
    return 0 if code == EISCONN else code


def conclude(sock: Socket, check: TCPCheck, code: int, took_seconds: float) -> Attempt:
    """The outcome of a connection that ended with this error number, or 0."""
    if code:
        failure = failure_of(OSError(code, os.strerror(code)), check.address, check.port)
        if check.refusal_passes and isinstance(failure, ConnectionRefused):
            return Attempt(Result.PASSED, "", took_seconds)
        return failed(failure, took_seconds)
    try:
        if sock.getsockname()[1] == check.port:  # else it cannot be connected to itself, which saves a system call
            refuse_itself(sock)
    except (CheckFailed, OSError) as error:
        return failed(error, took_seconds)
    return Attempt(Result.PASSED, "", took_seconds)
