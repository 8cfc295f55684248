"""Passes DNS queries on to this host's own resolvers, so that a container needs only one name server.

With two, musl would ask both at once and take the first answer, which may be the other's "no such name".
"""

import socket
from contextlib import suppress
from ipaddress import ip_address
from math import inf
from pathlib import Path
from typing import Final

import trio

from pyminuteman.dns_server.resolv_conf import RESOLV_CONF, ResolverSettings, read_resolv_conf

_SILENT_SECONDS: Final = 30.0
"""How long a silent server is asked last. After that, one query tries it in its own place."""
_DATAGRAM_BYTES: Final = 512
_TRUNCATED_RESPONSE: Final = 0x82
_HEADER_BYTES: Final = 12
_MESSAGE_MAX_BYTES: Final = 65535
SERVFAIL, REFUSED = 2, 5
_NOTIMP: Final = 4


def rcode_of(message: bytes) -> int:
    """The response code in a header (RFC 1035, 4.1.1)."""
    return message[3] & 0x0F


def may_forward(client: str, asked: str) -> bool:
    """Whether a client is served. The Internet is not, and neither is this host: its resolver may have sent the query here."""
    return client not in {asked, "127.0.0.1", "::1"} and not ip_address(client).is_global


class Forwarder:
    """Asks the servers of a ``resolv.conf`` in turn. The file is read for each query, since DHCP and VPNs change it."""

    def __init__(self, path: Path = RESOLV_CONF, port: int = 53, timeout_seconds: float | None = None) -> None:
        self._path, self._port, self._timeout_seconds = path, port, timeout_seconds
        self._heard_at: dict[str, float] = {}
        self._silent_until: dict[str, float] = {}
        self._turn = 0

    async def ask(self, query: bytes, *, stream: bool) -> bytes | None:
        """The first useful answer, or else the last one; None if no server has answered."""
        settings, began, answer = read_resolv_conf(self._path), trio.current_time(), None
        servers = self._in_order(settings) * settings.attempts
        for at, server in enumerate(servers):
            reply = b""
            with (
                trio.move_on_after(self._timeout_seconds or settings.timeout_seconds),
                suppress(OSError, ValueError, trio.BrokenResourceError),
            ):
                reply = await self._exchange(server, query, stream=stream or settings.uses_tcp)
            if not _answers(reply, query):
                continue
            answer = _as_datagram(reply, query) if settings.uses_tcp and not stream else reply
            self._heard_at[server] = trio.current_time()
            self._silent_until.pop(server, None)
            if rcode_of(reply) not in {SERVFAIL, _NOTIMP, REFUSED}:
                # Only now is it known that the name was not the reason for the others' silence.
                silent = [other for other in servers[:at] if self._heard_at.get(other, -inf) <= began]
                self._silent_until.update(dict.fromkeys(silent, trio.current_time() + _SILENT_SECONDS))
                break
        return answer

    def _in_order(self, settings: ResolverSettings) -> list[str]:
        self._turn = (self._turn + 1) % len(settings.servers) if settings.rotates else 0
        servers, now = settings.servers[self._turn :] + settings.servers[: self._turn], trio.current_time()
        ordered = sorted(servers, key=lambda server: self._silent_until.get(server, -inf) > now)
        if ordered[0] in self._silent_until:  # other queries keep away while this one tries it
            self._silent_until[ordered[0]] = now + _SILENT_SECONDS
        return ordered

    async def _exchange(self, server: str, query: bytes, *, stream: bool) -> bytes:
        """Each query has a socket, and so a random port, of its own (RFC 5452)."""
        kind = socket.SOCK_STREAM if stream else socket.SOCK_DGRAM
        family, _, _, _, place = socket.getaddrinfo(server, self._port, type=kind, flags=socket.AI_NUMERICHOST)[0]  # no look-up
        with trio.socket.socket(family, kind) as sock:
            await sock.connect(place)
            if not stream:
                await sock.send(query)
                while True:
                    if _answers(reply := await sock.recv(_MESSAGE_MAX_BYTES), query):
                        return reply
            await trio.SocketStream(sock).send_all(len(query).to_bytes(2, "big") + query)
            reply = b""
            while len(reply) < 2 + int.from_bytes(reply[:2], "big"):
                if not (piece := await sock.recv(_MESSAGE_MAX_BYTES)):
                    return b""
                reply += piece
            return reply[2:]


def _answers(reply: bytes, query: bytes) -> bool:
    return len(reply) >= _HEADER_BYTES and reply[:2] == query[:2]


def _as_datagram(reply: bytes, query: bytes) -> bytes:
    """A reply that came over TCP, or, if it is too long, one that makes the client use TCP too (RFC 1035, 4.2.1)."""
    return reply if len(reply) <= _DATAGRAM_BYTES else query[:2] + bytes([query[2] | _TRUNCATED_RESPONSE, 0]) + query[4:]
