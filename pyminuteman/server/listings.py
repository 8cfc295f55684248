"""The listings that grow with the number of backends: complete, or only what has changed."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from starlette.requests import Request
from starlette.responses import Response

from pyminuteman.controller.node_api import NodeAPI
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.server.answers import JSON, dump_chunks, response_with_tag
from pyminuteman.server.rendered import CachedBody, in_thread
from pyminuteman.server.vip_changes import VIPChanges
from pyminuteman.views.traffic import statistics_view
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.model import InvalidVIPError, VIPKey

_THREADS: Final = 2


def _vip_keys(texts: Iterable[str]) -> Iterator[VIPKey]:
    for text in texts:
        with suppress(InvalidVIPError):  # it names no VIP, so there is nothing to list
            yield VIPKey.parse(text)


class Listings:
    """The routes ``/v1/backends`` and ``/v1/statistics``.

    ``changed`` returns a new value whenever the node's state may have changed.
    """

    def __init__(self, node: NodeAPI, changed: Callable[[], object]) -> None:
        self._node = node
        self._changes, self._lock = VIPChanges(node.events.life), threading.Lock()
        self._threads = trio.CapacityLimiter(_THREADS)
        observe = partial(node.observe, statistics=True)
        self._backends = CachedBody(observe, self._write_backends, version=changed)
        self._statistics = CachedBody(observe, lambda observation: dump_chunks(statistics_view(observation)))

    async def backends(self, request: Request) -> Response:
        """List all VIPs, or only those changed since ``since`` if that version is known, and those named by ``of``."""
        since = request.query_params.get("since")
        if since is None:
            return response_with_tag(request, await self._backends.get(), JSON)
        of = list(_vip_keys(request.query_params.getlist("of")))
        observation = await self._node.observe(statistics=bool(of))
        write = partial(self._write_backends, since=since, of=of)
        return response_with_tag(request, await in_thread(write, observation, self._threads), JSON)

    async def statistics(self, request: Request) -> Response:
        """List all services; ``of`` limits which VIPs have their backends listed."""
        if "of" not in request.query_params:
            return response_with_tag(request, await self._statistics.get(), JSON)
        # An empty value must not match the services without a VIP.
        of = frozenset(filter(None, request.query_params.getlist("of")))
        observation = await self._node.observe(statistics=True)
        return response_with_tag(
            request,
            await in_thread(lambda observation: dump_chunks(statistics_view(observation, of)), observation, self._threads),
            JSON,
        )

    def _write_backends(self, observation: Observation, since: str = "", of: Sequence[VIPKey] = ()) -> Iterator[bytes]:
        resolutions = observation.desired.resolutions
        with self._lock:  # runs in worker threads
            at = self._changes.update(resolutions)
            changed = self._changes.since(since) if since else None
        gone = [str(key) for key in changed or () if key not in resolutions]
        if changed is not None:
            changed = list(dict.fromkeys([*changed, *of]))
        return dump_chunks(backends_view(observation, changed, at=at, since=None if changed is None else since, gone=gone))
