"""Servers that have frozen with their ports open, so that each check of them waits until it times out."""

import selectors
import socket
import threading
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

_LOOK_SECONDS: Final = 0.5


class FrozenServers:
    """They listen in the caller's network namespace. Close them.

    They accept and read, because a full queue would end the checks before their TLS handshakes begin.
    """

    def __init__(self, address: str, ports: Iterable[int]) -> None:
        self._selector = selectors.DefaultSelector()
        for port in ports:
            self._selector.register(socket.create_server((address, port)), selectors.EVENT_READ, self._accept)
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="frozen servers", daemon=True)
        self._thread.start()

    def close(self) -> None:
        """A second call does nothing."""
        self._closed.set()
        self._thread.join()

    def _run(self) -> None:
        with self._selector:
            while not self._closed.is_set():
                for key, _ in self._selector.select(_LOOK_SECONDS):
                    key.data(key.fileobj)
            for key in self._selector.get_map().values():
                key.fileobj.close()

    def _accept(self, listener: socket.socket) -> None:
        self._selector.register(listener.accept()[0], selectors.EVENT_READ, self._read)

    def _read(self, connection: socket.socket) -> None:
        with suppress(ConnectionError):
            if connection.recv(4096):
                return
        self._selector.unregister(connection)
        connection.close()
