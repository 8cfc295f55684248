"""Assembles the API from its routes, guard and sockets."""

import os
import ssl
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace

import trio
from starlette.exceptions import HTTPException
from starlette.middleware.exceptions import ExceptionMiddleware
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route, Router

from pyminuteman._system.http_server import ASGIApplication, HttpServer, ServerLimits
from pyminuteman._util.nurseries import open_background
from pyminuteman.addresses import Endpoint
from pyminuteman.api.options import ApiOptions, load_tokens, tls_context
from pyminuteman.controller.node_api import NodeAPI
from pyminuteman.server.answers import ApiError, error_body, error_response
from pyminuteman.server.auth import Guard, GuardLimits
from pyminuteman.server.event_stream import EventStreams
from pyminuteman.server.page import WebPage
from pyminuteman.server.page_routes import page_routes
from pyminuteman.server.routes import Routes
from pyminuteman.server.sockets import group_id, listening_tcp, listening_unix


class Api:
    """A running API server. ``tls`` is the context for new TCP connections; None without TLS."""

    def __init__(
        self,
        server: HttpServer,
        guard: Guard,
        streams: EventStreams,
        *,
        options: ApiOptions,
        tls: ssl.SSLContext | None,
        own_routes: Routes,
        routes: tuple[Route, ...],
        tcp: Endpoint | None,
    ) -> None:
        self._options, self._own_routes = options, own_routes
        self._server, self._guard, self._streams = server, guard, streams
        self.routes, self.tcp, self.tls = routes, tcp, tls

    def metrics(self) -> Mapping[str, float]:
        """The API's own metrics by name; counters end in ``_total``."""
        counters = self._server.counters
        return {
            "connections_open": self._server.open_connections,
            "streams_open": self._streams.open,
            **{f"{name}_total": counters[name] for name in sorted(counters)},
            **{f"answers_{status}_total": count for status, count in sorted(self._guard.answers.items())},
            "streams_refused_total": self._streams.refused,
            "events_missed_total": self._streams.missed,
            "refused_requests_total": self._guard.refused.total(),
        }

    def renewal(self, options: ApiOptions) -> Callable[[], None]:
        """Reread tokens and certificates. Blocks; may be called in a thread.

        Args:
            options: Supplies new host names and metric labels. The sockets do not change.

        Returns:
            A function that applies the result and neither blocks nor fails. Open connections keep their certificates; removed
            tokens stop working at once.

        Raises:
            ConfigurationError: A file is invalid.
        """
        updated = replace(self._options, hosts=options.hosts, metrics_labels=options.metrics_labels)
        tokens = None if updated.token_file is None else load_tokens(updated.token_file)
        tls = tls_context(updated)

        def apply() -> None:
            self._options, self.tls = updated, tls
            self._guard.tokens, self._guard.hosts = tokens, _host_names(updated)
            self._own_routes.labels = updated.metrics_labels

        return apply

    def close(self) -> None:
        """End the event streams, finish running requests and accept no more."""
        self._server.closing.set()


@asynccontextmanager
async def open_api(
    node: NodeAPI,
    options: ApiOptions,
    *,
    page: WebPage | None = None,
    server_limits: ServerLimits | None = None,
    guard_limits: GuardLimits | None = None,
) -> AsyncIterator[Api]:
    """Serve a node's API for the duration of the block, with ``page``, if given, at ``/``.

    Raises:
        ConfigurationError: A socket cannot be created, or a token or certificate file is invalid. Nothing is left open.
    """
    with ExitStack() as stack:
        tokens = None if options.token_file is None else load_tokens(options.token_file)
        tls = tls_context(options)
        server = HttpServer(_unready, lambda _status, *words: error_body(*words), server_limits)
        listeners: list[tuple[trio.SocketListener, Callable[[], ssl.SSLContext | None]]] = []
        group, tcp = None, None
        if options.socket is not None:
            listener = stack.enter_context(listening_unix(options.socket, options.group))
            group = group_id(options.group)
            listeners.append((trio.SocketListener(trio.socket.from_stdlib_socket(listener)), lambda: None))
        if options.tcp is not None:
            listener = stack.enter_context(listening_tcp(options.tcp))
            tcp = Endpoint(*listener.getsockname()[:2])
            listeners.append((trio.SocketListener(trio.socket.from_stdlib_socket(listener)), lambda: api.tls))
        streams = EventStreams(node.events, server.closing, options.streams)
        own_routes = Routes(node, streams, options.metrics_labels, lambda: api.metrics())  # noqa: PLW0108 - made below
        routes = own_routes.routes()
        if page is not None:
            routes += page_routes(node, page)
        application = _application(routes)
        guard = Guard(
            application, group=group, owner=os.geteuid(), tokens=tokens, hosts=_host_names(options), limits=guard_limits
        )
        server.app = guard
        api = Api(server, guard, streams, options=options, tls=tls, own_routes=own_routes, routes=tuple(routes), tcp=tcp)
        ended = trio.Event()

        async def serve(*, task_status: trio.TaskStatus[None]) -> None:
            await server.serve(listeners, task_status=task_status)
            ended.set()

        async with open_background() as nursery:
            await nursery.start(serve)
            try:
                yield api
            finally:
                api.close()
                await ended.wait()


def _host_names(options: ApiOptions) -> frozenset[str]:
    return frozenset(map(str.lower, options.hosts))


async def _unready(*_message: object) -> None:
    raise RuntimeError("nothing is served yet")


def _application(routes: Iterable[Route]) -> ASGIApplication:
    async def not_routed(request: Request, error: Exception) -> Response:
        assert isinstance(error, HTTPException)
        path = request.url.path[:200]
        headers = dict(error.headers or {})
        if "Allow" in headers:  # starlette builds it from a set
            headers["Allow"] = ", ".join(sorted(headers["Allow"].split(", ")))
        texts = {
            404: ("not_found", f"there is nothing at {path}", "see /v1/openapi.json"),
            405: ("wrong_method", f"{request.method[:20]} is not allowed for {path}", f"use {headers.get('Allow', '')}"),
        }
        code, text, hint = texts.get(error.status_code, ("bad_request", str(error.detail), ""))
        return error_response(ApiError(error.status_code, code, text, hint, headers))

    async def refused(_request: Request, error: Exception) -> Response:
        assert isinstance(error, ApiError)
        return error_response(error)

    # No ServerErrorMiddleware, whose response is not JSON: the guard handles internal errors.
    router = Router(routes=list(routes), redirect_slashes=False)
    return ExceptionMiddleware(router, handlers={HTTPException: not_routed, ApiError: refused})
