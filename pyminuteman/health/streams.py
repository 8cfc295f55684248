"""The bytes of a check's connection, with or without TLS.

Trio's ``SSLStream`` lets two tasks share it. Its locks and checkpoints cost a check as much as the handshake's cryptography
does. A check has only one task, so the stream here gives the loop a turn only where it waits for the server.
"""

import os
import socket
import ssl
from collections.abc import Callable
from typing import Final, Protocol

import trio

_RECORD_MAX_BYTES: Final = 16384
"""OpenSSL decrypts one record at a time (RFC 8446, 5.1)."""
_RECEIVE_MAX_BYTES: Final = 65536


class Stream(Protocol):
    """What a check needs of a stream. Both methods raise ``trio.BrokenResourceError``, whose cause says why."""

    async def send_all(self, data: bytes, /) -> None: ...

    async def receive_some(self, max_bytes: int = ..., /) -> bytes | bytearray: ...


def stream_of(sock: trio.socket.SocketType, context: ssl.SSLContext | None, server_name: str) -> Stream:
    """The stream of a connected socket, which the caller closes. Without a context, it has no TLS."""
    return trio.SocketStream(sock) if context is None else TLSStream(sock, context, server_name)


class TLSStream:
    """A client's side of TLS, for one task. It sends first, and only ``receive_some`` may be cancelled and called again."""

    def __init__(self, sock: trio.socket.SocketType, context: ssl.SSLContext, server_name: str) -> None:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._descriptor = sock.fileno()  # the methods of trio's socket would each take a turn of the loop
        self._unsent = b""
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        # Python's codec for host names would refuse some in ASCII, such as one with a long label. The server may judge those.
        name = server_name.encode() if server_name.isascii() else server_name
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_hostname=name)

    async def agreed_protocol(self) -> str | None:
        """Make the handshake, and return the protocol that the server has chosen in it (ALPN)."""
        await self._complete(self._tls.do_handshake)
        return self._tls.selected_alpn_protocol()

    async def send_all(self, data: bytes) -> None:
        """The first call also makes the handshake, whose last message then shares a packet with the data."""
        await self._complete(self._write, data)

    async def receive_some(self, max_bytes: int = _RECORD_MAX_BYTES) -> bytes:
        await trio.lowlevel.checkpoint_if_cancelled()
        has_arrived = self._incoming.pending or self._tls.pending()
        try:
            piece = await self._complete(self._tls.read, min(max_bytes, _RECORD_MAX_BYTES))
        except trio.BrokenResourceError as error:
            if isinstance(error.__cause__, ssl.SSLEOFError):
                return b""  # many servers close without the alert close_notify, and clients of HTTP accept that
            raise
        if piece and has_arrived:
            # One packet may hold thousands of records, and the caller judges the whole reply after each.
            await trio.lowlevel.cancel_shielded_checkpoint()
        return piece

    def _write(self, data: bytes) -> None:
        self._tls.do_handshake()
        self._tls.write(data)

    async def _complete[T, *Ts](self, step: Callable[[*Ts], T], *arguments: *Ts) -> T:
        """Repeat a step of OpenSSL until the server has sent all that it needs, and send what the step has written.

        A step that fails sends nothing. OpenSSL writes an alert even for a plain close, and the server would log that.
        """
        try:
            while True:
                try:
                    result = step(*arguments)
                except ssl.SSLWantReadError:
                    pass
                else:
                    await self._flush()
                    return result
                await self._flush()
                await self._fill()
        except OSError as error:  # those of TLS are among them
            raise trio.BrokenResourceError from error

    async def _flush(self) -> None:
        self._unsent += self._outgoing.read()
        while self._unsent:
            try:
                self._unsent = self._unsent[os.write(self._descriptor, self._unsent) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._descriptor)

    async def _fill(self) -> None:
        await trio.lowlevel.wait_readable(self._descriptor)
        try:
            data = os.read(self._descriptor, _RECEIVE_MAX_BYTES)
        except BlockingIOError:
            return  # readiness is only a hint (select(2))
        if data:
            self._incoming.write(data)
        else:
            self._incoming.write_eof()
