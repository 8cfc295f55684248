"""Listing and watching, against a server that answers as "Kubernetes API Concepts" describes, with the default times."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import pytest
import trio

from pyminuteman.sources.kubernetes.access import ServerAccess
from pyminuteman.sources.kubernetes.source import KubernetesSource
from tests.sources.unix_server import collecting, serving, weights
from tests.support.kubernetes_clusters import endpoints, service
from tests.support.servers.http_double import Reply, Request
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async


def stored(one: dict[str, Any], version: str = "1") -> dict[str, Any]:
    return one | {"metadata": one["metadata"] | {"namespace": "default", "resourceVersion": version}}


def slice_of(host: int, version: str = "1") -> dict[str, Any]:
    return stored(endpoints("web", {f"10.244.0.{host}": "ready"}, f"web-{host}"), version)


class Server:
    """One Service, and its EndpointSlices in pages of one. Only the requests for slices are recorded, or fail."""

    def __init__(self) -> None:
        self.hosts = [1, 2]
        self.version = "7"
        self.api = "v1"
        self.refusal = 0
        self.watch_refusal = 0
        self.lists = 0
        self.watched_from: list[str] = []
        self.events, self._events = trio.open_memory_channel[object](inf)
        """Lines for the watch of slices. None ends it."""

    async def handle(self, request: Request, reply: Reply) -> None:
        query = dict(parse_qsl(urlsplit(request.target).query))
        if request.path == "/api/v1/services":
            if "watch" not in query:
                return await self._page(reply, [stored(service("web", clusterIP="10.96.0.1"))], 0)
            await reply.begin()
            await trio.sleep(int(query["timeoutSeconds"]))
            return await reply.end()
        if self.refusal or request.path != f"/apis/discovery.k8s.io/{self.api}/endpointslices":
            return await reply.send(self.refusal or 404)
        if "watch" not in query:
            self.lists += "continue" not in query and query["limit"] != "1"
            return await self._page(reply, list(map(slice_of, self.hosts)), int(query.get("continue", 0)))
        self.watched_from.append(query["resourceVersion"])
        if self.watch_refusal:
            return await reply.send(self.watch_refusal)
        await reply.begin()
        while (event := await self._events.receive()) is not None:  # it ignores timeoutSeconds, like a dead connection
            await reply.write(json.dumps(event).encode() + b"\n")
        return await reply.end()

    async def _page(self, reply: Reply, items: list[Any], at: int) -> None:
        metadata = {"resourceVersion": self.version, "continue": str(at + 1) if at + 1 < len(items) else ""}
        await reply.send(200, json.dumps({"metadata": metadata, "items": items[at : at + 1]}).encode())


@asynccontextmanager
async def watching(server: Server, directory: Path) -> AsyncIterator[tuple[KubernetesSource, Any]]:
    """Yields the source, and a function that returns the hosts of each state so far."""
    async with serving(server.handle, directory) as unix:
        source = KubernetesSource(ServerAccess("http://cluster.invalid", unix.http))
        async with collecting(source) as states:
            await trio.sleep(5)
            yield source, lambda: [[int(address.rpartition(".")[2]) for address in weights(state)] for state in states]


@pytest.mark.parametrize("api", ["v1", "v1beta1"])
@on_virtual_clock
async def test_all_pages_are_listed_and_a_watch_resumes_from_the_last_event_or_bookmark(tmp_path: Path, api: str) -> None:
    server = Server()
    server.api = api
    async with watching(server, tmp_path) as (source, seen):
        for event in (
            {"type": "ADDED", "object": slice_of(3, "8")},
            {"type": "DELETED", "object": slice_of(1, "9")},
            None,
            {"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "20"}}},
            None,
        ):
            server.version = event["object"]["metadata"]["resourceVersion"] if event else server.version
            server.events.send_nowait(event)
            await trio.sleep(1)
        assert seen() == [[1, 2], [1, 2, 3], [2, 3]]
        assert (server.lists, server.watched_from, source.status.counters["failures"]) == (1, ["7", "9", "20"], 0)


@on_virtual_clock
async def test_an_expired_version_causes_a_new_list_which_replaces_all_objects(tmp_path: Path) -> None:
    server = Server()
    async with watching(server, tmp_path) as (source, seen):
        server.hosts, server.version = [2, 3], "50"
        server.events.send_nowait({"type": "ERROR", "object": {"kind": "Status", "code": 410}})
        await trio.sleep(0.3)
        assert (seen(), server.watched_from, source.status.counters["failures"]) == ([[1, 2], [2, 3]], ["7", "50"], 0)


@on_virtual_clock
async def test_there_is_no_state_and_no_good_status_while_one_kind_cannot_be_listed(tmp_path: Path) -> None:
    server = Server()
    server.refusal = 403
    async with watching(server, tmp_path) as (source, seen):
        assert (seen(), source.status.last_good_at) == ([], None)
        server.refusal = 0
        await until_async(lambda: seen() == [[1, 2]] and not source.status.failures)


@pytest.mark.parametrize("how", ["410", "500", "empty"])
@on_virtual_clock
async def test_watches_that_end_at_once_are_failures_and_are_retried_with_back_off(tmp_path: Path, how: str) -> None:
    server = Server()
    server.watch_refusal = 0 if how == "empty" else int(how)
    for _ in range(100):
        server.events.send_nowait(None)
    async with watching(server, tmp_path) as (source, seen):
        await trio.sleep(25)
        assert 5 <= len(server.watched_from) <= 6
        assert (seen(), source.status.failures > 0) == ([[1, 2]], True)


@on_virtual_clock
async def test_a_watch_that_outlasts_its_time_causes_a_new_list_but_no_failure(tmp_path: Path) -> None:
    server = Server()
    async with watching(server, tmp_path) as (source, _):
        await trio.sleep(40)
        assert server.watched_from == ["7"]
        await trio.sleep(50)
        assert (server.watched_from, server.lists, source.status.counters["failures"]) == (["7", "7"], 2, 0)


@on_virtual_clock
async def test_watches_that_each_end_after_one_bookmark_are_repeated_with_a_pause(tmp_path: Path) -> None:
    server = Server()
    async with watching(server, tmp_path):
        server.version = "100"
        for version in range(8, 58):
            server.events.send_nowait({"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": str(version)}}})
            server.events.send_nowait(None)
        await trio.sleep(2)
        assert 5 <= len(server.watched_from) <= 11


@on_virtual_clock
async def test_a_list_that_repeats_its_first_page_is_a_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    server, page = Server(), Server._page
    answers = iter([0] * 100)  # so that a list without an end does not stop the clock
    monkeypatch.setattr(Server, "_page", lambda self, reply, items, at: page(self, reply, items, next(answers, at)))
    async with watching(server, tmp_path) as (source, _):
        assert "the list does not go on" in source.status.reason
