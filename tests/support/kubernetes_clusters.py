"""Kubernetes clusters for tests: a double of the API, and a real API server. Both are written to, and behave, alike.

The double does what "Kubernetes API Concepts" says of lists, parts of them, watches, bookmarks and versions that are gone; its
``Status`` objects and the end of its watches are those of a real server (1.34).
"""

import json
from collections import deque
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager
from copy import deepcopy
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, Protocol
from urllib.parse import parse_qs, urlsplit

import trio
import yaml

from pyminuteman._util.nurseries import open_background
from pyminuteman.http_client import HttpClient, HttpError, HttpOptions
from tests.conftest import ROOT
from tests.support.servers.http_double import Fault, HttpDouble, Reply, Request
from tests.support.servers.kubernetes_server import ADMIN, READER, KubernetesServer

Json = dict[str, Any]

PAGE: Final = ROOT / "docs/sources/kubernetes.md"
_GROUPS: Final = {"services": "/api/v1", "endpointslices": "/apis/discovery.k8s.io/v1"}
_CONDITIONS: Final = {
    "unsaid": {},
    "ready": {"ready": True, "serving": True, "terminating": False},
    "unready": {"ready": False, "serving": False, "terminating": False},
    "terminating": {"ready": False, "serving": True, "terminating": True},
    "stopping": {"ready": False, "serving": False, "terminating": True},
    "only unready": {"ready": False},
}
_GONE: Final = 410


def service(name: str, *, ports: Mapping[str, int] | None = None, labels: Mapping[str, str] | None = None, **spec: Any) -> Json:
    """A Service, of the API's default type unless told otherwise; with one nameless port 80."""
    rows = [{"name": word, "port": number} for word, number in (ports or {"": 80}).items()]
    meta = {"name": name, "labels": dict(labels or {})}
    return {"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": {"ports": rows, **spec}}


def endpoints(of: str, conditions: Mapping[str, str], name: str = "", *, port: int = 8080, family: str = "IPv4") -> Json:
    """An EndpointSlice of that Service: addresses, and how each is."""
    rows = [{"addresses": [address], "conditions": _CONDITIONS[how]} for address, how in conditions.items()]
    meta = {"name": name or f"{of}-1", "labels": {"kubernetes.io/service-name": of}}
    ports = [{"name": "", "port": port, "protocol": "TCP"}]
    return {"kind": "EndpointSlice", "metadata": meta, "addressType": family, "ports": ports, "endpoints": rows}


class Cluster(Protocol):
    """What tests ask of a cluster."""

    url: str
    http: HttpOptions
    """Of somebody who may read what the page says."""
    admin: HttpOptions
    slices: str
    """Path of the version that it has."""
    watch_seconds: int
    """The shortest watch in which there is a bookmark."""

    async def go_away(self) -> None:
        """End the API server. What it holds stays."""

    async def come_back(self) -> None:
        """Begin it anew."""

    async def forget(self) -> None:
        """From now on it knows only what is, and not what has changed before."""

    async def let_in(self, *, may_read: bool) -> None:
        """Give the reader his rights, or take them away."""

    async def fill(self, *objects: Json) -> None:
        """Make many objects in the namespace ``default``."""


class Hand:
    """Writes objects into the namespace ``default``."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    async def write(self, *objects: Json) -> None:
        """Make them, or replace those of that name."""
        async with HttpClient(self._cluster.url, self._cluster.admin) as client:
            for item in objects:
                path, meta = path_of(item, self._cluster.slices), item["metadata"]
                body = versioned(item, self._cluster.slices)
                try:
                    known = await client.json("GET", f"{path}/{meta['name']}")
                except HttpError:
                    await client.json("POST", path, body=body)
                else:
                    meta = meta | {"resourceVersion": known["metadata"]["resourceVersion"]}
                    await client.json("PUT", f"{path}/{meta['name']}", body=body | {"metadata": meta})

    async def balance(self, name: str, *ingress: Json) -> None:
        """Write the status of a Service, as the controller of a load balancer does."""
        async with HttpClient(self._cluster.url, self._cluster.admin) as client:
            path = f"/api/v1/namespaces/default/services/{name}"
            known = await client.json("GET", path)
            known["status"] = {"loadBalancer": {"ingress": list(ingress)}}
            await client.json("PUT", f"{path}/status", body=known)

    async def delete(self, *objects: Json) -> None:
        async with HttpClient(self._cluster.url, self._cluster.admin) as client:
            for item in objects:
                await client.json("DELETE", f"{path_of(item, self._cluster.slices)}/{item['metadata']['name']}")


def path_of(one: Json, slices: str) -> str:
    """Where objects of its kind are in the namespace ``default``."""
    if one["kind"] == "Service":
        return "/api/v1/namespaces/default/services"
    return slices.replace("/endpointslices", "/namespaces/default/endpointslices")


def versioned(one: Json, slices: str) -> Json:
    """An object with the version that the server knows."""
    return (
        one if one["kind"] == "Service" else one | {"apiVersion": slices.removeprefix("/apis/").removesuffix("/endpointslices")}
    )


class RealCluster:
    """A real API server."""

    slices = "/apis/discovery.k8s.io/v1/endpointslices"
    watch_seconds = 3

    def __init__(self, server: KubernetesServer, directory: Path) -> None:
        self._server = server
        self.url = server.url
        for name, token in (("admin", ADMIN), ("http", READER)):
            path = directory / name
            path.write_text(token)
            setattr(self, name, HttpOptions(ca_file=server.ca_file, token_file=path))
        self.http: HttpOptions
        self.admin: HttpOptions

    async def go_away(self) -> None:
        await trio.to_thread.run_sync(self._server.stop)

    async def come_back(self) -> None:
        self._server.launch()
        await trio.to_thread.run_sync(self._server.wait_ready)

    async def forget(self) -> None:
        """Its memory of changes is its own, and begins anew with it; what is behind that, the etcd's, is compacted."""
        await self.go_away()
        async with HttpClient(self._server.etcd.urls[0]) as etcd:
            revision = (await etcd.json("POST", "/v3/kv/range", body={"key": "YQ=="}))["header"]["revision"]
            await etcd.json("POST", "/v3/kv/compaction", body={"revision": revision, "physical": True})
        await self.come_back()

    async def let_in(self, *, may_read: bool) -> None:
        """By the role of our page, which has to be enough."""
        async with HttpClient(self.url, self.admin) as client:
            for item in objects_of_the_page():
                path = f"/apis/{item['apiVersion']}/{item['kind'].lower()}s"
                if item["kind"] == "ClusterRoleBinding":
                    item["subjects"] = [{"kind": "User", "name": "minuteman", "apiGroup": "rbac.authorization.k8s.io"}]
                elif item["kind"] != "ClusterRole":
                    continue
                if may_read:
                    await client.json("POST", path, body=item)
                else:
                    await client.json("DELETE", f"{path}/{item['metadata']['name']}")

    async def fill(self, *objects: Json) -> None:
        waiting = iter(objects)
        async with HttpClient(self.url, self.admin) as client, trio.open_nursery() as nursery:

            async def work() -> None:
                for item in waiting:
                    await client.json("POST", path_of(item, self.slices), body=versioned(item, self.slices))

            for _ in range(8):  # each takes the server some milliseconds
                nursery.start_soon(work)

    async def clean(self) -> None:
        """Remove all that tests have written, and the reader's rights."""
        await self.let_in(may_read=False)
        async with HttpClient(self.url, self.admin) as client:
            for item in (service(""), endpoints("", {})):
                # Its own Service has that label.
                await client.json("DELETE", path_of(item, self.slices), query={"labelSelector": "provider!=kubernetes"})


def objects_of_the_page() -> Iterator[Json]:
    """What our page says to apply."""
    yield from yaml.safe_load_all(block("yaml"))


def block(language: str) -> str:
    """The file in that language that our page says to save."""
    return PAGE.read_text().partition(f"```{language}\n")[2].partition("```")[0]


class DoubleCluster:
    """An API server that is none.

    Attributes:
        groups: Where collections are, by their names.
        faults: What goes wrong with the next answers, by what their path ends with, and ``?watch`` for watches.
        requests: Paths and queries that were asked for by readers.
        limit: How many objects are in a part of a list, whatever is asked for.
    """

    watch_seconds = 1

    def __init__(self) -> None:
        self.groups = dict(_GROUPS)
        self.faults: dict[str, deque[Fault]] = {}
        self.requests: list[tuple[str, dict[str, str]]] = []
        self.limit = 500
        self.url = ""
        self.http = HttpOptions(headers={"authorization": f"Bearer {READER}"})
        self.admin = HttpOptions(headers={"authorization": f"Bearer {ADMIN}"})
        self._may_read = False
        self._objects: dict[str, dict[tuple[str, str], Json]] = {name: {} for name in _GROUPS}
        self._log: list[tuple[int, str, Json | None, Json | None]] = []
        """Versions, collections, how the object was and how it is."""
        self._version = 100
        self._oldest = 0
        self._changed = trio.Event()
        self._port = 0
        self._serving: trio.CancelScope | None = None
        self._nursery: trio.Nursery | None = None

    @property
    def slices(self) -> str:
        return f"{self.groups['endpointslices']}/endpointslices"

    async def go_away(self) -> None:
        assert self._serving is not None
        self._serving.cancel()

    async def come_back(self) -> None:
        assert self._nursery is not None
        await self._nursery.start(self._serve)

    async def forget(self) -> None:
        self._version += 1
        self._oldest = self._version

    async def let_in(self, *, may_read: bool) -> None:
        self._may_read = may_read

    async def fill(self, *objects: Json) -> None:
        for item in objects:
            collection = path_of(item, self.slices).rpartition("/")[2]
            self._put(collection, "default", item["metadata"]["name"], item)

    # -- HTTP --

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[DoubleCluster]:
        async with open_background() as nursery:
            self._nursery = nursery
            await self.come_back()
            yield self

    async def _serve(self, task_status: trio.TaskStatus[None]) -> None:
        with trio.CancelScope() as self._serving:
            listeners = await trio.open_tcp_listeners(self._port, host="127.0.0.1")
            self._port = listeners[0].socket.getsockname()[1]
            self.url = f"http://127.0.0.1:{self._port}"
            task_status.started()
            await trio.serve_listeners(HttpDouble(self._answer, self._port).serve, listeners)

    async def _answer(self, request: Request, reply: Reply) -> None:
        parts = urlsplit(request.target)
        query = {name: values[-1] for name, values in parse_qs(parts.query).items()}
        kind = "?watch" if "watch" in query else ""
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        is_reader = token == READER
        if is_reader:
            self.requests.append((parts.path, query))
        faults = next((faults for end, faults in self.faults.items() if faults and (parts.path + kind).endswith(end)), None)
        fault = faults.popleft() if faults and is_reader else Fault()
        if fault.hang:
            await trio.sleep_forever()
        group, _, rest = parts.path.partition("/namespaces/")
        if not rest:
            group, _, rest = parts.path.rpartition("/")
        words = rest.split("/")
        collection = words[1] if len(words) > 1 else words[0]
        if fault.status:
            await reply.send(fault.status, fault.body, fault.headers)
        elif token not in {ADMIN, READER}:
            await _refuse(reply, 401, "Unauthorized")
        elif is_reader and not self._may_read:
            verb, api = "watch" if kind else "list", "" if group == "/api/v1" else "discovery.k8s.io"
            what = f"{collection}.{api}".rstrip(".")
            said = (
                f'{what} is forbidden: User "minuteman" cannot {verb} resource "{collection}" in API group '
                f'"{api}" at the cluster scope'
            )
            await _refuse(reply, 403, said)
        elif self.groups.get(collection) != group:
            await _refuse(reply, 404, "the server could not find the requested resource")
        elif len(words) > 1:
            await self._write(request, reply, collection, words)
        elif kind:
            await self._watch(reply, collection, query, fault)
        else:
            await self._list(reply, collection, query, fault)

    async def _list(self, reply: Reply, collection: str, query: dict[str, str], fault: Fault) -> None:
        version, _, begin = query.get("continue", f"{self._version} 0").partition(" ")
        if int(version) < self._oldest:
            await _refuse(reply, _GONE, "The provided continue parameter is too old")
            return
        found = [item for item in self._objects[collection].values() if _matches(item, query)]
        end = int(begin) + min(self.limit, int(query.get("limit", "500")))
        meta = {"resourceVersion": version, "continue": f"{version} {end}" if end < len(found) else ""}
        await _json(reply, 200, {"kind": "List", "metadata": meta, "items": found[int(begin) : end]}, fault)

    async def _watch(self, reply: Reply, collection: str, query: dict[str, str], fault: Fault) -> None:
        await reply.begin(200, {"content-type": "application/json"})
        told = int(query["resourceVersion"])
        if told < self._oldest:
            said = {
                "kind": "Status",
                "code": _GONE,
                "reason": "Expired",
                "message": f"too old resource version: {told} ({self._oldest})",
            }
            await reply.write(_line("ERROR", said))
            await reply.end()
            return
        if fault.body:
            await reply.write(fault.body)
        begun, seconds = trio.current_time(), int(query["timeoutSeconds"])
        deadlines = [
            begun + seconds / 2,
            begun + seconds,
        ]  # the first is the bookmark's: two seconds before the end, by a real server
        while deadlines:
            changed = self._changed
            for version, of, before, now in self._log:
                if version > told and of == collection:
                    await reply.write(_event(version, _seen(before, query), _seen(now, query)))
            told = self._version
            if fault.cut_after is not None:
                raise ConnectionAbortedError
            with trio.move_on_at(deadlines[0]) as waiting:
                await changed.wait()
            if waiting.cancelled_caught:
                del deadlines[0]
                if deadlines and query.get("allowWatchBookmarks") == "true":
                    await reply.write(_line("BOOKMARK", {"metadata": {"resourceVersion": str(told)}}))
        await reply.end()

    async def _write(self, request: Request, reply: Reply, collection: str, words: list[str]) -> None:
        objects, body = self._objects[collection], request.json
        name = words[2] if len(words) > 2 else body["metadata"]["name"]
        before = objects.get((words[0], name))
        if (before is None) != (request.method == "POST"):
            await _refuse(reply, 404 if before is None else 409, f'{collection} "{name}" not found, or there already')
            return
        if request.method == "GET":
            await _json(reply, 200, before)
            return
        now = self._put(collection, words[0], name, body, is_status=words[-1] == "status")
        await _json(reply, 200, now or {"kind": "Status", "status": "Success"})

    def _put(self, collection: str, namespace: str, name: str, one: Json | None, *, is_status: bool = False) -> Json | None:
        """An object as it is from now on; None removes it."""
        self._version += 1
        before, now = self._objects[collection].pop((namespace, name), None), None
        if one is not None:
            now = self._completed(collection, deepcopy(one), before, is_status=is_status)
            now["metadata"] |= {"namespace": namespace, "resourceVersion": str(self._version)}
            self._objects[collection][namespace, name] = now
        self._log.append((self._version, collection, before, now))
        self._changed.set()
        self._changed = trio.Event()
        return now

    def _completed(self, collection: str, now: Json, before: Json | None, *, is_status: bool) -> Json:
        """With what the server sets itself."""
        if before is not None and is_status:
            return deepcopy(before) | {"status": now["status"]}
        now["metadata"]["creationTimestamp"] = (before or {"metadata": {}})["metadata"].get(
            "creationTimestamp", datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        )
        if collection == "services":
            now["status"] = before["status"] if before else {"loadBalancer": {}}
            spec = now["spec"]
            if spec.get("type") != "ExternalName":
                given = before["spec"]["clusterIP"] if before else f"10.96.{self._version >> 8}.{self._version & 255}"
                spec.setdefault("clusterIP", given)
                spec.setdefault("clusterIPs", [spec["clusterIP"]])
        return now


def _seen(one: Json | None, query: dict[str, str]) -> Json | None:
    return one if one is not None and _matches(one, query) else None


def _matches(one: Json, query: dict[str, str]) -> bool:
    """A selector of labels that must not be there."""
    labels = one["metadata"].get("labels") or {}
    return not any(word.removeprefix("!") in labels for word in query.get("labelSelector", "").split(",") if word)


def _event(version: int, before: Json | None, now: Json | None) -> bytes:
    """For whom an object is no longer among those that he selects, it is deleted."""
    if now is not None:
        return _line("ADDED" if before is None else "MODIFIED", now)
    if before is None:
        return b""
    return _line("DELETED", before | {"metadata": before["metadata"] | {"resourceVersion": str(version)}})


def _line(kind: str, one: Json) -> bytes:
    return json.dumps({"type": kind, "object": one}).encode() + b"\n"


async def _json(reply: Reply, status: int, document: object, fault: Fault | None = None) -> None:
    await reply.send(status, json.dumps(document).encode(), {"content-type": "application/json"}, fault)


async def _refuse(reply: Reply, code: int, message: str) -> None:
    await _json(reply, code, {"kind": "Status", "apiVersion": "v1", "status": "Failure", "message": message, "code": code})
