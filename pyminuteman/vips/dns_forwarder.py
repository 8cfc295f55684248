"""Passes DNS queries on to this host's own resolvers, so that a container needs only one name server.

With two, musl would ask both at once and take the first answer, which may be the other's "no such name".
"""

from __future__ import annotations

import re
import socket
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

import trio

_SERVER: Final = re.compile(r"^nameserver[ \t]+([^\s;#]+)", re.MULTILINE)
_SERVERS_MAX: Final = 3
"""As many as glibc uses (resolv.conf(5)). Without any, the server is this host."""
_HEADER_BYTES: Final = 12
_MESSAGE_MAX_BYTES: Final = 65535
SERVFAIL, REFUSED = 2, 5


def rcode_of(message: bytes) -> int:
    """The response code in a header (RFC 1035, 4.1.1)."""
    return message[3] & 0x0F


def may_forward(client: str, asked: str) -> bool:
    """Whether a client is served. The Internet is not, and neither is this host: its resolver may have sent the query here."""
    return client not in {asked, "127.0.0.1", "::1"} and not ip_address(client).is_global


class Forwarder:
    """Asks the servers of a ``resolv.conf`` in turn. The file is read for each query, since DHCP and VPNs change it."""

    def __init__(self, path: Path = Path("/etc/resolv.conf"), port: int = 53, timeout_seconds: float = 2.0) -> None:
        self._path, self._port, self._timeout_seconds = path, port, timeout_seconds

    async def ask(self, query: bytes, *, stream: bool) -> bytes | None:
        """The first useful answer, or else the last one; None if no server has answered."""
        answer = None
        for server in self._servers():
            with trio.move_on_after(self._timeout_seconds), suppress(OSError, trio.BrokenResourceError):
                reply = await self._exchange(server, query, stream=stream)
                if len(reply) >= _HEADER_BYTES and reply[:2] == query[:2]:
                    answer = reply
            if answer is not None and rcode_of(answer) not in {SERVFAIL, REFUSED}:
                break
        return answer

    def _servers(self) -> list[str]:
        with suppress(OSError):
            if found := _SERVER.findall(self._path.read_text(encoding="ascii", errors="replace")):
                return found[:_SERVERS_MAX]
        return ["127.0.0.1"]

    async def _exchange(self, server: str, query: bytes, *, stream: bool) -> bytes:
        """Each query has a socket, and so a random port, of its own (RFC 5452)."""
        kind = socket.SOCK_STREAM if stream else socket.SOCK_DGRAM
        family, _, _, _, place = socket.getaddrinfo(server, self._port, type=kind, flags=socket.AI_NUMERICHOST)[0]  # no look-up
        with trio.socket.socket(family, kind) as sock:
            await sock.connect(place)
            if not stream:
                await sock.send(query)
                return await sock.recv(_MESSAGE_MAX_BYTES)
            await trio.SocketStream(sock).send_all(len(query).to_bytes(2, "big") + query)
            reply = b""
            while len(reply) < 2 + int.from_bytes(reply[:2], "big"):
                if not (piece := await sock.recv(_MESSAGE_MAX_BYTES)):
                    return b""
                reply += piece
            return reply[2:]
