"""The API's listening sockets, with error messages for operators."""

import errno
import grp
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from pyminuteman._system import listening
from pyminuteman.addresses import Endpoint
from pyminuteman.errors import ConfigurationError
from pyminuteman.membership import HostNotReady


@contextmanager
def listening_unix(path: Path, group: str = "") -> Iterator[socket.socket]:
    """Listen on a unix socket that ``group`` may use.

    Raises:
        ConfigurationError: The path exists and is not a socket.
        HostNotReady: The path is in use or not accessible at present.
    """
    gid = group_id(group)
    mode = 0o600 if gid is None else listening.SOCKET_MODE  # the socket then has this process's primary group
    with ExitStack() as stack:
        try:
            listener = stack.enter_context(listening.listening_unix(path, gid, mode=mode))
        except FileExistsError:
            raise ConfigurationError(path, "api.socket", "exists and is not a socket; it was left alone") from None
        except OSError as error:
            raise HostNotReady(path, "api.socket", _explain(error, path, group)) from None
        yield listener


def group_id(group: str) -> int | None:
    """The gid, or None for an unknown group: then only root and this process's user may connect."""
    try:
        return grp.getgrnam(group).gr_gid
    except KeyError:
        return None


def _explain(error: OSError, path: Path, group: str) -> str:
    if isinstance(error, listening.SocketProbeError):
        return f"cannot check whether the socket is in use: {error.strerror or error}"
    if error.errno == errno.EADDRINUSE:
        return "another process listens there already: stop it, or choose another path"
    if error.errno == errno.ENOENT:
        return f"there is no directory for it: mkdir -p {path.parent}"
    if error.errno in {errno.EACCES, errno.EROFS}:
        return f"{path.parent} is not writable"
    if error.errno == errno.EPERM and group:
        return f"cannot change its group to {group!r}: this process is not a member"
    return f"cannot be created: {error.strerror or error}"


@contextmanager
def listening_tcp(endpoint: Endpoint) -> Iterator[socket.socket]:
    """Listen on a TCP endpoint.

    Raises:
        HostNotReady: The port is in use, or the host does not have the address yet.
    """
    with ExitStack() as stack:
        try:
            listener = stack.enter_context(listening.listening_tcp(*endpoint))
        except OSError as error:
            raise HostNotReady(None, "api.tcp", f"cannot listen at {endpoint}: {error.strerror or error}") from None
        yield listener
