"""The identity of a connection's client: its credentials on a unix socket, its certificate over TLS.

The kernel records a unix peer's credentials when it connects, and they cannot be forged (unix(7), ``SO_PEERCRED``).
"""

from __future__ import annotations

import os
import pwd
import re
import socket
import sys
from dataclasses import dataclass, replace
from functools import lru_cache
from struct import Struct
from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:  # `minuteman leave` needs no event loop
    import trio

SUDO_HEADER: Final = "minuteman-sudo-user"
"""In it, root tells the daemon on whose behalf it acts."""
_UCRED: Final = Struct("iII")
_SO_PEERGROUPS: Final = 59
"""From asm-generic/socket.h (Linux 4.13); Python has no name for it."""
_GROUPS_BYTES: Final = 1024
"""The largest buffer that Python's getsockopt allows: 256 groups."""


@dataclass(frozen=True, slots=True)
class Peer:
    """A client's identity.

    Attributes:
        address: IP address for TCP; empty for a unix socket.
        uid: User at the other end of a unix socket; None for TCP.
        groups: Groups of that process, the effective one and the supplementary ones.
        certificate: Common name of the client's certificate; empty without one.
        verified: The client has shown a certificate that was verified.
    """

    address: str = ""
    uid: int | None = None
    groups: frozenset[int] = frozenset()
    certificate: str = ""
    verified: bool = False

    @property
    def is_root(self) -> bool:
        return self.uid == 0

    @property
    def key(self) -> str:
        """The key for per-peer connection limits."""
        return self.address if self.uid is None else f"uid {self.uid}"

    def with_certificate(self, certificate: Any) -> Peer:
        """Return a copy with the result of :meth:`ssl.SSLSocket.getpeercert`, which is None or empty unless verified."""
        if not certificate:
            return self
        names = [value for part in certificate.get("subject", ()) for key, value in part if key == "commonName"]
        return replace(self, certificate=names[0] if names else "(no common name)", verified=True)


def credentials_of(connection: socket.socket | trio.socket.SocketType) -> tuple[int, int, int]:
    """The pid, uid and gid at the other end of a unix socket. The pid is 0 if this pid namespace does not see the process."""
    return _UCRED.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))


def peer_of(connection: trio.socket.SocketType) -> Peer:
    """The peer of a connection, as far as the kernel knows it."""
    if connection.family != socket.AF_UNIX:
        address = connection.getpeername()[0]
        return Peer(address.removeprefix("::ffff:"))
    _, uid, gid = credentials_of(connection)
    groups = {gid}
    try:
        packed = connection.getsockopt(socket.SOL_SOCKET, _SO_PEERGROUPS, _GROUPS_BYTES)
    except OSError:  # more groups than that, or an older kernel: the effective group is known all the same
        packed = b""
    whole = len(packed) // 4 * 4
    groups |= {int.from_bytes(packed[at : at + 4], sys.byteorder) for at in range(0, whole, 4)}
    return Peer(uid=uid, groups=frozenset(groups))


def sudo_user() -> str:
    """The user who has become root to run this process (``SUDO_USER`` in sudo(8)); empty if there is none."""
    return as_user_name(os.environ.get("SUDO_USER", "")) if os.geteuid() == 0 else ""


def as_user_name(text: str) -> str:
    """The text, or nothing if it cannot be a user's name."""
    return text if re.fullmatch(r"[!-~]{1,64}", text) else ""


@lru_cache(maxsize=256)
def user_name(uid: int) -> str:
    """The user's name, or ``uid 1234``. May ask a directory service: call it in a thread."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"uid {uid}"
