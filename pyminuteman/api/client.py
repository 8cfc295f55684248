"""A blocking client for the daemon's unix socket. It uses only the standard library, so that commands start quickly.

From trio, call it in a thread. An event stream has its own file descriptor and ends when the client is closed.
"""

from __future__ import annotations

import http.client
import json
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, Self
from urllib.parse import quote, urlencode

from pyminuteman.api.client_errors import DaemonError, DaemonUnreachable, no_connection, refusal, request_failed

DEFAULT_SOCKET: Final = Path("/run/minuteman/api.sock")
_MAX_BODY_BYTES: Final = 256 << 20
_MAX_LINE_BYTES: Final = 1 << 20
_EVENT_SILENCE_SECONDS: Final = 60.0
"""The daemon sends a keepalive every 15 s."""
_MAX_REFUSAL_BYTES: Final = 65536


class _UnixConnection(http.client.HTTPConnection):
    def __init__(self, path: Path, timeout_seconds: float) -> None:
        super().__init__("minuteman", timeout=timeout_seconds)
        self._path = path

    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        self.sock.settimeout(self.timeout)
        self.sock.connect(str(self._path))


class DaemonClient:
    """A client of one daemon. A context manager; one request at a time.

    Args:
        path: The daemon's socket.
        timeout_seconds: Time limit for connecting and for each read.
    """

    def __init__(self, path: Path = DEFAULT_SOCKET, *, timeout_seconds: float = 15.0) -> None:
        self._path = path
        self._connection = _UnixConnection(path, timeout_seconds)
        self._response: http.client.HTTPResponse | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection and any event stream."""
        if self._response is not None:  # it holds the descriptor too
            self._response.close()
            self._response = None
        self._connection.close()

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
        response = self._send("GET", "/v1/events" + ("?" + urlencode(query) if query else ""), None)
        if self._connection.sock is not None:
            self._connection.sock.settimeout(_EVENT_SILENCE_SECONDS)
        kind = ""
        while True:
            try:
                line = response.readline(_MAX_LINE_BYTES)
            except (OSError, http.client.HTTPException) as error:
                raise self._broken_off(error, "GET") from None
            if not line:
                raise DaemonUnreachable("the daemon closed the event stream unexpectedly; see its log")
            name, _, value = line.decode(errors="replace").rstrip("\r\n").partition(": ")
            if name == "event":
                kind = value
            elif name == "data" and kind == "bye":
                return
            elif name == "data":
                data = self._parse(value.encode())
                yield {"kind": kind, **data}

    def _json(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> Any:
        return self._parse(self._body(method, path, body))

    def _body(self, method: str, path: str, body: Mapping[str, Any] | None = None) -> bytes:
        response = self._send(method, path, body)
        if response.length is None or response.length > _MAX_BODY_BYTES:
            self._connection.close()
            raise DaemonUnreachable(f"the server at {self._path} is not minuteman: Content-Length is missing or too large")
        try:
            return response.read()
        except (OSError, http.client.HTTPException) as error:
            self.close()
            raise self._broken_off(error, method) from None

    def _send(self, method: str, path: str, body: Mapping[str, Any] | None) -> http.client.HTTPResponse:
        content = None if body is None else json.dumps(body).encode()
        headers = {} if content is None else {"content-type": "application/json"}
        reused = self._connection.sock is not None
        try:
            response = self._exchange(method, path, content, headers)
        except (OSError, http.client.HTTPException) as error:
            self.close()
            if not reused or method != "GET":
                raise self._broken_off(error, method) from None
            # The daemon may have closed the idle connection. Retry reads only, so that no change is made twice.
            try:
                response = self._exchange(method, path, content, headers)
            except (OSError, http.client.HTTPException) as again:
                self.close()
                raise self._broken_off(again, method) from None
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
        self._connection.request(method, path, body=body, headers=headers)
        self._response = self._connection.getresponse()
        return self._response

    def _parse(self, body: bytes) -> Any:
        try:
            return json.loads(body)
        except (ValueError, RecursionError):
            raise DaemonUnreachable(f"the server at {self._path} is not minuteman: its response is not JSON") from None

    def _refusal(self, response: http.client.HTTPResponse) -> DaemonError:
        body = b""
        with suppress(OSError, http.client.HTTPException):
            body = response.read(_MAX_REFUSAL_BYTES)
        return refusal(response.status, body, self._path)

    def _broken_off(self, error: Exception, method: str) -> DaemonError:
        why = "no answer in time" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
        return request_failed(why, self._path, is_change=method != "GET")
