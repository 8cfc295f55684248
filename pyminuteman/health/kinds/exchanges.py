"""Health checks that send a message and look at the reply: over TCP, over UDP, and a DNS query.

The caller enforces the deadline by cancelling. What is sent may hold a secret, so it is never shown. Of a reply, only the first
word is.
"""

import os
import re
import socket
import struct
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import Final, cast

import trio

from pyminuteman.addresses import format_endpoint
from pyminuteman.health.checks import (
    OUTPUT_MAX_BYTES,
    CheckFailed,
    ConnectionRefused,
    _TurnedAway,
    broken_by,
    connected,
    failure_of,
)
from pyminuteman.health.dialogue import KnownTexts, converse
from pyminuteman.health.kinds.refusals import note_refusal, note_reply, note_silence
from pyminuteman.vips.health_check import DNS_TYPES

_HEADER: Final = struct.Struct("!2s5H")
"""The id, the flags, and the sizes of the four sections (RFC 1035, 4.1.1)."""
_IS_RESPONSE, _IS_TRUNCATED, _RECURSION_DESIRED, _RCODE = 0x8000, 0x0200, 0x0100, 0x000F
_RCODES: Final = {1: "FORMERR", 2: "SERVFAIL", 3: "NXDOMAIN", 4: "NOTIMP", 5: "REFUSED"}
_CLASS_IN: Final = 1
_WORD: Final = re.compile(rb"[-+*]?(\w{1,20})(?!\w)")
_LONG_PARTS: Final = re.compile(rb"\w{5,}")


@dataclass(frozen=True, slots=True)
class StreamCheck:
    """Connects by TCP and sends. With ``expect``, it passes when the reply contains that."""

    address: str
    port: int
    send: bytes = field(repr=False)
    expect: bytes | None

    async def run(self) -> None:
        async with connected(self.address, self.port) as sock:
            with _failures(self.address, self.port, socket.SOCK_STREAM):
                await converse(self, trio.SocketStream(sock))

    def message(self) -> bytes:
        return self.send

    def passes(self, reply: bytes, *, has_ended: bool) -> bool:
        if self.expect is None:
            return True
        if reply and self.expect in reply:
            return True
        if has_ended:
            failure = CheckFailed if reply else _TurnedAway
            raise failure(_lacks(self, self.expect, reply))
        return False

    def lack(self, reply: bytes) -> str:
        return _lacks(self, self.expect, reply) if reply and self.expect else ""

    def known_texts(self, reply: bytes) -> KnownTexts:
        if self.expect is None or self.expect not in reply:
            return KnownTexts()
        return KnownTexts(part=self.expect, are_proof=True)


@dataclass(frozen=True, slots=True)
class DatagramCheck:
    """Sends one datagram. With ``expect``, it passes when the reply contains that.

    Without, it passes unless an ICMP error comes within ``wait_seconds``: many services answer only what they understand.
    Clients and other checks use those errors up, so earlier ones count too (:mod:`pyminuteman.health.kinds.refusals`).
    """

    address: str
    port: int
    send: bytes = field(repr=False)
    expect: bytes | None
    wait_seconds: float

    async def run(self) -> None:
        async with exchange(self.address, self.port, socket.SOCK_DGRAM, self.send) as sock:
            if self.expect is None:
                await self._wait_for_refusal(sock)
            elif self.expect not in (reply := await sock.recv(OUTPUT_MAX_BYTES)):
                raise CheckFailed(_lacks(self, self.expect, reply))

    async def _wait_for_refusal(self, sock: trio.socket.SocketType) -> None:
        sent_at = trio.current_time()
        with trio.move_on_after(self.wait_seconds):
            await sock.recv(1)
            note_reply(self.address, self.port)
            return
        if note_silence(self.address, self.port, sent_at):
            raise ConnectionRefused(f"{format_endpoint(self.address, self.port)}: a datagram from this host was refused")


@dataclass(frozen=True, slots=True)
class DNSCheck:
    """Passes when a query is answered without an error, and with at least one record."""

    address: str
    port: int
    name: str
    type: str
    over_tcp: bool

    async def run(self) -> None:
        identity = os.urandom(2)
        labels = b"".join(bytes([len(label)]) + label for label in self.name.encode().split(b".") if label)
        query = (
            _HEADER.pack(identity, _RECURSION_DESIRED, 1, 0, 0, 0)
            + labels
            + struct.pack("!xHH", DNS_TYPES[self.type], _CLASS_IN)
        )
        length = len(query).to_bytes(2, "big") if self.over_tcp else b""  # RFC 1035, 4.2.2
        kind = socket.SOCK_STREAM if self.over_tcp else socket.SOCK_DGRAM
        async with exchange(self.address, self.port, kind, length + query) as sock:
            reply = piece = await sock.recv(OUTPUT_MAX_BYTES)
            while self.over_tcp and piece and len(reply) < len(length) + _HEADER.size:
                reply += (piece := await sock.recv(OUTPUT_MAX_BYTES))
        answered, flags, _, answers, _, _ = _HEADER.unpack_from(reply[len(length) :].ljust(_HEADER.size, b"\0"))
        place, code = format_endpoint(self.address, self.port), flags & _RCODE
        if answered != identity or not flags & _IS_RESPONSE:
            raise _TurnedAway(f"{place}: the reply is not a DNS answer to our query")
        if code or not (answers or flags & _IS_TRUNCATED):
            result = _RCODES.get(code, f"the error {code}") if code else "no record"
            failure = _TurnedAway if result == "REFUSED" else CheckFailed  # "for policy reasons" (RFC 1035, 4.1.1)
            raise failure(f"{place}: answered the query for {self.name} {self.type} with {result}")


@asynccontextmanager
async def exchange(address: str, port: int, kind: socket.SocketKind, message: bytes) -> AsyncIterator[trio.socket.SocketType]:
    """A socket that has sent the message. A connected UDP socket reports ICMP errors when it is read (udp(7))."""
    async with connected(address, port, kind) as sock:
        with _failures(address, port, kind):
            if kind == socket.SOCK_DGRAM:
                await sock.send(message)
            else:
                await trio.SocketStream(sock).send_all(message)
            yield sock


@contextmanager
def _failures(address: str, port: int, kind: socket.SocketKind) -> Iterator[None]:
    """Turn the errors of a connected socket into those of a check."""
    try:
        yield
    except trio.BrokenResourceError as error:
        raise broken_by(cast("OSError", error.__cause__), address, port) from None  # a SocketStream gives the socket's error
    except OSError as error:
        if kind == socket.SOCK_STREAM:
            raise broken_by(error, address, port) from None
        if isinstance(error, ConnectionRefusedError):
            note_refusal(address, port)
        raise failure_of(error, address, port) from None


def _lacks(check: StreamCheck | DatagramCheck, expected: bytes, reply: bytes) -> str:
    place = format_endpoint(check.address, check.port)
    if not expected:
        return f"{place}: the connection was closed without a reply"
    word = _first_word(reply, check.send)
    start = f"begins with {word!r}, and " if word else ""
    return f"{place}: the reply {start}does not contain {repr(expected[:40])[1:]}"


def _first_word(reply: bytes, sent: bytes) -> str:
    """Such as ``-NOAUTH``. Nothing if it may repeat a part of what was sent."""
    word = _WORD.match(reply)
    if word is None:
        return ""
    found, sent = word[1].lower(), sent.lower()
    if found in sent or any(part in found for part in _LONG_PARTS.findall(sent)):
        return ""
    return word[0].decode()
