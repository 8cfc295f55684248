"""A backend: one process that listens on the port of every lane.

It answers REQUEST after the time of its work and closes. It answers PING at once and keeps the connection.
It answers POLL late, and STREAM never. Signals make it misbehave.
A `LimitedBackend` behaves well, but can serve only so many requests a second.
"""

import contextlib
import sched
import selectors
import signal
import socket
import socketserver
import struct
from collections.abc import Iterable
from time import perf_counter

from benchmarks.failures.layout import BACKENDS, PEAK_LOAD, REQUESTS_PER_SECOND, USUAL_LOAD, WORK_SECONDS

REQUEST, PING, ANSWER = b"r", b"p", b"a"
POLL, STREAM = b"l", b"s"
NEWCOMERS_ANSWER = b"n"
"""In place of ANSWER to a request, from the backend whose share is measured."""
RESET_ALL = signal.SIGUSR1
"""From now on it resets each connection that sends a request."""
ACCEPT_SLOWLY = signal.SIGUSR2
"""From now on it accepts two connections a second on each port, with a short queue."""
BEGIN_PEAK, END_PEAK = signal.SIGRTMIN, signal.SIGRTMIN + 1
"""Between these two signals, a `LimitedBackend` is overloaded."""
CLOSE_ALL = signal.SIGRTMIN + 2
"""From now on it closes each new connection at once, and each old one when it is next used."""
WORK_SLOWLY = signal.SIGRTMIN + 3
"""From now on its work takes SLOWDOWN times as long."""
SLOWDOWN = 50
CHECK_PORT = 8008
_BACKLOG, _SHORT_BACKLOG, _LIMITED_BACKLOG = 128, 4, 8
_ACCEPT_PAUSE_SECONDS = 0.5
_POLL_SECONDS = 3.0


class Backend:
    def __init__(self, ports: Iterable[int], answer: bytes, work_seconds: float = WORK_SECONDS) -> None:
        self._answer = answer
        self._work_seconds = work_seconds
        self._selector = selectors.DefaultSelector()
        self._timers = sched.scheduler(delayfunc=lambda _: None)
        self._faults: set[int] = set()
        for number in (RESET_ALL, ACCEPT_SLOWLY, CLOSE_ALL, WORK_SLOWLY):
            signal.signal(number, lambda number, _: self._faults.add(number))
        for port in ports:
            self._listen(socket.create_server(("", port), backlog=_BACKLOG))

    def run(self) -> None:
        while True:
            for key, _ in self._selector.select(self._timers.run(blocking=False)):
                key.data(key.fileobj)

    def _listen(self, listener: socket.socket) -> None:
        self._selector.register(listener, selectors.EVENT_READ, self._accept)

    def _accept(self, listener: socket.socket) -> None:
        if CLOSE_ALL in self._faults:
            listener.accept()[0].close()
            return
        self._selector.register(listener.accept()[0], selectors.EVENT_READ, self._read)
        if ACCEPT_SLOWLY in self._faults:
            listener.listen(_SHORT_BACKLOG)
            self._selector.unregister(listener)
            self._timers.enter(_ACCEPT_PAUSE_SECONDS, 0, self._listen, (listener,))

    def _read(self, connection: socket.socket) -> None:
        asked = b""
        with contextlib.suppress(OSError):
            asked = b"" if CLOSE_ALL in self._faults else connection.recv(1)
            if asked == STREAM:
                return
            if asked == PING:
                connection.send(ANSWER)
                return
        self._selector.unregister(connection)
        if asked == POLL:
            self._timers.enter(_POLL_SECONDS, 0, _answer, (connection, self._answer))
        elif asked != REQUEST:  # a health check, or a client that gave up
            connection.close()
        elif RESET_ALL in self._faults:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.close()
        else:
            slowdown = SLOWDOWN if WORK_SLOWLY in self._faults else 1
            self._timers.enter(slowdown * self._work_seconds, 0, _answer, (connection, self._answer))


class LimitedBackend(Backend):
    """Accepts at a fixed pace on each port, with a short queue.

    The clients keep their rate, so a slower pace is a higher load.
    """

    def __init__(self, ports: Iterable[int]) -> None:
        self._load = USUAL_LOAD
        self._due: dict[socket.socket, float] = {}
        signal.signal(BEGIN_PEAK, lambda *_: self._set_load(PEAK_LOAD))
        signal.signal(END_PEAK, lambda *_: self._set_load(USUAL_LOAD))
        super().__init__(ports, ANSWER)

    def _set_load(self, load: float) -> None:
        self._load = load

    def _listen(self, listener: socket.socket) -> None:
        listener.listen(_LIMITED_BACKLOG)
        super()._listen(listener)

    def _accept(self, listener: socket.socket) -> None:
        super()._accept(listener)
        pause_seconds = self._load * len(BACKENDS) / REQUESTS_PER_SECOND
        now = perf_counter()
        # The pause counts from when this one was due, so that a busy guest does not lower the capacity.
        self._due[listener] = max(now, self._due.get(listener, now) + pause_seconds)
        self._selector.unregister(listener)
        self._timers.enter(self._due[listener] - now, 0, self._listen, (listener,))


class _CheckHandler(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        with contextlib.suppress(OSError):
            self.request.recv(4096)
            self.request.sendall(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n")


def _answer(connection: socket.socket, answer: bytes) -> None:
    with connection, contextlib.suppress(OSError):
        connection.send(answer)


def serve(ports: Iterable[int], answer: bytes = ANSWER, work_seconds: float = WORK_SECONDS) -> None:
    Backend(ports, answer, work_seconds).run()


def serve_limited(ports: Iterable[int]) -> None:
    LimitedBackend(ports).run()


def pass_checks() -> None:
    """Answer every HTTP check with 200. This is a process of its own, as Patroni is beside PostgreSQL."""
    socketserver.ThreadingTCPServer(("", CHECK_PORT), _CheckHandler).serve_forever()
