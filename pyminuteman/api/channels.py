"""The connections of the blocking client. A signal handler may raise, or use the client, between any two steps here.

1. A call takes the idle channel for itself, and puts it back only after a whole answer. So no call sees the rest of another.
2. Any thread may shut a socket down, which wakes its reader. Its descriptor is closed only while no other thread uses it.
3. Locks are Python's own, and reentrant. Only :func:`~pyminuteman._util.locks.holding` takes them.
"""

import http.client
import io
import json
import socket
import threading
import time
from collections.abc import Generator, Iterator, Mapping
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, BinaryIO, Final, NoReturn, Self, cast
from weakref import WeakSet

from pyminuteman._system.client_identity import SUDO_HEADER, sudo_user
from pyminuteman._util.home_process import AfterFork
from pyminuteman._util.locks import holding
from pyminuteman.api.client_errors import (
    DaemonError,
    DaemonUnreachable,
    is_busy,
    no_connection,
    no_turn,
    pause_seconds,
    refusal,
    request_failed,
)

_MAX_BODY_BYTES: Final = 256 << 20
_MAX_LINE_BYTES: Final = 1 << 20
_EVENT_SILENCE_SECONDS: Final = 60.0
"""The daemon sends a keepalive every 15 s."""
_MAX_REFUSAL_BYTES: Final = 65536


def now() -> float:
    """Seconds of the clock that deadlines use."""
    return time.monotonic()  # noqa: TID251 - this is the driver


class _Receiver(io.RawIOBase):
    """Reads a socket. Unlike the result of ``makefile``, it does not keep the descriptor open, and so needs no closing."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self._socket.recv_into(buffer)


class _LentReader:
    """A connection's reader, as one response sees it.

    http.client gives each response a buffer of its own. That would lose a refusal which arrives right behind a response, when
    the daemon evicts the connection, and the next request could not tell that it may be repeated.
    """

    def __init__(self, reader: BinaryIO) -> None:
        self._reader = reader

    def makefile(self, _mode: str) -> Self:
        return self

    def close(self) -> None:
        """Leave the reader open for the next response."""

    flush = close

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reader, name)


class _Response(http.client.HTTPResponse):
    fp = None  # type: ignore[assignment]
    """The finalizer reads this, even if ``__init__`` was interrupted."""


class _UnixConnection(http.client.HTTPConnection):
    """Speaks HTTP on a socket that its channel owns."""

    def __init__(self, sock: socket.socket) -> None:
        super().__init__("minuteman")
        self.sock = sock
        self._reader = io.BufferedReader(_Receiver(sock))

    def close(self) -> None:
        """Leave the socket open. http.client calls this before the last response has been read."""

    def response_class(self, _sock: socket.socket, method: str) -> http.client.HTTPResponse:  # type: ignore[override]
        return _Response(cast("socket.socket", _LentReader(self._reader)), method=method)


class Channel:
    """A connection that is opened on demand and carries one request at a time, until it is closed for good.

    Attributes:
        in_use: Hold it while you send or read.
    """

    def __init__(self, path: Path, timeout_seconds: float) -> None:
        self._path, self._timeout_seconds = path, timeout_seconds
        self._connection: _UnixConnection | None = None
        self._closed_because = ""
        self.in_use = threading.RLock()
        self._closing = threading.RLock()
        """Keeps a shutdown from reaching a descriptor that has just been closed, and may be another file's by now."""

    @property
    def is_closed(self) -> bool:
        return bool(self._closed_because)

    def close(self) -> None:
        """End the connection without waiting. A thread that uses it wakes up, and closes the descriptor."""
        self._closed_because = self._closed_because or "the client was closed"
        self._disconnect()

    def reset_after_fork(self) -> None:
        """Leave the connection to the parent. The locks may be held by a thread that the child does not have."""
        self._closed_because = "it was begun before a fork, and stays with the parent process"
        self.in_use, self._closing = threading.RLock(), threading.RLock()
        self._close_descriptor()  # without a shutdown, which would end the parent's connection too

    def fetch(self, method: str, path: str, body: Mapping[str, Any] | None, deadline: float) -> bytes:
        """Send a request, and read its whole answer."""
        response = self._send(method, path, body, deadline)
        if response.length is None or response.length > _MAX_BODY_BYTES:
            raise DaemonUnreachable(f"the server at {self._path} is not minuteman: Content-Length is missing or too large")
        try:
            content = response.read()
        except (OSError, http.client.HTTPException) as error:
            raise self._broken_off(error, method) from None
        if response.will_close:
            self._disconnect()
        return content

    def lines(self, path: str) -> Iterator[bytes]:
        """The lines of an event stream, until the connection ends."""
        response = self._send("GET", path, None, now() + self._timeout_seconds)
        try:
            self._connected().sock.settimeout(_EVENT_SILENCE_SECONDS)
            while line := response.readline(_MAX_LINE_BYTES):
                yield line
                self._must_be_open()  # or it would go on with the lines in its buffer
            self._must_be_open()
        except (OSError, http.client.HTTPException) as error:
            raise self._broken_off(error, "GET") from None

    def _send(self, method: str, path: str, body: Mapping[str, Any] | None, deadline: float) -> http.client.HTTPResponse:
        """Send a request, and repeat it until the deadline while the daemon is busy."""
        refusals = count(1)
        while True:
            try:
                return self._send_once(method, path, body)
            except DaemonError as error:
                if not is_busy(error):
                    raise
                self._disconnect()  # a waiting client should not hold one of the daemon's connections
                pause = pause_seconds(next(refusals), Random())  # noqa: S311 - for jitter
                if now() + pause >= deadline:
                    raise
            time.sleep(pause)

    def _send_once(self, method: str, path: str, body: Mapping[str, Any] | None) -> http.client.HTTPResponse:
        content = None if body is None else json.dumps(body).encode()
        headers = {} if content is None else {"content-type": "application/json"}
        if content is not None and (user := sudo_user()):
            headers[SUDO_HEADER] = user
        if self._is_stale():
            self._disconnect()
        reused = self._connection is not None
        try:
            response = self._exchange(method, path, content, headers)
        except (OSError, http.client.HTTPException) as error:
            if not reused or method != "GET":
                raise self._broken_off(error, method) from None
            # The daemon may have closed the idle connection. Retry reads only, so that no change is made twice.
            self._disconnect()
            return self._send_once(method, path, body)
        if response.status >= http.client.BAD_REQUEST:
            raise self._refusal(response)
        return response

    def _is_stale(self) -> bool:
        """Whether the daemon has closed the connection while it was idle, as it does after 30 s and when it restarts."""
        connection = self._connection
        if connection is None:
            return False
        try:  # not select.poll, which eventlet removes
            connection.sock.settimeout(0)
            connection.sock.recv(1, socket.MSG_PEEK)
        except BlockingIOError:
            with suppress(OSError):  # a signal handler may have closed it, which the next step reports
                connection.sock.settimeout(self._timeout_seconds)
            return False
        except OSError:
            pass
        return True

    def _exchange(self, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> http.client.HTTPResponse:
        connection = self._connected()
        # The daemon may have answered and closed before it read the request (RFC 9112, section 9.5).
        with suppress(BrokenPipeError, ConnectionResetError):
            connection.request(method, path, body=body, headers=headers)
        return connection.getresponse()

    def _connected(self) -> _UnixConnection:
        connection = self._connection
        if connection is None:
            try:
                self._connection = connection = _UnixConnection(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
                connection.sock.settimeout(self._timeout_seconds)
                connection.sock.connect(str(self._path))
            except OSError as error:
                self._must_be_open()
                raise no_connection(error, self._path) from None
        self._must_be_open()  # only now, because an earlier close() had nothing to shut down
        return connection

    def _must_be_open(self) -> None:
        if self.is_closed:
            raise ConnectionAbortedError

    def _disconnect(self) -> None:
        holding(self._closing, self._shut_down)

    def _shut_down(self) -> None:
        connection = self._connection
        if connection is None:
            return
        with suppress(OSError):
            connection.sock.shutdown(socket.SHUT_RDWR)
        holding(self.in_use, self._close_descriptor, 0, otherwise=lambda: None)

    def _close_descriptor(self) -> None:
        connection = self._connection
        if connection is not None:
            connection.sock.close()
            self._connection = None

    def _refusal(self, response: http.client.HTTPResponse) -> DaemonError:
        body = b""
        with suppress(OSError, http.client.HTTPException):
            body = response.read(_MAX_REFUSAL_BYTES)
        return refusal(response.status, body, self._path)

    def _broken_off(self, error: Exception, method: str) -> DaemonError:
        why = "no answer in time" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
        return request_failed(self._closed_because or why, self._path, is_change=method != "GET")


class Channels:
    """All connections of one client. A deep copy or a pickle starts without any."""

    def __init__(self, path: Path, timeout_seconds: float) -> None:
        self._path, self._timeout_seconds = path, timeout_seconds
        self._turn = threading.RLock()
        self._open: set[Channel] = set()
        self._idle: Channel | None = None
        _everyone.add(self)

    def __reduce__(self) -> tuple[type[Self], tuple[Path, float]]:
        return type(self), (self._path, self._timeout_seconds)

    def close(self) -> None:
        """End the calls and the streams that are under way. A later call connects again."""
        _forks.catch_up()
        for channel in self._open.copy():
            self._discard(channel)

    def reset_after_fork(self) -> None:
        self._turn = threading.RLock()
        for channel in self._open:
            channel.reset_after_fork()
        self._open.clear()

    def fetch(self, method: str, path: str, body: Mapping[str, Any] | None) -> bytes:
        """Wait for the calls of other threads, then send a request and read its answer."""
        _forks.catch_up()
        deadline = now() + self._timeout_seconds
        return holding(self._turn, lambda: self._fetch(method, path, body, deadline), self._timeout_seconds, self._give_up)

    def _give_up(self) -> NoReturn:
        raise no_turn(self._timeout_seconds)

    def lines(self, path: str) -> Generator[bytes]:
        """The lines of an event stream. Its channel counts as one of these while it lasts."""
        _forks.catch_up()
        channel = Channel(self._path, self._timeout_seconds)
        lines = channel.lines(path)
        try:
            self._open.add(channel)
            while line := holding(channel.in_use, lambda: next(lines, b"")):
                yield line
        finally:
            self._discard(channel)

    def _fetch(self, method: str, path: str, body: Mapping[str, Any] | None, deadline: float) -> bytes:
        channel, self._idle = self._idle, None  # so a signal handler's call during this one gets its own
        if channel is None or channel.is_closed:
            channel = Channel(self._path, self._timeout_seconds)
        try:
            self._open.add(channel)
            content = holding(channel.in_use, lambda: channel.fetch(method, path, body, deadline))
        except BaseException:
            self._discard(channel)
            raise
        if channel.is_closed or self._idle is not None:
            self._discard(channel)
        else:
            self._idle = channel
        return content

    def _discard(self, channel: Channel) -> None:
        channel.close()
        self._open.discard(channel)


def _reset_everyone() -> None:
    for channels in _everyone:
        channels.reset_after_fork()


_everyone: Final[WeakSet[Channels]] = WeakSet()
_forks: Final = AfterFork(_reset_everyone)
