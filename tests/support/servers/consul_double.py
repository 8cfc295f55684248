"""A test double of Consul's HTTP API: the catalog, service health, blocking queries and their quirks.

It serves real HTTP on loopback. No real Consul is available to the tests, so it follows Consul's documentation
(developer.hashicorp.com/consul/api-docs, "Blocking Queries", "Health", "Catalog") and Consul's issues 3890 and 4988:

- A query with an index waits until its resource has a higher index, or for ``wait`` and up to a sixteenth more.
- It may return unchanged data, under a higher index (something else changed) or the same one (the wait is over).
- When a snapshot is restored all queries return, and the index may be lower than before.
- Without a leader it answers 500 in plain text, unless the query allows ``stale`` data, which may come from a lagging server.
- An unknown token gets 403.
- It omits what the token may not read: a service, or everything on a node. It then sets ``X-Consul-Results-Filtered-By-ACLs``,
  except when the agent answers from its own view of a service, as it does for a query with an index (``HealthView.Result``,
  agent/rpcclient/health).
"""

import json
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from copy import deepcopy
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qs, unquote, urlsplit

import trio

from tests.support.servers.http_double import Fault, Reply, Request, open_http_double

_CATALOG: Final = ""
_PREFIX: Final = "/v1/health/service/"
_STATES: Final = {"passing", "warning", "critical"}
_CHUNK: Final = 16


Snapshot = tuple[int, dict[str, int], dict[str, dict[str, dict[str, Any]]]]
"""The global index, indexes by service (or catalog), and instances by service."""


class ConsulDouble:
    """A Consul agent with services, instances and injectable faults.

    Attributes:
        url: Where it serves, within :meth:`serving`.
        requests: Path and query of each request so far.
        token: The token that clients must send; empty for none.
        broken: The number of coming requests to answer with :attr:`refusal`.
        refusal: Status and text.
        cut: How many answers break off in the middle.
        chunk_seconds: Pause between pieces of a body; 0 sends it whole.
        sends_index: Whether answers carry ``X-Consul-Index``.
        filters: Whether the catalog leaves out sidecars when it is asked to, as newer versions do.
        streams: Whether the agent answers from its own view of a service where it can.
        hides: Names of services and nodes that the token may not read.
        behind: The state served to ``stale`` queries; None for the current one.
        waiting: How many blocking queries are open.
    """

    def __init__(self) -> None:
        self.url = ""
        self.requests: list[tuple[str, dict[str, str]]] = []
        self.token = ""
        self.broken = 0
        self.refusal = (500, "No cluster leader")
        self.cut = 0
        self.chunk_seconds = 0.0
        self.sends_index = True
        self.filters = True
        self.has_leader = True
        self.streams = False
        self.hides: set[str] = set()
        self.behind: Snapshot | None = None
        self.waiting = 0
        self._index = 10
        self._indexes: dict[str, int] = {}
        self._rows: dict[str, dict[str, dict[str, Any]]] = {}
        self._changed = trio.Event()
        self._restores = 0

    # -- state --

    def register(
        self,
        service: str,
        address: str,
        port: int = 8080,
        *,
        tags: tuple[str, ...] = (),
        node: str = "n1",
        node_address: str = "10.9.0.1",
        status: str = "passing",
        weights: tuple[int, int] | None = (1, 1),
        kind: str = "",
    ) -> str:
        """Add an instance, or change it; its id is made of service, address and port."""
        assert status in _STATES
        at = f"{service}-{address}-{port}"
        row: dict[str, Any] = {
            "Node": {"ID": "f00", "Node": node, "Address": node_address, "Datacenter": "dc1", "Meta": {}},
            "Service": {
                "ID": at,
                "Service": service,
                "Tags": list(tags),
                "Address": address,
                "Port": port,
                "Meta": None,
                "Kind": kind,
            },
            "Checks": [
                {"Node": node, "CheckID": "serfHealth", "Status": "passing", "ServiceID": ""},
                {"Node": node, "CheckID": f"service:{at}", "Status": status, "ServiceID": at, "Output": status},
            ],
        }
        if weights is not None:
            row["Service"]["Weights"] = {"Passing": weights[0], "Warning": weights[1]}
        self._rows.setdefault(service, {})[at] = row
        self._touch(service)
        return at

    def deregister(self, service: str, at: str) -> None:
        """Remove an instance, and with its last one the service."""
        del self._rows[service][at]
        if not self._rows[service]:
            del self._rows[service]
        self._touch(service)

    def set_status(self, service: str, at: str, status: str) -> None:
        assert status in _STATES
        self._rows[service][at]["Checks"][1]["Status"] = status
        self._touch(service, catalog=False)

    def stir(self) -> None:
        """Simulate an unrelated change: all queries return the same data under a higher index."""
        self._index += 1
        self._indexes = dict.fromkeys([_CATALOG, *self._rows, *self._indexes], self._index)
        self._wake()

    def restore(self, index: int) -> None:
        """A snapshot was restored: all queries answer, under an index that may be lower."""
        self._index = index
        self._indexes = dict.fromkeys([_CATALOG, *self._rows, *self._indexes], index)
        self._restores += 1
        self._wake()

    def hide(self, *names: str) -> None:
        """Deny the token exactly these services and nodes. Changes no index and wakes no query."""
        self.hides = set(names)

    def snapshot(self) -> Snapshot:
        """Copy the current state, for :attr:`behind`."""
        return self._index, self._indexes.copy(), deepcopy(self._rows)

    def _touch(self, service: str, *, catalog: bool = True) -> None:
        self._index += 1
        self._indexes[service] = self._index
        if catalog:
            self._indexes[_CATALOG] = self._index
        self._wake()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    # -- HTTP --

    @asynccontextmanager
    async def serving(self) -> AsyncIterator[ConsulDouble]:
        """Serve on a free loopback port."""
        async with open_http_double(self._answer) as server:
            self.url = server.url
            yield self

    async def _answer(self, request: Request, reply: Reply) -> None:
        parts = urlsplit(request.target)
        query = {name: values[-1] for name, values in parse_qs(parts.query, keep_blank_values=True).items()}
        self.requests.append((unquote(parts.path), query))
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        if self.token and token != self.token:
            await self._send(reply, 403, b"ACL not found")
        elif self.broken:
            self.broken -= 1
            status, text = self.refusal
            await self._send(reply, status, text.encode())
        elif not self.has_leader and "stale" not in query:
            await self._send(reply, 500, b"No cluster leader")
        elif "node-meta" in query:  # no node has any, but the index is still that of the whole table
            with self._as_seen_by(query):
                headers = {"x-consul-index": str(self._index)} if self.sends_index else {}
            await self._send(reply, 200, b"{}" if parts.path == "/v1/catalog/services" else b"[]", headers)
        elif parts.path == "/v1/catalog/services":
            await self._block(_CATALOG, query)
            with self._as_seen_by(query):
                catalog = self._catalog()
                if self.filters and query.get("filter") == 'ServiceKind != "connect-proxy"':
                    for name in filter(self._is_sidecar, self._rows):
                        del catalog[name]
                seen = {name: tags for name, tags in catalog.items() if name not in self.hides} if self.hides else catalog
                answer = self._answer_of(_CATALOG, seen, is_whole=seen == catalog)
            await self._send(reply, 200, *answer)
        elif parts.path.startswith(_PREFIX):
            service = unquote(parts.path.removeprefix(_PREFIX))
            await self._block(service, query)
            with self._as_seen_by(query):
                rows = self._health(service, passing="passing" in query)
                if self.hides:
                    rows = [row for row in rows if not self.hides & {service, row["Node"]["Node"]}]
                hidden = any(self.hides & {service, row["Node"]["Node"]} for row in self._rows.get(service, {}).values())
                is_streamed = self.streams and "index" in query
                answer = self._answer_of(service, rows, is_whole=not hidden or is_streamed, is_streamed=is_streamed)
            await self._send(reply, 200, *answer)
        else:
            await self._send(reply, 404, b"no such endpoint")

    async def _block(self, resource: str, query: dict[str, str]) -> None:
        asked = int(query.get("index", "0"))
        if not asked:
            return
        wait = float(query.get("wait", "300s").removesuffix("s"))
        restores = self._restores
        self.waiting += 1
        try:
            with trio.move_on_after(wait + wait / 16):
                while restores == self._restores:
                    with self._as_seen_by(query):
                        if self._index_of(resource) > asked:
                            return
                    await self._changed.wait()
        finally:
            self.waiting -= 1

    @contextmanager
    def _as_seen_by(self, query: dict[str, str]) -> Iterator[None]:
        """Switch temporarily to the lagging state if the query allows stale data."""
        now = self._index, self._indexes, self._rows
        if self.behind is not None and "stale" in query:
            self._index, self._indexes, self._rows = self.behind
        try:
            yield
        finally:
            self._index, self._indexes, self._rows = now

    def _index_of(self, resource: str) -> int:
        return self._indexes.get(resource, self._index)

    def _catalog(self) -> dict[str, list[str]]:
        tags = {
            service: sorted({tag for row in rows.values() for tag in row["Service"]["Tags"]})
            for service, rows in self._rows.items()
        }
        return {"consul": [], **tags}

    def _is_sidecar(self, service: str) -> bool:
        rows = self._rows.get(service, {}).values()
        return bool(rows) and all(row["Service"]["Kind"] == "connect-proxy" for row in rows)

    def _health(self, service: str, *, passing: bool) -> list[dict[str, Any]]:
        rows = self._rows.get(service, {}).values()
        return [row for row in rows if not passing or all(check["Status"] == "passing" for check in row["Checks"])]

    def _answer_of(
        self, resource: str, data: object, *, is_whole: bool, is_streamed: bool = False
    ) -> tuple[bytes, dict[str, str]]:
        """Body and headers."""
        headers = {
            "content-type": "application/json",
            "x-consul-query-backend": "streaming" if is_streamed else "blocking-query",
        }
        if not is_whole:
            headers["x-consul-results-filtered-by-acls"] = "true"
        if self.sends_index:
            headers["x-consul-index"] = str(self._index_of(resource))
        return json.dumps(data).encode(), headers

    async def _send(self, reply: Reply, status: int, body: bytes, headers: Mapping[str, str] | None = None) -> None:
        fields = {"content-type": "text/plain", "content-length": str(len(body)), **(headers or {})}
        fields["x-consul-knownleader"] = "true" if self.has_leader else "false"
        fault = Fault(piece=_CHUNK if self.chunk_seconds else 0, pause_seconds=self.chunk_seconds)
        if status == HTTPStatus.OK and self.cut:
            self.cut -= 1
            fault = Fault(cut_after=len(body) // 2)
        await reply.send(status, body, fields, fault)
