"""A TLS stream whose memory is freed when its connection ends."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager

import trio


@contextmanager
def secured(stream: trio.SocketStream, context: ssl.SSLContext | None) -> Iterator[trio.abc.Stream]:
    """A server's stream with TLS, or as it is without a context.

    The result cannot be used after the block. The caller closes the socket.
    """
    if context is None:
        yield stream
        return
    tls = trio.SSLStream(stream, context, server_side=True, https_compatible=True)
    try:
        yield tls
    finally:
        # Trio's stream refers to itself through its handshake, so OpenSSL's buffers would wait for the garbage collector.
        # That does not count them, and so it may not come for a day.
        vars(tls).clear()
