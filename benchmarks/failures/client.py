"""The client of one lane: it begins requests at a steady rate, whatever becomes of them, and never tries one again."""

import contextlib
import errno
import itertools
import selectors
import socket
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from time import perf_counter

from benchmarks.failures.backend import ANSWER, NEWCOMERS_ANSWER, PING, REQUEST
from benchmarks.failures.layout import PATIENCE_SECONDS, REQUESTS_PER_SECOND
from benchmarks.failures.tally import Request

_FIRST_PORT = 10_000  # enough for nine minutes below the ports that the kernel hands out


@dataclass
class Seen:
    requests: list[Request] = field(default_factory=list)
    held_cut: int = 0
    held_answered: dict[int, float] = field(default_factory=dict)
    """When each held connection that was not cut last got an answer, by its descriptor."""
    late_seconds: float = 0.0
    """The longest that a request began after its time: a measure of how busy the guest was."""


class Client:
    def __init__(self, target: tuple[str, int], held: int, first_port: int = _FIRST_PORT) -> None:
        self._first_port = first_port
        self._target = target
        self._selector = selectors.DefaultSelector()
        self._seen = Seen()
        self._open: dict[socket.socket, Request] = {}
        self._held = [socket.create_connection(target, PATIENCE_SECONDS) for _ in range(held)]
        for connection in self._held:
            self._selector.register(connection, selectors.EVENT_READ, self._hear_held)

    def run(self, control: Connection) -> Seen:
        """Until `control` can be read, and then until the last request has ended."""
        start, stopping = perf_counter(), False
        for tick in itertools.count():
            due = start + tick / REQUESTS_PER_SECOND
            self._handle_events(until=due)
            now = perf_counter()
            for connection in [sock for sock, request in self._open.items() if now - request.began > PATIENCE_SECONDS]:
                self._end(connection, "timeout")
            stopping = stopping or control.poll()
            if not stopping:
                self._seen.late_seconds = max(self._seen.late_seconds, now - due)
                self._begin(Request(self._first_port + tick, now))
                self._ping(tick % REQUESTS_PER_SECOND)
            elif not self._open:
                break
        return self._seen

    def _handle_events(self, until: float) -> None:
        while True:
            left = until - perf_counter()
            events = self._selector.select(max(0.0, left))
            for key, _ in events:
                key.data(key.fileobj)
            if left <= 0 or not events:
                return

    def _begin(self, request: Request) -> None:
        connection = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        connection.bind(("", request.port))
        self._open[connection] = request
        code = connection.connect_ex(self._target)
        self._selector.register(connection, selectors.EVENT_WRITE, self._ask)
        if code not in {0, errno.EINPROGRESS}:
            self._end(connection, errno.errorcode[code])

    def _ask(self, connection: socket.socket) -> None:
        code = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        # A reset before the handshake is ECONNREFUSED. These two come only after it.
        self._open[connection].accepted = code in {0, errno.ECONNRESET, errno.EPIPE}
        if code:
            self._end(connection, errno.errorcode[code])
            return
        try:
            connection.send(REQUEST)
        except OSError as error:
            self._end(connection, errno.errorcode[error.errno])
        else:
            self._selector.modify(connection, selectors.EVENT_READ, self._hear)

    def _hear(self, connection: socket.socket) -> None:
        try:
            answer = connection.recv(1)
            problem = None if answer in {ANSWER, NEWCOMERS_ANSWER} else "closed"
            self._open[connection].by_newcomer = answer == NEWCOMERS_ANSWER
        except BlockingIOError:
            # An ICMP error from before the handshake keeps the socket readable until it is fetched.
            with contextlib.suppress(BlockingIOError):
                connection.recv(1, socket.MSG_ERRQUEUE)
            return
        except OSError as error:
            problem = errno.errorcode[error.errno]
        self._end(connection, problem)

    def _end(self, connection: socket.socket, error: str | None) -> None:
        request = self._open.pop(connection)
        request.ended, request.error = perf_counter(), error
        self._seen.requests.append(request)
        self._selector.unregister(connection)
        connection.close()

    def _ping(self, turn: int) -> None:
        for connection in self._held[turn::REQUESTS_PER_SECOND]:
            with contextlib.suppress(OSError):  # `_hear_held` counts it
                connection.send(PING)

    def _hear_held(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):
            if connection.recv(4096):
                self._seen.held_answered[connection.fileno()] = perf_counter()
                return
        self._seen.held_answered.pop(connection.fileno(), None)
        self._seen.held_cut += 1
        self._held.remove(connection)
        self._selector.unregister(connection)
        connection.close()


def ask(target: tuple[str, int], held: int, control: Connection, first_port: int = _FIRST_PORT) -> None:
    """The client's process: it sends back what it has seen."""
    control.send(Client(target, held, first_port).run(control))
