"""A blocking client for the daemon's unix socket. It uses only the standard library, so that commands start quickly.

From trio, call it in a thread. An event stream has its own file descriptor and ends when the client is closed.
"""

from __future__ import annotations

import http.client
import json
import os
import select
import socket
import threading
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, BinaryIO, Final, Self, TypeVar, cast
from urllib.parse import quote, urlencode
from weakref import WeakSet

from pyminuteman.api.client_errors import (
    DaemonError,
    DaemonUnreachable,
    is_busy,
    no_connection,
    no_turn,
    pause_seconds,
    refusal,
    request_failed,
    version_mismatch,
)
from pyminuteman.api.own_source import OwnSource

if TYPE_CHECKING:
    from pyminuteman.api import schema
    from pyminuteman.api.verbs import Call, Steps
    from pyminuteman.vips.model import VIP, Backend

T = TypeVar("T")
DEFAULT_SOCKET: Final = Path("/run/minuteman/api.sock")
_MAX_BODY_BYTES: Final = 256 << 20
_MAX_LINE_BYTES: Final = 1 << 20
_EVENT_SILENCE_SECONDS: Final = 60.0
"""The daemon sends a keepalive every 15 s."""
_MAX_REFUSAL_BYTES: Final = 65536
_WAIT_SECONDS: Final = 60.0


class _LentReader:
    """A connection's reader, as one response sees it.

    http.client gives each response a buffer of its own. That would lose a refusal which arrives right behind a response, when
    the daemon evicts the connection, and the next request could not tell that it may be repeated.
    """

    def __init__(self, reader: BinaryIO | None) -> None:
        self._reader = reader

    def makefile(self, _mode: str) -> Self:
        return self

    def close(self) -> None:
        """Leave the reader open for the next response."""

    flush = close

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reader, name)


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: Path, timeout_seconds: float) -> None:
        super().__init__("minuteman", timeout=timeout_seconds)
        self._path = path
        self._reader: BinaryIO | None = None
        self._socket: socket.socket | None = None
        """http.client may forget ``sock`` while a response is still being read."""

    def connect(self) -> None:
        self.close_reader()
        self.sock = self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self._path))
        self._reader = self.sock.makefile("rb")

    def disown(self) -> None:
        """Close this process's descriptor without a shutdown, which would end the connection for other processes too."""
        if self._socket is not None:
            with suppress(OSError):  # it may be closed already
                os.close(self._socket.detach())

    def is_stale(self) -> bool:
        """Whether the daemon has closed it while it was idle, as it does after 30 s and when it restarts."""
        if self.sock is None:
            return False
        poll = select.poll()
        poll.register(self.sock, select.POLLIN)
        return bool(poll.poll(0))

    def close_reader(self) -> None:
        """It holds the descriptor too, and outlasts ``close`` so that the last response can be read."""
        if self._reader is not None:
            self._reader.close()

    def response_class(self, _sock: socket.socket, method: str) -> http.client.HTTPResponse:  # type: ignore[override]
        return http.client.HTTPResponse(cast("socket.socket", _LentReader(self._reader)), method=method)


class _Channel:
    """A connection that is opened on demand and carries one request at a time."""

    def __init__(self, path: Path, timeout_seconds: float) -> None:
        self._path, self._timeout_seconds = path, timeout_seconds
        self._connection = _UnixConnection(path, timeout_seconds)
        self._response: http.client.HTTPResponse | None = None
        self._in_use = threading.RLock()
        """Held while reading: http.client's objects must not be closed under a thread that uses them."""

    def close(self) -> None:
        if (sock := self._connection.sock) is not None:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)  # wakes a thread that reads
        with self._in_use:
            if self._response is not None:
                self._response.close()
                self._response = None
            self._connection.close()
            self._connection.close_reader()

    def reset_after_fork(self) -> None:
        """Leave the connection to the parent. The lock may be held by a thread that the child does not have."""
        self._connection.disown()
        self._connection = _UnixConnection(self._path, self._timeout_seconds)
        self._response = None
        self._in_use = threading.RLock()

    def send(self, method: str, path: str, body: Mapping[str, Any] | None, deadline: float) -> http.client.HTTPResponse:
        """Send a request, and repeat it until the deadline while the daemon is busy."""
        refusals = count(1)
        while True:
            try:
                with self._in_use:
                    return self._send_once(method, path, body)
            except DaemonError as error:
                if not is_busy(error):
                    raise
                self.close()  # a waiting client should not hold one of the daemon's connections
                pause = pause_seconds(next(refusals), Random())  # noqa: S311 - for jitter
                if _now() + pause >= deadline:
                    raise
            time.sleep(pause)

    def read_body(self, response: http.client.HTTPResponse, method: str) -> bytes:
        if response.length is None or response.length > _MAX_BODY_BYTES:
            self.close()
            raise DaemonUnreachable(f"the server at {self._path} is not minuteman: Content-Length is missing or too large")
        try:
            with self._in_use:
                return response.read()
        except (OSError, http.client.HTTPException) as error:
            raise self._broken_off(error, method) from None

    def read_lines(self, response: http.client.HTTPResponse) -> Iterator[bytes]:
        """The lines of an event stream, until the connection ends."""
        with self._in_use:
            if self._connection.sock is not None:
                self._connection.sock.settimeout(_EVENT_SILENCE_SECONDS)
        while True:
            try:
                with self._in_use:
                    line = response.readline(_MAX_LINE_BYTES)
            except (OSError, http.client.HTTPException) as error:
                raise self._broken_off(error, "GET") from None
            if not line:
                return
            yield line

    def _send_once(self, method: str, path: str, body: Mapping[str, Any] | None) -> http.client.HTTPResponse:
        content = None if body is None else json.dumps(body).encode()
        headers = {} if content is None else {"content-type": "application/json"}
        if self._connection.is_stale():
            self.close()
        reused = self._connection.sock is not None
        try:
            response = self._exchange(method, path, content, headers)
        except (OSError, http.client.HTTPException) as error:
            if not reused or method != "GET":
                raise self._broken_off(error, method) from None
            # The daemon may have closed the idle connection. Retry reads only, so that no change is made twice.
            self.close()
            return self._send_once(method, path, body)
        if response.status >= http.client.BAD_REQUEST:
            raise self._refusal(response)
        return response

    def _exchange(self, method: str, path: str, body: bytes | None, headers: dict[str, str]) -> http.client.HTTPResponse:
        if self._connection.sock is None:
            try:
                self._connection.connect()
            except OSError as error:
                self._connection.close()
                raise no_connection(error, self._path) from None
        # The daemon may have answered and closed before it read the request (RFC 9112, section 9.5).
        with suppress(BrokenPipeError, ConnectionResetError):
            self._connection.request(method, path, body=body, headers=headers)
        self._response = self._connection.getresponse()
        return self._response

    def _refusal(self, response: http.client.HTTPResponse) -> DaemonError:
        body = b""
        with suppress(OSError, http.client.HTTPException):
            body = response.read(_MAX_REFUSAL_BYTES)
        return refusal(response.status, body, self._path)

    def _broken_off(self, error: Exception, method: str) -> DaemonError:
        """Close the connection, and return the error to raise."""
        self.close()
        why = "no answer in time" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
        return request_failed(why, self._path, is_change=method != "GET")


def _now() -> float:
    return time.monotonic()  # noqa: TID251 - this is the driver


class DaemonClient:
    """A client of one daemon. A context manager.

    Threads may share it: it sends one request at a time, and the other calls wait their turn. Open event streams do not count.
    While the daemon is busy with other clients, a call is repeated. A call that gets no turn in time raises ``DaemonRefused``
    with the code ``busy``. In a forked child it opens its own connection, and open event streams stay with the parent.

    Args:
        path: The daemon's socket.
        timeout_seconds: Time limit for getting a turn, for connecting and for each read.
        source: The push source whose VIPs :meth:`set_vips` replaces. Give each program its own. Without it, the client takes
            the daemon's only push source and keeps it, and warns when it removes VIPs that it has not set.
    """

    def __init__(self, path: Path | str = DEFAULT_SOCKET, *, timeout_seconds: float = 15.0, source: str = "") -> None:
        self._path, self._timeout_seconds, self._source = Path(path), timeout_seconds, OwnSource(source)
        self._channel = _Channel(self._path, timeout_seconds)
        self._turn = threading.Lock()
        self._streams: set[_Channel] = set()
        _clients.add(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection and any event stream."""
        for channel in (self._channel, *self._streams.copy()):
            channel.close()

    # The node's verbs. They import their types when they are called, so that commands start quickly.

    def vips(self) -> list[schema.VIP]:
        """All VIPs with their backends, including why a backend is out."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        return self._run(verbs.vips())

    def set_vips(self, vips: Iterable[VIP], *, timeout_seconds: float = _WAIT_SECONDS) -> schema.HeldBack | None:
        """Replace the VIPs of this client's push source, and wait until they work on the daemon's host.

        The result and the errors are those of :meth:`pyminuteman.node.Node.set_vips`. It also raises ``NoSuchThing`` if the
        push source is missing or is not clear, and ``DaemonRefused`` for a check that names a program or a file.
        """
        from pyminuteman.api import verbs, waiting  # noqa: PLC0415

        waiting.check_timeout(timeout_seconds)
        removed = self._run(verbs.push(vips, self._source))
        self._source.warn_of_foreign(removed)
        return self._run(verbs.wait_balanced(self._source.name, timeout_seconds, _now))

    def wait_ready(self, backend: str | Backend, *, vip: str | VIP | None = None, timeout_seconds: float = _WAIT_SECONDS) -> None:
        """Wait until a backend is ready, as :meth:`pyminuteman.node.Node.wait_ready` does, or raise ``NotReady``.

        A wait outlasts a restart of the daemon. If the daemon is still away at the end, it raises ``DaemonUnreachable``.
        """
        from pyminuteman.api import verbs  # noqa: PLC0415

        self._run(verbs.wait_ready(backend, vip, timeout_seconds, _now))

    def wait_drained(
        self, *, node: str = "", backend: str | Backend = "", vip: str | VIP | None = None, timeout_seconds: float = _WAIT_SECONDS
    ) -> None:
        """Wait until a drain has finished, as :meth:`pyminuteman.node.Node.wait_drained` does, or raise ``NotDrained``."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        self._run(verbs.wait_drained(verbs.target(node, backend, vip), timeout_seconds, _now))

    def drain(self, *, node: str = "", backend: str | Backend = "", vip: str | VIP | None = None, reason: str = "") -> None:
        """Take a node, or a backend, out of service on all hosts, as :meth:`pyminuteman.node.Node.drain` does."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        self._run(verbs.mark("/v1/drain", verbs.target(node, backend, vip), reason))

    def undrain(self, *, node: str = "", backend: str | Backend = "", vip: str | VIP | None = None, reason: str = "") -> None:
        """Undo a drain. Name the target as in :meth:`drain`."""
        from pyminuteman.api import verbs  # noqa: PLC0415

        self._run(verbs.mark("/v1/undrain", verbs.target(node, backend, vip), reason))

    # Any route, as plain data

    def get(self, path: str, query: Mapping[str, str] | None = None) -> Any:
        """Fetch a JSON route: ``get("/v1/status")``.

        Raises:
            DaemonUnreachable: The daemon does not answer.
            DaemonForbidden: This user has no access.
            DaemonRefused: The daemon rejected the request.
        """
        return self._json("GET", path + ("?" + urlencode(query) if query else ""))

    def text(self, path: str) -> str:
        """Fetch a text route such as ``/metrics``. Raises like :meth:`get`."""
        return self._body("GET", path).decode(errors="replace")

    def post(self, path: str, body: Mapping[str, Any] | None = None) -> Any:
        """Request a change: ``post("/v1/drain", {"node": "web1", "reason": "disk"})``.

        Raises:
            DaemonUnreachable: The daemon does not answer. The message notes if the change may have been made.
            DaemonForbidden: This user has no write access.
            DaemonRefused: The daemon rejected the request. Nothing was changed.
        """
        return self._json("POST", path, {} if body is None else body)

    def push(self, source: str, document: Mapping[str, Any]) -> Any:
        """Replace all VIPs of a pushed source. Raises like :meth:`post`."""
        return self._json("PUT", f"/v1/sources/{quote(source, safe='')}", document)

    def events(self, since: int | None = None, *, life: str = "") -> Iterator[dict[str, Any]]:
        """Yield the events of ``/v1/events`` until the daemon shuts down.

        The first event, of ``kind`` ``hello``, gives the daemon run (``life``) and the ``id`` after which the stream starts.
        A ``missed`` event stands in for events that are no longer retained.

        Args:
            since: Start after this event id; None starts now.
            life: The daemon run that ``since`` belongs to. After a restart, all retained events are sent.

        Raises:
            DaemonUnreachable: The stream broke, or was silent for a minute.
            DaemonForbidden: This user has no access.
            DaemonRefused: There are too many streams already.
        """
        query = {} if since is None else {"since": str(since), **({"life": life} if life else {})}
        target = "/v1/events" + ("?" + urlencode(query) if query else "")
        channel, kind = _Channel(self._path, self._timeout_seconds), ""
        self._streams.add(channel)
        try:
            for line in channel.read_lines(channel.send("GET", target, None, _now() + self._timeout_seconds)):
                name, _, value = line.decode(errors="replace").rstrip("\r\n").partition(": ")
                if name == "event":
                    kind = value
                elif name == "data" and kind == "bye":
                    return
                elif name == "data":
                    yield {"kind": kind, **self._parse(value.encode())}
        finally:
            self._streams.discard(channel)
            channel.close()
        raise DaemonUnreachable("the daemon closed the event stream unexpectedly; see its log")

    def _reset_after_fork(self) -> None:
        self._turn = threading.Lock()
        for channel in (self._channel, *self._streams):
            channel.reset_after_fork()

    def _run(self, steps: Steps[T]) -> T:
        from pyminuteman.api import verbs  # noqa: PLC0415

        try:
            step = next(steps)
            while True:
                if isinstance(step, verbs.Pause):
                    time.sleep(step.seconds)
                    step = next(steps)
                    continue
                try:
                    answer = self._typed(step)
                except DaemonError as error:
                    step = steps.throw(error)
                else:
                    step = steps.send(answer)
        except StopIteration as end:
            result: T = end.value
            return result

    def _typed(self, call: Call) -> object:
        from pyminuteman.api.structs import from_plain  # noqa: PLC0415

        plain = self._json(call.method, call.route, call.body)
        try:
            answer = from_plain(call.answer, dict(plain))
        except (TypeError, ValueError) as error:
            raise version_mismatch(self._path, str(error)) from None
        if answer.version != 1:
            raise version_mismatch(self._path, f"version {answer.version} of the API")
        return answer

    def _json(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Any:
        return self._parse(self._body(method, path, body))

    def _body(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> bytes:
        deadline = _now() + self._timeout_seconds
        if not self._turn.acquire(timeout=self._timeout_seconds):
            raise no_turn(self._timeout_seconds)
        try:
            return self._channel.read_body(self._channel.send(method, path, body, deadline), method)
        finally:
            self._turn.release()

    def _parse(self, body: bytes) -> Any:
        try:
            return json.loads(body)
        except (ValueError, RecursionError):
            raise DaemonUnreachable(f"the server at {self._path} is not minuteman: its response is not JSON") from None


def _reset_clients() -> None:
    for client in _clients:
        client._reset_after_fork()  # noqa: SLF001 - of this module


_clients: Final[WeakSet[DaemonClient]] = WeakSet()
os.register_at_fork(after_in_child=_reset_clients)
