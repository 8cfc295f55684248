"""A double of Nomad's registry. ``sources/nomad/test_nomad.py`` holds it against the real one."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count as counter
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

import trio

from pyminuteman.testing.http_double import Reply, Request

HOST = "10.0.0.1"


class NomadDouble:
    """Another thread may use its controls, so its queries poll."""

    def __init__(self, poll_seconds: float = 0.01) -> None:
        self.url, self.token = "", "the-token"
        self.index = 1
        self.rows: list[dict[str, Any]] = []
        self.allocations: dict[str, object] = {}
        self.is_open = False
        """Whether it asks for no token."""
        self._poll_seconds = poll_seconds
        self._events: list[dict[str, Any]] = []
        self._namespaces, self._allowed = {"default"}, {"*"}
        self._ports = counter(20_000)
        self._is_up = True

    def allow(self, *namespaces: str) -> None:
        self._allowed = set(namespaces)

    def run(self, job: str, services: dict[str, list[str]], *, namespace: str = "default", count: int = 1) -> None:
        """An update is made in place."""
        self._namespaces |= {namespace}
        old = [row for row in self.rows if (row["JobID"], row["Namespace"]) == (job, namespace)]
        ports = sorted({row["Port"] for row in old})[:count]
        ports += [next(self._ports) for _ in range(count - len(ports))]
        self._replace(old, [self.row(job, name, tags, port, namespace) for port in ports for name, tags in services.items()])

    def row(self, job: str, name: str, tags: list[str], port: int, namespace: str = "default") -> dict[str, Any]:
        """A registration in a running allocation."""
        self.allocations.setdefault(f"a{port}", allocation())
        names = {"ID": f"{name}-{port}", "JobID": job, "AllocID": f"a{port}", "Namespace": namespace, "ServiceName": name}
        return names | {"Address": HOST, "Port": port, "Tags": tags, "CreateIndex": port}

    def stop(self, job: str, namespace: str = "default", *, purge: bool = False) -> None:
        stopped = [row for row in self.rows if (row["JobID"], row["Namespace"]) == (job, namespace)]
        for row in stopped if purge else ():
            self.allocations.pop(row["AllocID"], None)
        self._replace(stopped, [])

    def endpoints(self, service: str, namespace: str = "default") -> set[str]:
        return {f"{row['Address']}:{row['Port']}" for row in self._instances(service, namespace)}

    def lose_client(self) -> None:
        self.allocations = dict.fromkeys(self.allocations, allocation("lost"))
        self._replace(self.rows, [])

    @contextmanager
    def without_server(self) -> Iterator[None]:
        self._is_up = False
        yield
        self._is_up = True

    def _replace(self, old: list[dict[str, Any]], new: list[dict[str, Any]]) -> None:
        self.rows = [row for row in self.rows if row not in old] + new
        self._events.append({"Index": self.index + 1, "Events": [{"Payload": {"Service": row}} for row in (*old, *new)]})
        self.index += 1

    def _instances(self, service: str, namespace: str) -> list[dict[str, Any]]:
        return [row for row in self.rows if (row["ServiceName"], row["Namespace"]) == (service, namespace)]

    async def _pause(self) -> None:
        await trio.sleep(self._poll_seconds)
        if not self._is_up:
            raise ConnectionAbortedError

    async def answer(self, request: Request, reply: Reply) -> None:
        if not self._is_up:
            raise ConnectionAbortedError
        query = dict(parse_qsl(urlsplit(request.target).query))
        assert "stale" not in query
        token = request.headers.get("authorization", "").removeprefix("Bearer ")
        allowed = self._allowed if self.is_open or token == self.token else set()
        namespace = query["namespace"]
        if request.path == "/v1/event/stream":
            covered = set(self._namespaces) if namespace == "*" else {namespace}
            return await self._stream(reply, covered if "*" in allowed or covered <= allowed else set())
        is_unknown = token not in {"", self.token} and not self.is_open
        if is_unknown or (namespace != "*" and allowed.isdisjoint({"*", namespace})):
            return await reply.send(403, b"Permission denied")
        kind, _, name = unquote(request.path).removeprefix("/v1/").partition("/")
        if kind == "services" and not allowed:
            return await reply.send(200, b"[]", {"x-nomad-index": "0"})
        with trio.move_on_after(float(query.get("wait", "0s").removesuffix("s"))):
            while self.index <= int(query.get("index", 0)):
                await self._pause()
        headers = {"x-nomad-index": str(self.index)}
        if kind == "services":
            found: object = self._listed(allowed if namespace == "*" else {namespace})
        elif kind == "service":
            found = self._instances(name, namespace)
        else:
            found = self.allocations.get(name, 404)
        if isinstance(found, int):
            return await reply.send(found, b"no allocation")
        return await reply.send(200, json.dumps(found).encode(), headers)

    def _listed(self, namespaces: set[str]) -> list[dict[str, Any]]:
        tags: dict[str, dict[str, set[str]]] = {}
        for row in self.rows:
            if not namespaces.isdisjoint({"*", row["Namespace"]}):
                tags.setdefault(row["Namespace"], {}).setdefault(row["ServiceName"], set()).update(row["Tags"])
        return [
            {"Namespace": namespace, "Services": [{"ServiceName": name, "Tags": sorted(own)} for name, own in services.items()]}
            for namespace, services in tags.items()
        ]

    async def _stream(self, reply: Reply, covered: set[str]) -> None:
        await reply.begin()
        sent = len(self._events)
        while covered:
            await reply.write(b"{}\n")
            heartbeat_at = trio.current_time() + 30
            while trio.current_time() < heartbeat_at:
                await self._pause()
                frames = self._events[sent:]
                sent += len(frames)
                for frame in frames:
                    if frame["Events"] and frame["Events"][0]["Payload"]["Service"]["Namespace"] in covered:
                        await reply.write(json.dumps(frame).encode() + b"\n")
        await trio.sleep(5)  # a real one may close at once, or much later
        await reply.end()


def allocation(status: str = "running", mode: str = "", address: str = "", port: int = 0, to: int = 0) -> dict[str, Any]:
    def given(**fields: object) -> dict[str, object]:
        return {name: value for name, value in fields.items() if value}

    shared = {"Networks": [given(Mode=mode)], "Ports": [given(HostIP=HOST, Value=port, To=to)]}
    network = {"Address": address} if address else None
    return {"ClientStatus": status, "AllocatedResources": {"Shared": shared}, "NetworkStatus": network}
