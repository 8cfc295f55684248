"""One socket of a client, which never blocks. It numbers its requests, so that it notices a lost datagram."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from tests.soak.hosts.layout import Way

_READ_BYTES: Final = 4096


class Flow:
    """Close it.

    Attributes:
        backend: Who answered in the last turn, if anybody did.
        error: What went wrong in the last turn, if anything did.
        heard_at: The time of the last answer, or of the flow's beginning.
    """

    def __init__(self, client: socket.socket, way: Way, now: float) -> None:
        self.way, self.heard_at = way, now
        self.backend = self.error = ""
        self.sent = self.answered = 0
        self._socket = client
        client.setblocking(False)
        with self._noting_errors():
            client.connect((way.target.address, way.target.port))
        self._has_no_route = bool(self.error)
        self._source = client.getsockname()[:2]
        self._send()

    def __str__(self) -> str:
        return f"{self.way}, with the source {self._source}"

    @property
    def has_ended(self) -> bool:
        """Whether the socket is of no more use. One for UDP outlives an error."""
        if self._has_no_route:
            return True
        return self.way.target.protocol == "tcp" and bool(self.error)

    def close(self) -> None:
        self._socket.close()

    def take_turn(self, now: float) -> None:
        """Read the answers so far, and send another request."""
        self.backend = ""
        if self.has_ended:
            return
        self.error = ""
        with self._noting_errors():
            self._read(now)
        self._send()

    @contextmanager
    def _noting_errors(self) -> Iterator[None]:
        try:
            yield
        except BlockingIOError:  # it is not connected yet, or there is no more to read
            pass
        except OSError as error:
            self.error = self.error or str(error)

    def _send(self) -> None:
        with self._noting_errors():
            self._socket.send(f"{self.sent + 1}\n".encode())
            self.sent += 1

    def _read(self, now: float) -> None:
        while data := self._socket.recv(_READ_BYTES):
            for line in data.decode().splitlines():
                number, self.backend = line.split()
                if int(number) != self.answered + 1:
                    self.error = f"the answer to request {number} followed that to request {self.answered}"
                self.answered, self.heard_at = int(number), now
        raise ConnectionError("the server has closed the connection")
