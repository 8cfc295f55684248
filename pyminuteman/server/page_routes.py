"""The routes of the web page and its files."""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from typing import Final

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from pyminuteman.controller.event_log import Event
from pyminuteman.controller.node_api import NodeAPI
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.server.answers import ApiError, Body, response_with_tag
from pyminuteman.server.assets import Asset
from pyminuteman.server.page import WebPage
from pyminuteman.server.rendered import CachedBody
from pyminuteman.views.node import events_view, members_view, status_view, topology_view
from pyminuteman.views.selection import services_of, whole
from pyminuteman.views.vips import backends_view

_EVENTS_SHOWN: Final = 100


_PageData = tuple[Observation, Sequence[Event], int, int]


def page_routes(node: NodeAPI, page: WebPage) -> list[Route]:
    """The routes ``/`` and ``/web/NAME``."""

    async def observe() -> _PageData:
        observation = await node.status.observe()
        # The page has room for only some of the backends, and the counters of the others stay packed.
        observation = await node.status.with_statistics(observation, services_of(whole(observation, None)))
        events = node.events.brief
        return observation, events.since(max(0, events.newest - _EVENTS_SHOWN)), events.oldest, events.newest

    def render(data: _PageData) -> Iterator[bytes]:
        observation, events, oldest, newest = data
        yield page.render(
            status=status_view(observation),
            members=members_view(observation),
            backends=backends_view(observation),
            topology=topology_view(observation),
            events=events_view(events, life=node.events.brief.life, oldest=oldest, newest=newest),
            at=datetime.fromtimestamp(observation.moment.wall, UTC),
        ).encode(errors="replace")

    rendered = CachedBody(observe, render, version=lambda: node.events.newest + node.events.brief.newest)

    async def document(request: Request) -> Response:
        return response_with_tag(request, await rendered.get(), "text/html; charset=utf-8")

    return [Route("/", document), Route("/web/{name:path}", _files(page.files))]


def _files(files: Mapping[str, Asset]) -> Callable[[Request], Awaitable[Response]]:
    async def answer(request: Request) -> Response:
        asset = files.get(request.path_params["name"])
        if asset is None:
            raise ApiError(404, "not_found", "the page has no such file", "load the page again")
        return response_with_tag(request, Body((asset.content,), asset.etag), asset.media_type)

    return answer
