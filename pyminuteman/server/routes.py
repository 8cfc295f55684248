"""The routes of the API."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from functools import cached_property, partial
from typing import Any, Final

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from pyminuteman._system.client_identity import SUDO_HEADER, as_user_name, user_name
from pyminuteman._util.strings import abbreviate
from pyminuteman.api import schema
from pyminuteman.controller.node_api import NodeAPI, NoSuchThing, NotNow, Reloaded
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.errors import MinutemanError
from pyminuteman.server.answers import (
    JSON,
    ApiError,
    Body,
    chunked_response,
    dump,
    dump_chunks,
    json_response,
    response_with_tag,
)
from pyminuteman.server.auth import Access
from pyminuteman.server.event_stream import EventStreams
from pyminuteman.server.listings import Listings
from pyminuteman.server.metrics import table
from pyminuteman.server.metrics.process import process_exposition
from pyminuteman.server.openapi import document
from pyminuteman.server.rendered import CachedBody
from pyminuteman.server.requests import parse_body, read_confirm, read_forget, read_mark, read_nothing, read_weight
from pyminuteman.server.wait_route import answer_wait
from pyminuteman.sources.base import SourceError, SourceState
from pyminuteman.sources.document import parse_document
from pyminuteman.views.node import drains_view, members_view, status_view, topology_view
from pyminuteman.views.traffic import history_view
from pyminuteman.views.vips import legacy_vips_view

_METRICS_SECONDS: Final = 1.0
_HISTORY_SECONDS: Final = 5.0
_CATCH_UP_SECONDS: Final = 5.0
"""Half of the time that a request may take. The change is stored, so it is done even if the kernel is late."""
_MAX_PROBLEMS: Final = 20
"""Limit on the problems listed when a push is rejected."""


class Routes:
    """The routes of one node's API.

    ``labels``, those of backend rows in ``/metrics``, may be replaced at any time. ``counters`` returns the API's own counters.
    """

    def __init__(
        self, node: NodeAPI, streams: EventStreams, labels: tuple[str, ...], counters: Callable[[], Mapping[str, float]]
    ) -> None:
        self._node, self._streams, self.labels = node, streams, labels
        self._observe = partial(node.status.observe, checks=False)
        changed = self._version
        self._listings = Listings(node, changed)
        self._members = CachedBody(self._observe, _json_renderer(members_view), version=changed)
        self._topology = CachedBody(self._observe, _json_renderer(topology_view), version=changed)
        self._history = CachedBody(self._observe, _json_renderer(history_view), fresh_seconds=_HISTORY_SECONDS)
        self._legacy = CachedBody(self._observe, _json_renderer(legacy_vips_view), version=changed)

        async def observe() -> tuple[Observation, Mapping[str, float]]:
            return await node.status.observe(statistics=True), counters()

        def write(observation: tuple[Observation, Mapping[str, float]]) -> Iterator[bytes]:
            yield from table.exposition(*observation, self.labels)
            yield from process_exposition()

        self._metrics = CachedBody(observe, write, fresh_seconds=_METRICS_SECONDS)
        self._writes = 0
        self._marking, self._pushing = trio.Lock(), trio.Lock()

    @cached_property
    def _document(self) -> Body:
        return Body.of(dump(document()))

    def _version(self) -> object:
        """A value that changes whenever the state may have."""
        return self._node.events.newest, self._writes

    def routes(self) -> list[Route]:
        return [
            Route("/healthz", self._healthz),
            Route("/metrics", self._get_metrics),
            Route("/v1/status", self._status),
            Route("/v1/members", _cached_route(self._members)),
            Route("/v1/topology", _cached_route(self._topology)),
            Route("/v1/drains", self._drains),
            Route("/v1/backends", self._listings.backends),
            Route("/v1/vips", _cached_route(self._legacy)),
            Route("/v1/statistics", self._listings.statistics),
            Route("/v1/history", _cached_route(self._history)),
            Route("/v1/events", self._streams.answer),
            Route("/v1/config", self._config),
            Route("/v1/openapi.json", self._openapi),
            Route("/v1/drain", self._drain, methods=["POST"]),
            Route("/v1/undrain", self._undrain, methods=["POST"]),
            Route("/v1/wait", partial(answer_wait, self._node), methods=["POST"]),
            Route("/v1/weight", self._weight, methods=["POST"]),
            Route("/v1/forget", self._forget, methods=["POST"]),
            Route("/v1/reload", self._reload, methods=["POST"]),
            Route("/v1/confirm", self._confirm, methods=["POST"]),
            Route("/v1/sources/{name}", self._push, methods=["PUT"]),
        ]

    # Reading

    async def _status(self, request: Request) -> Response:
        return json_response(request, status_view(await self._node.status.observe_problems()))

    async def _drains(self, request: Request) -> Response:
        return json_response(request, drains_view(await self._observe()))

    async def _healthz(self, _request: Request) -> Response:
        """Report only that the event loop runs; ``/v1/status`` has the node's state."""
        return Response(b"ok\n", media_type="text/plain; charset=utf-8")

    async def _get_metrics(self, request: Request) -> Response:
        pieces = (await self._metrics.get()).pieces
        if table.OPEN_METRICS in request.headers.get("accept", ""):
            media_type = f"{table.OPEN_METRICS}; version=1.0.0; charset=utf-8"
            return chunked_response(table.as_open_metrics(pieces), media_type)
        return chunked_response(pieces, "text/plain; version=0.0.4; charset=utf-8")

    async def _config(self, request: Request) -> Response:
        return json_response(request, schema.Config(config=dict(self._node.plain_config())))

    async def _openapi(self, request: Request) -> Response:
        return response_with_tag(request, self._document, JSON)

    # Writing

    async def _drain(self, request: Request) -> Response:
        async with _in_order(request, self._marking):
            change, who = await read_mark(request, await self._observe(), may_cut=True), await _caller(request)
        order = self._node.commands.cut if change.cut else self._node.commands.drain
        warning = await self._apply(order(change.target, by=who, reason=change.reason))
        await self._catch_up()
        return _done(schema.Marked(warning=warning))

    async def _undrain(self, request: Request) -> Response:
        async with _in_order(request, self._marking):
            change, who = await read_mark(request, await self._observe()), await _caller(request)
        warning = await self._apply(self._node.commands.undrain(change.target, by=who, reason=change.reason))
        await self._catch_up()
        return _done(schema.Marked(warning=warning))

    async def _weight(self, request: Request) -> Response:
        async with _in_order(request, self._marking):
            change, who = await read_weight(request, await self._observe()), await _caller(request)
        if change.weight is None:
            order = self._node.commands.clear_weight(change.target, by=who, reason=change.reason)
        else:
            order = self._node.commands.set_weight(change.target, change.weight, by=who, reason=change.reason)
        return _done(schema.Marked(warning=await self._apply(order)))

    async def _forget(self, request: Request) -> Response:
        await self._apply(
            self._node.commands.forget(await read_forget(request, await self._observe()), by=await _caller(request))
        )
        return _done(schema.Done())

    async def _reload(self, request: Request) -> Response:
        await read_nothing(request)
        try:
            reloaded: Reloaded = await self._apply(self._node.reload())
        except MinutemanError as error:
            hint = "nothing was changed; 'minuteman check-config' shows whether it is valid"
            raise ApiError(422, "bad_configuration", str(error), hint) from None
        return _done(
            schema.Reloaded(changes=list(reloaded.changes), restart=list(reloaded.restart), remarks=list(reloaded.remarks))
        )

    async def _confirm(self, request: Request) -> Response:
        await self._apply(self._node.commands.confirm(*await read_confirm(request)))
        return _done(schema.Done())

    async def _push(self, request: Request) -> Response:
        name = request.path_params["name"]
        if name not in self._node.pushed_sources():
            names = ", ".join(self._node.pushed_sources()) or "none"
            hint = f"push sources: {names}; define one with place = 'push:' in the configuration"
            raise ApiError(404, "no_such_source", f"there is no push source {name[:100]!r}", hint)
        async with _in_order(request, self._pushing):
            state = await trio.to_thread.run_sync(_read_push, await request.body(), abandon_on_cancel=True)
        _check_size(state, self._node.backends_max(name))
        before = self._node.last_push(name) or SourceState()
        removed = {vip.key for vip in before.vips} - {vip.key for vip in state.vips}
        changed = self._push_now(name, state)
        await self._node.save_push(name, state)
        return _done(schema.Pushed(changed=changed, vips=len(state.vips), removed=sorted(map(str, removed))))

    def _push_now(self, name: str, state: SourceState) -> bool:
        self._writes += 1
        return self._node.commands.push(name, state)

    async def _catch_up(self) -> None:
        """Let a change reach this host's kernel, so that a wait that follows it does not see the state from before."""
        with trio.move_on_after(_CATCH_UP_SECONDS):
            await self._node.waits.applied()
        self._writes += 1

    async def _apply(self, operation: Awaitable[Any]) -> Any:
        try:
            return await operation
        except NoSuchThing as error:
            raise ApiError(404, "no_such_thing", str(error), "nothing was changed") from None
        except NotNow as error:
            raise ApiError(409, "not_now", str(error), "nothing was changed") from None
        finally:
            self._writes += 1


def _read_push(body: bytes) -> SourceState:
    """Parse a pushed document, which may take seconds."""
    try:
        state = parse_document(parse_body(body), "")
    except SourceError as error:
        raise ApiError(422, "no_vips", str(error), "see docs/sources/file.md for the document") from None
    problems = [{"where": problem.where.removeprefix(": "), "reason": problem.reason} for problem in state.problems]
    if problems:  # unlike a file, a client can be given the error and fix it at once
        places = abbreviate([f"{problem['where']}: {problem['reason']}" for problem in problems], _MAX_PROBLEMS, "; ")
        text = f"the document has {len(problems)} {'error' if len(problems) == 1 else 'errors'}: {places}"
        raise ApiError(422, "no_vips", text, "nothing was changed; correct every error and send it again")
    return state


def _check_size(state: SourceState, backends_max: int | None) -> None:
    backends = sum(len(vip.backends) for vip in state.vips)
    if backends_max is not None and backends > backends_max:
        text = f"the document has {backends:,} backends, and the store has no room for so many"
        raise ApiError(422, "no_vips", text, "nothing was changed; send fewer, or raise store.limits.own_keys_max on all nodes")


def _json_renderer(view: Callable[[Observation], object]) -> Callable[[Observation], Iterator[bytes]]:
    return lambda observation: dump_chunks(view(observation))


def _cached_route(rendered: CachedBody[Observation]) -> Callable[[Request], Awaitable[Response]]:
    async def answer(request: Request) -> Response:
        return response_with_tag(request, await rendered.get(), JSON)

    return answer


def _done(answer: schema.Done) -> Response:
    return Response(dump(answer), media_type=JSON)


@asynccontextmanager
async def _in_order(request: Request, turn: trio.Lock) -> AsyncIterator[None]:
    """Prepare changes in the order in which they have arrived.

    A client that is interrupted does not wait for its answer. Its next change, which often undoes the first, must not overtake.
    """
    await request.body()  # so that a slow sender holds nobody up
    async with turn:
        yield


async def _caller(request: Request) -> str:
    """The caller's name, recorded with an override."""
    access: Access = request.state.access
    if access.who or access.peer.uid is None:
        return access.who
    if access.peer.is_root and (user := as_user_name(request.headers.get(SUDO_HEADER, ""))):  # others could blame anybody
        return user
    name: str = await trio.to_thread.run_sync(user_name, access.peer.uid, abandon_on_cancel=True)
    return name
