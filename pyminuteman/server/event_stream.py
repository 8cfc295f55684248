"""Events as a stream (``text/event-stream``) and as a list.

A reader has a position in the bounded event log, not a queue of its own. The server disconnects and counts readers that stop
reading; a reader that falls behind the log gets a ``missed`` event.

A position is a daemon run (``life``) and an event id. A position from another run replays all retained events.
"""

import re
from collections.abc import Awaitable, Callable
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import Response

from pyminuteman._system.http_server import PeerGone, Receive, Send
from pyminuteman._util.strings import parse_digits
from pyminuteman.controller.event_log import EventLog, EventRing
from pyminuteman.server.answers import ApiError, dump, json_response
from pyminuteman.server.requests import read_flag
from pyminuteman.views.node import event_view, events_view, missed_view

_KEEPALIVE_SECONDS: Final = 15.0
"""Interval of the comment lines that keep proxies and clients from timing out."""
_RETRY_MILLISECONDS: Final = 2000
_LIFE: Final = re.compile("[0-9a-f]{16}")
_NUMBER_MAX: Final = 2**63 - 1


class EventStreams:
    """The open event streams. When ``closing`` is set, they all send ``bye`` and end.

    Attributes:
        refused: Streams refused because of ``max_streams``.
        missed: Events that readers were too slow for.
    """

    def __init__(self, events: EventLog, closing: trio.Event, max_streams: int) -> None:
        self._events, self._closing, self._max_streams = events, closing, max_streams
        self.open = self.refused = self.missed = 0

    async def answer(self, request: Request) -> Response:
        """Handle ``GET /v1/events``."""
        form = request.query_params.get("format", "stream")
        if form not in {"stream", "json"}:
            raise ApiError(
                400, "bad_parameter", f"invalid format {form[:40]!r}", "set format=json, or leave it out for a stream"
            )
        events = self._events.brief if read_flag(request, "brief") else self._events
        since = _number(request.query_params.get("since"), "since")
        life = _life(request.query_params.get("life"))
        if life not in {"", events.life}:
            since = 0
        if form == "json":
            batch = events.since(since or 0)
            view = events_view(batch, life=events.life, oldest=events.oldest, newest=events.newest)
            return json_response(request, view)
        if request.method == "HEAD":
            return Response(media_type="text/event-stream")
        last = _parse_last_event_id(request.headers.get("last-event-id"), events.life)
        if self.open >= self._max_streams:
            self.refused += 1
            text = f"{self.open} event streams are already open"
            raise ApiError(503, "too_many_streams", text, "close one, or poll with format=json", {"retry-after": "5"})
        position = since if last is None else last
        if position is None:
            position = events.newest
        elif position > events.newest:  # an id from an earlier run of the daemon
            position = 0
        return _Stream(self, events, position)

    async def run(self, events: EventRing, position: int, send: Callable[[bytes], Awaitable[None]]) -> None:
        """Send one reader all events after ``position``, until shutdown."""
        hello = {"life": events.life, "id": position, "oldest": events.oldest, "newest": events.newest}
        await send(f"retry: {_RETRY_MILLISECONDS}\n\n".encode() + _frame(events.life, "hello", dump(hello), position))
        while not self._closing.is_set():
            oldest = events.oldest
            if position and oldest > position + 1:
                self.missed += oldest - position - 1
                missed = missed_view(position + 1, oldest - 1, events.since(oldest - 1)[0].time)
                await send(_frame(events.life, "missed", dump(missed), oldest - 1))
                position = oldest - 1
            batch = events.since(position)
            for event in batch:
                await send(_frame(events.life, event.kind, dump(event_view(event)), event.id))
                position = event.id
            if not batch:
                await self._wait_or_keep_alive(events, position, send)
        await send(b"event: bye\ndata: {}\n\n")

    async def _wait_or_keep_alive(self, events: EventRing, position: int, send: Callable[[bytes], Awaitable[None]]) -> None:
        woken = False

        async def until(wait: Callable[[], Awaitable[None]]) -> None:
            nonlocal woken
            await wait()
            woken = True
            nursery.cancel_scope.cancel()

        with trio.move_on_after(_KEEPALIVE_SECONDS):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(until, lambda: events.wait_beyond(position))
                nursery.start_soon(until, self._closing.wait)
        if not woken:
            await send(b": still here\n\n")


class _Stream(Response):
    """A streaming response that lasts until the client disconnects or the server closes."""

    media_type = "text/event-stream"

    def __init__(self, streams: EventStreams, events: EventRing, position: int) -> None:
        super().__init__(headers={"cache-control": "no-store", "x-accel-buffering": "no"})
        del self.headers["content-length"]
        self._streams, self._events, self._position = streams, events, position

    async def __call__(self, _scope: object, receive: Receive, send: Send) -> None:
        async def piece(body: bytes) -> None:
            await send({"type": "http.response.body", "body": body, "more_body": True})

        async def listen() -> None:
            while (await receive())["type"] != "http.disconnect":
                pass
            nursery.cancel_scope.cancel()

        self._streams.open += 1
        failure: PeerGone | None = None
        try:
            await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listen)
                try:
                    await self._streams.run(self._events, self._position, piece)
                    await send({"type": "http.response.body", "body": b"", "more_body": False})
                except PeerGone as error:  # re-raised below, outside an exception group
                    failure = error
                nursery.cancel_scope.cancel()
        finally:
            self._streams.open -= 1
        if failure is not None:
            raise failure


def _frame(life: str, kind: str, data: bytes, number: int) -> bytes:
    """Format a server-sent event. The JSON is one line, so one ``data`` field is enough."""
    return f"id: {life}-{number}\nevent: {kind}\n".encode() + b"data: " + data + b"\n"


def _parse_last_event_id(text: str | None, present_life: str) -> int | None:
    """Parse ``LIFE-ID`` or a bare ``ID``."""
    life, dash, number = (text or "").rpartition("-")
    event_id = _number(number, "Last-Event-ID")
    return 0 if dash and _life(life) != present_life else event_id


def _life(text: str | None) -> str:
    if text and not _LIFE.fullmatch(text):
        raise ApiError(
            400, "bad_parameter", f"invalid life {text[:40]!r}", "use the one from /v1/events: 16 hexadecimal digits"
        )
    return text or ""


def _number(text: str | None, name: str) -> int | None:
    if text is None or text == "":
        return None
    number = parse_digits(text, _NUMBER_MAX)
    if number is None:
        raise ApiError(400, "bad_parameter", f"{name} {text[:40]!r} is not the number of an event", "give a whole number")
    return number
