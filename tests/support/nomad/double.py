"""A double of Nomad's registry. ``sources/nomad/test_nomad.py`` holds it against the real one."""

import json
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count as counter
from typing import Any
from urllib.parse import parse_qsl, unquote, urlsplit

import trio

from tests.support.servers.http_double import Reply, Request

HOSTS = "10.0.0.1", "10.0.0.2"
HOST = HOSTS[0]


class NomadDouble:
    """Another thread may use its controls, so its queries poll."""

    def __init__(self, poll_seconds: float = 0.01) -> None:
        self.url, self.token = "", "the-token"
        self.index = self._raft = 1
        self.rows: list[dict[str, Any]] = []
        self.allocations: dict[str, Any] = {}
        self.jobs: dict[tuple[str, str], dict[str, Any]] = {}
        self.has_broker = True
        self.is_open = False
        """Whether it asks for no token."""
        self._poll_seconds = poll_seconds
        self._events: list[dict[str, Any]] = []
        self._namespaces, self._allowed = {"default"}, {"*"}
        self._ports = counter(20_000)
        self._is_up = True
        self._leases: Counter[tuple[int, str]] = Counter()

    def allow(self, *namespaces: str) -> None:
        self._allowed = set(namespaces)

    def run(self, job: str, services: dict[str, list[str]], *, namespace: str = "default", count: int = 1) -> None:
        """An update is made in place."""
        self._namespaces |= {namespace}
        old = [row for row in self.rows if (row["JobID"], row["Namespace"]) == (job, namespace)]
        ports = sorted({row["Port"] for row in old})[:count]
        ports += [next(self._ports) for _ in range(count - len(ports))]
        group = {"Name": "group", "Count": count, "Services": [{"Name": name, "Tags": tags} for name, tags in services.items()]}
        created = self.jobs.get((namespace, job), {}).get("CreateIndex", self.index)
        self.jobs[namespace, job] = {"Status": "running", "CreateIndex": created, "TaskGroups": [group]}
        self._replace(old, [self.row(job, name, tags, port, namespace) for port in ports for name, tags in services.items()])

    def place(self, job: str, host: int = 0, network: str = "bridge", *, tags: list[str] | None = None, **block: str) -> None:
        """One instance, whose port ``http`` leads to 8080. ``block`` has fields of its service."""
        block = {"PortLabel": "http", **block}
        mode, label, port = block.get("AddressMode", ""), block["PortLabel"], next(self._ports)
        self.jobs["default", job] = {"CreateIndex": self.index, "TaskGroups": [{"Name": "group", "Services": [block]}]}
        addresses = self._network_status(host, network)
        row = self.row(job, job, [f"minuteman.vip=tcp://{job}:80"] if tags is None else tags, port)
        row |= {"ID": f"a{port}-group-group-{job}-{label}", "Address": HOSTS[host], "Port": port if label else 0}
        if mode:
            inside = addresses["AddressIPv6" if mode == "alloc_ipv6" else "Address"]
            row |= {"Address": inside, "Port": 8080 if label == "http" else int(label)}
        ports = [{"Label": "http", "HostIP": HOSTS[host], "Value": port, "To": 8080}]
        resources = {"Shared": {"Networks": [{"Mode": network}], "Ports": ports}}
        self._report(row["AllocID"], AllocatedResources=resources, NetworkStatus=addresses, NodeID=f"n{host}")
        self._replace([], [row])

    def _network_status(self, host: int, network: str) -> dict[str, str]:
        self._leases[host, network] += 1
        number = 1 + self._leases[host, network]
        subnet = {"bridge": "172.26.64", "cni/routed": f"10.200.{host}"}.get(network, "172.30.0")
        return {"Address": f"{subnet}.{number}", "AddressIPv6": f"fd00:a110:c8::{number}"}

    def _report(self, name: str, **fields: object) -> None:
        """A change of an allocation. It does not wake the query for services."""
        self._raft += 1
        report = self.allocations[name] = {**self.allocations[name], **fields, "ModifyIndex": self._raft}
        self._events.append({"Index": self._raft, "Events": [{"Payload": {"Allocation": report}}]})

    def _allocation_of(self, job: str) -> dict[str, Any]:
        return self.allocations[next(row["AllocID"] for row in self.rows if row["JobID"] == job)]

    def mapped(self, job: str) -> str:
        (port,) = self._allocation_of(job)["AllocatedResources"]["Shared"]["Ports"]
        return f"{port['HostIP']}:{port['Value']}"

    def inside(self, job: str) -> str:
        return f"{self._allocation_of(job)['NetworkStatus']['Address']}:8080"

    def reboot(self) -> None:
        """The first host gives out the addresses on its bridge anew."""
        del self._leases[0, "bridge"]
        for name in [row["AllocID"] for row in self.rows if row["Address"] == HOST]:
            self._report(name, NetworkStatus=self._network_status(0, "bridge"))

    def restart_without_broker(self) -> None:
        self.has_broker = False

    def stall(self, job: str) -> None:
        """Its instances stop, and Nomad finds no host for their successors."""
        self._replace([row for row in self.rows if row["JobID"] == job], [])

    def fail(self, job: str) -> None:
        """Its task fails, and Nomad gives up on it."""
        self.jobs["default", job] |= {"Status": "dead", "Type": "service"}
        self.stall(job)

    def run_canary(self, job: str, tags: list[str]) -> None:
        self._replace([], [self.row(job, job, tags, next(self._ports))])

    def promote(self, job: str) -> None:
        old, canary = (row for row in self.rows if row["JobID"] == job)
        self._replace([old], [])
        time.sleep(0.3)  # the clients act in any order
        self._replace([canary], [canary | {"Tags": old["Tags"]}])

    def row(self, job: str, name: str, tags: list[str], port: int, namespace: str = "default") -> dict[str, Any]:
        """A registration in a running allocation."""
        owner = {"ID": f"a{port}", "Namespace": namespace, "TaskGroup": "group", "Job": self.jobs.get((namespace, job))}
        self.allocations.setdefault(f"a{port}", allocation() | owner)
        names = {
            "ID": f"a{port}-group-group-{name}-http",
            "JobID": job,
            "AllocID": f"a{port}",
            "Namespace": namespace,
            "ServiceName": name,
        }
        return names | {"Address": HOST, "Port": port, "Tags": tags, "CreateIndex": port}

    def stop(self, job: str, namespace: str = "default", *, purge: bool = False) -> None:
        stopped = [row for row in self.rows if (row["JobID"], row["Namespace"]) == (job, namespace)]
        self.jobs[namespace, job] = self.jobs[namespace, job] | {"Stop": True}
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
        self._raft += 1
        self._events.append({"Index": self._raft, "Events": [{"Payload": {"Service": row}} for row in (*old, *new)]})
        self.index = self._raft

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
            is_served = self.has_broker and ("*" in allowed or covered <= allowed)
            return await self._stream(reply, covered if is_served else set())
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
        found = self._find(kind, name, namespace, allowed)
        if isinstance(found, int):
            return await reply.send(found, b"no allocation")
        return await reply.send(200, json.dumps(found).encode(), headers)

    def _find(self, kind: str, name: str, namespace: str, allowed: set[str]) -> object:
        """An answer, or the status of an error."""
        match kind:
            case "services":
                return self._listed(allowed if namespace == "*" else {namespace})
            case "service":
                return self._instances(name, namespace)
            case "job":
                return self.jobs.get((namespace, name), 404)
            case "allocations":
                return [{"ID": name, "ModifyIndex": one["ModifyIndex"]} for name, one in self.allocations.items()]
        return self.allocations.get(name, 404)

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
                    if frame["Events"] and next(iter(frame["Events"][0]["Payload"].values()))["Namespace"] in covered:
                        await reply.write(json.dumps(frame).encode() + b"\n")
        await trio.sleep(5 if self.has_broker else 0)  # a real one may close at once, or much later
        await reply.end()


def allocation(status: str = "running", mode: str = "", address: str = "", port: int = 0, to: int = 0) -> dict[str, Any]:
    def given(**fields: object) -> dict[str, object]:
        return {name: value for name, value in fields.items() if value}

    shared = {"Networks": [given(Mode=mode)], "Ports": [given(HostIP=HOST, Value=port, To=to)]}
    network = {"Address": address} if address else None
    return {"ClientStatus": status, "AllocatedResources": {"Shared": shared}, "NetworkStatus": network, "ModifyIndex": 1}
