"""The backends of a site, in one thread. They repeat each line, and add the address and port at which it arrived."""

import selectors
import socket
import threading
from contextlib import suppress
from typing import Final

from tests.soak.hosts.world import backend_name

_READ_BYTES: Final = 4096
_POLL_SECONDS: Final = 0.2


class Servers:
    """Close it."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._run, name="servers", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._end.set()
        self._thread.join()
        for key in list(self._selector.get_map().values()):
            key.fileobj.close()
        self._selector.close()

    def listen(self, address: str, port: int) -> None:
        """Serve TCP and UDP, in the caller's network namespace."""
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._watch(socket.create_server((address, port), family=family), self._accept)
        datagrams = socket.socket(family, socket.SOCK_DGRAM)
        datagrams.bind((address, port))
        self._watch(datagrams, self._answer_datagram)

    def _watch(self, server: socket.socket, serve: object) -> None:
        server.setblocking(False)
        self._selector.register(server, selectors.EVENT_READ, serve)

    def _run(self) -> None:
        while not self._end.is_set():
            for key, _ in self._selector.select(_POLL_SECONDS):
                with suppress(OSError):  # the client has gone, or cannot be reached
                    key.data(key.fileobj)

    def _accept(self, listener: socket.socket) -> None:
        self._watch(listener.accept()[0], self._answer_stream)

    def _answer_datagram(self, server: socket.socket) -> None:
        request, client = server.recvfrom(_READ_BYTES)
        server.sendto(_answer(server, request), client)

    def _answer_stream(self, connection: socket.socket) -> None:
        with suppress(OSError):
            if request := connection.recv(_READ_BYTES):
                connection.send(_answer(connection, request))
                return
        self._selector.unregister(connection)
        connection.close()


def _answer(server: socket.socket, request: bytes) -> bytes:
    if request.startswith(b"GET "):  # a health check
        return b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n"
    name = backend_name(*server.getsockname()[:2])
    return request.replace(b"\n", f" {name}\n".encode())
