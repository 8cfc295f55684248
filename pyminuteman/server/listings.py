"""The listings that grow with the number of backends: complete, or only the part that is asked for."""

import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, NamedTuple

import trio
from starlette.requests import Request
from starlette.responses import Response

from pyminuteman.controller.node_api import NodeAPI
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.server.answers import JSON, ApiError, dump_chunks, response_with_tag
from pyminuteman.server.rendered import CachedBody, in_thread
from pyminuteman.server.requests import read_flag
from pyminuteman.server.vip_changes import VIPChanges
from pyminuteman.views.selection import Shown, backends_called, not_working, on_node, services_of, vips_among, whole
from pyminuteman.views.traffic import statistics_view
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.choosing.host_names import parse_backend
from pyminuteman.vips.model import VIPKey

_THREADS: Final = 2


@dataclass(frozen=True, slots=True)
class _Question:
    """The parameters of ``/v1/backends``. None means that one is not given."""

    since: str | None = None
    of: Sequence[str] | None = None
    backend: str | None = None
    node: str | None = None
    out: bool = False

    @property
    def needs_kernel(self) -> bool:
        if self.out:
            return True
        return self.of is not None and self.backend is None and self.node is None


class _Choice(NamedTuple):
    """What is listed, and the fields of the response that have these names."""

    shown: Sequence[Shown]
    at: str
    since: str | None
    gone: Sequence[str]


class Listings:
    """The routes ``/v1/backends`` and ``/v1/statistics``.

    ``changed`` returns a new value whenever the node's state may have changed.
    """

    def __init__(self, node: NodeAPI, changed: Callable[[], object]) -> None:
        self._status = node.status
        self._changes, self._lock = VIPChanges(node.events.life), threading.Lock()
        self._threads = trio.CapacityLimiter(_THREADS)
        observe = partial(node.status.observe, statistics=True)
        self._backends = CachedBody(observe, self._write_all_backends, version=changed)
        self._statistics = CachedBody(partial(observe, checks=False), lambda seen: dump_chunks(statistics_view(seen)))

    async def backends(self, request: Request) -> Response:
        """List all VIPs, or choose some first, so that counters and results of checks are collected only for those."""
        question = _read_question(request)
        if question == _Question():
            return response_with_tag(request, await self._backends.get(), JSON)
        seen = await self._status.observe(checks=False)
        shown, at, since, gone = await self._in_thread(partial(self._choose, seen, question))
        if question.needs_kernel:
            seen = await self._status.with_statistics(seen, services_of(shown))
        if question.out:
            shown = await self._in_thread(partial(list, map(partial(not_working, seen), shown)))
        places = [(resolution.vip.key, backend) for resolution, backends in shown for backend in backends]
        seen = self._status.with_checks(seen, places)
        view = partial(backends_view, shown=shown, at=at, since=since, gone=gone, node=question.node)
        return await self._respond(request, view, seen)

    async def statistics(self, request: Request) -> Response:
        """List all services; ``of`` limits which VIPs have their backends listed."""
        if "of" not in request.query_params:
            return response_with_tag(request, await self._statistics.get(), JSON)
        seen = await self._status.observe(checks=False)
        keys = await self._in_thread(partial(vips_among, seen, request.query_params.getlist("of")))
        services = set(services_of(whole(seen, keys)))
        seen = await self._status.with_statistics(seen, services, all_totals=True)
        return await self._respond(request, partial(statistics_view, of=services), seen)

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(work, limiter=self._threads, abandon_on_cancel=True)

    async def _respond(self, request: Request, view: Callable[[Observation], object], observation: Observation) -> Response:
        body = await in_thread(lambda seen: dump_chunks(view(seen)), observation, self._threads)
        return response_with_tag(request, body, JSON)

    def _write_all_backends(self, observation: Observation) -> Iterator[bytes]:
        shown, at, _, _ = self._choose(observation, _Question())
        return dump_chunks(backends_view(observation, shown, at=at))

    def _choose(self, observation: Observation, question: _Question) -> _Choice:
        resolutions = observation.desired.resolutions
        with self._lock:  # runs in worker threads
            at = self._changes.update(resolutions)
            changed = self._changes.since(question.since) if question.since else None
        keys = None if question.of is None else vips_among(observation, question.of)
        if changed is not None:
            keys = list(dict.fromkeys([*changed, *(keys or ())]))
        elif question.since is not None:
            keys = None  # the client's copy is of no use
        gone = [str(key) for key in changed or () if key not in resolutions]
        return _Choice(_narrowed(observation, keys, question), at, None if changed is None else question.since, gone)


def _read_question(request: Request) -> _Question:
    given = request.query_params
    of = given.getlist("of") if "of" in given else None
    return _Question(given.get("since"), of, given.get("backend"), given.get("node"), read_flag(request, "out"))


def _narrowed(observation: Observation, keys: Sequence[VIPKey] | None, question: _Question) -> list[Shown]:
    """The VIPs with these keys, or else those that have such a backend as the question asks for."""
    if question.backend is None:
        shown = whole(observation, keys)
    elif not question.backend:
        return [Shown(resolution, ()) for resolution, _ in whole(observation, keys)]
    else:
        try:
            found = backends_called(observation, parse_backend(question.backend))
        except ValueError as error:
            raise ApiError(400, "bad_parameter", str(error), "or leave it empty to list no backends") from None
        vips = whole(observation, found if keys is None else keys)
        shown = [Shown(resolution, found.get(resolution.vip.key, ())) for resolution, _ in vips]
    if question.node is None:
        return shown
    return [row for row in on_node(observation, shown, question.node) if row.backends or keys is not None]
