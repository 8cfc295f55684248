"""Within two minutes, a source has its registry's present state, or its status says why not.

The doubles run on the virtual clock, with default settings. The tests with real servers shorten the intervals.
A restart of the registry must also cost no connection. ``kernel/test_registry_restarts.py`` shows that with real clients.
"""

import json
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random

import pytest
import trio
import trustme

from pyminuteman.etcd.client import EtcdClient, EtcdCredentials
from pyminuteman.etcd.errors import EtcdError
from pyminuteman.etcd.mirror import PrefixMirror
from pyminuteman.http_client import HttpClient, HttpError, HttpOptions
from pyminuteman.membership import MembershipConfig
from pyminuteman.sources.base import Source, SourceState
from pyminuteman.sources.consul import audit
from pyminuteman.sources.consul.source import ConsulSource
from pyminuteman.sources.docker import listening
from pyminuteman.sources.etcd import EtcdSource
from tests.contracts.registries import (
    HOST,
    REGISTRIES,
    Consul,
    Document,
    Etcd,
    Kubernetes,
    Nomad,
    Proxy,
    Registry,
    entry,
    send_json,
)
from tests.controller.kernel_rig import Rig
from tests.controller.virtual_cluster import open_cluster
from tests.sources.unix_server import collecting, serving
from tests.support.consul_server import real_consul
from tests.support.etcd import needs_etcd, own_etcd, put
from tests.support.servers.http_double import Reply, Request
from tests.support.virtual_time import on_virtual_clock, running
from tests.support.waiting import until_async

__all__ = ["own_etcd", "real_consul"]

OLD, NEW = [8001], [9001]
VERSION = 500
LIMIT_SECONDS = 110
"""A node reports a failure up to ten seconds after its source."""
every_registry = pytest.mark.parametrize("kind", REGISTRIES)


@pytest.fixture(autouse=True)
def no_probes_of_containers(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuses(_place: object) -> bool:
        return False

    monkeypatch.setattr(listening, "_refuses", refuses)


def ports_of(state: SourceState) -> list[int]:
    return sorted(backend.port for vip in state.vips for backend in vip.backends if backend.weight)


async def soon(condition, seconds: int = LIMIT_SECONDS) -> None:
    for _ in range(seconds):
        await trio.sleep(1)
        if condition():
            return
    pytest.fail(f"it does not hold after {seconds} s")


@dataclass
class Reading:
    registry: Registry
    proxy: Proxy
    source: Source
    states: list[SourceState]
    requests: list[Request]

    async def has(self, ports: list[int], seconds: int = LIMIT_SECONDS) -> None:
        await soon(lambda: self.states and ports_of(self.states[-1]) == sorted(ports), seconds)

    async def is_good(self) -> None:
        await soon(lambda: not self.source.status.failures)

    async def fails_and_removes_nothing(self) -> None:
        status, states = self.source.status, len(self.states)
        await soon(lambda: status.failures and status.reason)
        since = status.failing_since
        await trio.sleep(120)
        assert (status.failing_since, len(self.states)) == (since, states)


@asynccontextmanager
async def reading(
    registry: Registry, directory: Path, ports: list[int] = OLD, tls: ssl.SSLContext | None = None, **http: Path
) -> AsyncIterator[Reading]:
    async def handle(request: Request, reply: Reply) -> None:
        await (registry.answer if registry.has_leader else registry.answer_without_leader)(request, reply)

    registry.fill(ports, VERSION)
    options = HttpOptions(unix_socket=directory / "proxy.sock", **http)
    source = registry.source(f"{'https' if tls else 'http'}://registry.invalid", options)
    with trio.socket.socket(trio.socket.AF_UNIX) as door:
        await door.bind(str(options.unix_socket))
        door.listen()
        async with serving(handle, directory, tls) as server:
            proxy = Proxy(partial(trio.open_unix_socket, server.path))
            forward = partial(trio.serve_listeners, proxy.serve, [trio.SocketListener(door)])
            async with running(forward), collecting(source) as states:
                read = Reading(registry, proxy, source, states, server.requests)
                await read.has(ports)
                await trio.sleep(2)
                yield read


@every_registry
@pytest.mark.parametrize("version", [VERSION + 9, VERSION - 9], ids=["changed", "restored"])
@on_virtual_clock
async def test_a_change_arrives_although_a_proxy_has_stalled_the_open_connections(kind, version, tmp_path) -> None:
    async with reading(kind(), tmp_path) as read:
        read.proxy.stall()
        read.registry.fill(NEW, version)
        await read.has(NEW)


@every_registry
@on_virtual_clock
async def test_a_proxy_that_forwards_nothing_is_reported(kind, tmp_path) -> None:
    async with reading(kind(), tmp_path) as read:
        read.proxy.is_stalled = True
        read.proxy.stall()
        await read.fails_and_removes_nothing()
        read.registry.fill(NEW, VERSION)
        read.proxy.is_stalled = False
        await read.has(NEW)
        await read.is_good()


@every_registry
@on_virtual_clock
async def test_a_lost_leader_is_reported(kind, tmp_path) -> None:
    async with reading(kind(), tmp_path) as read:
        read.registry.lose_leader(read.proxy)
        await read.fails_and_removes_nothing()
        read.registry.has_leader = True
        await read.is_good()


async def reinstall(read: Reading, ports: list[int]) -> None:
    read.registry.has_leader = False
    read.proxy.cut()
    await trio.sleep(5)
    read.registry.fill(ports, VERSION)
    read.registry.has_leader = True
    read.proxy.cut()


@every_registry
@on_virtual_clock
async def test_a_server_that_is_filled_anew_up_to_the_same_version_is_read_again(kind, tmp_path) -> None:
    async with reading(kind(), tmp_path) as read:
        await reinstall(read, NEW)
        await read.has(NEW)
        await read.is_good()


@every_registry
@on_virtual_clock
async def test_a_restart_of_the_registry_takes_no_backend_out_on_either_host(kind, tmp_path) -> None:
    async def keeps_its_backends(seconds: int) -> None:
        for _ in range(4 * seconds):
            await trio.sleep(0.25)
            assert [node.kernel.weights() for node in cluster.nodes] == [{1: 1}, {1: 1}]

    async with reading(kind(), tmp_path) as read, open_cluster() as cluster:
        cluster.config = MembershipConfig(heartbeat_interval_seconds=2)
        for _ in range(2):
            source = read.registry.source("http://registry.invalid", HttpOptions(unix_socket=tmp_path / "proxy.sock"))
            await cluster.start(source, Rig(max_loss_percent=100))  # the guard must not be what saves them
        await soon(lambda: all(node.kernel.weights() for node in cluster.nodes))
        read.proxy.is_stalled = True
        read.proxy.cut()
        await keeps_its_backends(25)
        read.proxy.is_stalled = False
        read.registry.lose_leader(read.proxy)  # it answers before it is ready
        read.proxy.cut()
        await keeps_its_backends(15)
        assert all(node.source.status.failures for node in cluster.nodes)
        read.registry.has_leader = True
        with trio.fail_after(LIMIT_SECONDS):
            while any(node.source.status.failures for node in cluster.nodes):
                await keeps_its_backends(1)
        await keeps_its_backends(5)


@pytest.mark.parametrize("kind", [Consul, Nomad, Etcd, Kubernetes])
@on_virtual_clock
async def test_a_restore_that_breaks_no_connection_is_noticed(kind, tmp_path) -> None:
    async with reading(kind(), tmp_path) as read:
        read.registry.fill(NEW, VERSION - 9)
        await read.has(NEW)


@on_virtual_clock
async def test_an_api_server_that_outlives_a_restore_is_listed_and_reported(tmp_path) -> None:
    cluster = Kubernetes()
    async with reading(cluster, tmp_path) as read:
        cluster.cached_version = VERSION
        cluster.fill(NEW, VERSION - 9)
        await read.has(NEW)
        await read.fails_and_removes_nothing()
        assert "before a restore" in read.source.status.reason
        cluster.cached_version = 0
        await read.is_good()


@on_virtual_clock
async def test_a_new_etcd_is_noticed_although_its_first_hundred_keys_are_the_same(tmp_path) -> None:
    ports = list(range(8001, 8111))
    async with reading(Etcd(), tmp_path, ports) as read:
        ports[105] = 9001
        await reinstall(read, ports)
        await read.has(ports)
        ports[-1] = 9002
        read.proxy.stall()
        read.registry.fill(ports, VERSION)
        await read.has(ports)


@pytest.mark.parametrize("hide_outage", [Proxy.stall, Proxy.cut])
@on_virtual_clock
async def test_a_hidden_refill_that_repeats_the_whole_sample_waits_for_the_audit(hide_outage, tmp_path) -> None:
    ports = list(range(8001, 8111))
    async with reading(Etcd(), tmp_path, ports) as read:
        await trio.sleep(130)
        counters = read.source.status.counters
        assert (counters["readings"], counters["watches"], counters["failures"]) == (1, 3, 0)
        assert not any("grpc-timeout" in request.headers for request in read.requests), "etcd counts that end as a failure"
        ports[105] = 9001
        hide_outage(read.proxy)
        read.registry.fill(ports, VERSION)
        await read.has(ports, 40 * 60)


@on_virtual_clock
async def test_a_refillable_mirror_reads_everything_after_any_broken_watch(tmp_path) -> None:
    async def follow() -> None:
        while True:
            with suppress(EtcdError):
                await mirror.follow(lambda _: None)

    async with reading(Etcd(), tmp_path, list(range(8001, 8111))) as read:
        options = HttpOptions(unix_socket=tmp_path / "proxy.sock")
        async with EtcdClient(["http://registry.invalid"], options) as client:
            mirror = PrefixMirror(client, b"/vips/", Random(0), is_refillable=True)  # noqa: S311
            async with running(follow):
                await soon(lambda: mirror.watches)
                read.proxy.cut()
                await soon(lambda: mirror.readings == 2, 5)


@on_virtual_clock
async def test_a_token_from_before_a_restore_of_etcd_is_given_up(tmp_path) -> None:
    class WithLogin(Etcd):
        def source(self, url, http):
            return EtcdSource([url], "/vips/", http, EtcdCredentials("reader", tmp_path / "password"))

        async def answer(self, request, reply):
            if request.path == "/v3/auth/authenticate":
                return await send_json(reply, {"token": str(self.version)})
            if "authorization" not in request.headers:
                return await send_json(reply, {"code": 3, "message": "etcdserver: user name is empty"}, 400)
            if int(request.headers["authorization"]) > self.version:
                await trio.sleep_forever()
            return await super().answer(request, reply)

    (tmp_path / "password").write_text("secret")
    async with reading(WithLogin(), tmp_path) as read:
        read.registry.fill(NEW, VERSION - 9)
        await read.has(NEW)


@on_virtual_clock
async def test_a_new_document_with_the_old_etag_arrives_within_five_minutes(tmp_path) -> None:
    document = Document()
    document.etag = '"same"'
    async with reading(document, tmp_path) as read:
        document.fill(NEW, VERSION)
        await read.has(NEW, 295)
        assert sum("if-none-match" not in request.headers for request in read.requests) == 2


@every_registry
@on_virtual_clock
async def test_an_idle_source_makes_few_requests(kind, tmp_path) -> None:
    services, minutes = 8, 5
    async with reading(kind(), tmp_path, list(range(8001, 8001 + services))) as read:
        read.requests.clear()
        await trio.sleep(60 * minutes)
        assert len(read.requests) / minutes <= kind.idle_requests + services * kind.idle_requests_per_service
        assert read.source.status.counters["failures"] == 0


class Credentials:
    """A client's files, and a server's context that accepts only the newest certificate."""

    def __init__(self, directory: Path) -> None:
        self.files = {name: directory / name for name in ("ca_file", "certificate_file", "key_file", "token_file")}
        self.tls = self.renew("old")
        self.tls.sni_callback = lambda connection, *_: setattr(connection, "context", self._newest)

    def renew(self, token: str) -> ssl.SSLContext:
        authority = trustme.CA()
        client = authority.issue_cert("client.invalid")
        authority.cert_pem.write_to_path(self.files["ca_file"])
        client.cert_chain_pems[0].write_to_path(self.files["certificate_file"])
        client.private_key_pem.write_to_path(self.files["key_file"])
        self.files["token_file"].write_text(token)
        self._newest = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._newest.verify_mode = ssl.CERT_REQUIRED
        authority.issue_cert("registry.invalid").configure_cert(self._newest)
        authority.configure_trust(self._newest)
        return self._newest


@every_registry
@on_virtual_clock
async def test_renewed_tokens_and_certificates_are_used(kind, tmp_path) -> None:
    credentials = Credentials(tmp_path)
    async with reading(kind(), tmp_path, tls=credentials.tls, **credentials.files) as read:
        credentials.renew("new")
        await reinstall(read, NEW)
        await read.has(NEW)
        assert read.requests[-1].headers["authorization"].endswith("new")


@on_virtual_clock
async def test_a_half_written_renewal_leaves_the_previous_certificate_in_use(tmp_path) -> None:
    credentials = Credentials(tmp_path)
    client = HttpClient("https://registry.invalid", HttpOptions(unix_socket=tmp_path / "http.sock", **credentials.files))
    async with client:
        credentials.files["key_file"].write_text("")
        with pytest.raises(HttpError, match=r"the previous certificates are still in use: .*key_file"):
            await client.json("GET", "/")
        async with serving(Document().answer, tmp_path, credentials.tls), client.stream("GET", "/") as begun:
            credentials.renew("new")
            assert await client.json("GET", "/") == {"vip": []}
            assert await begun.read() == b'{"vip": []}', "an open request outlives the renewal"


@pytest.mark.parametrize(
    ("status", "body", "cause"),
    [
        (404, b"404 page not found", "enable-grpc-gateway"),
        (400, b"CommonName of client sending a request against gateway will be ignored", "common name"),
    ],
)
@on_virtual_clock
async def test_an_etcd_member_with_an_unusable_gateway_is_named_and_passed_over(status, body, cause, tmp_path) -> None:
    etcd = Etcd()
    etcd.fill(OLD, VERSION)

    async def handle(request: Request, reply: Reply) -> None:
        await (reply.send(status, body) if request.headers["host"] == "bad.invalid" else etcd.answer(request, reply))

    async with serving(handle, tmp_path) as server:
        alone = EtcdSource(["http://bad.invalid"], "/vips/", server.http)
        both = EtcdSource(["http://bad.invalid", "http://good.invalid"], "/vips/", server.http)
        async with collecting(alone), collecting(both) as states:
            await trio.sleep(1)
            assert cause in alone.status.reason
            assert list(map(ports_of, states)) == [OLD]


# -- real servers --


@asynccontextmanager
async def proxy_to(port: int) -> AsyncIterator[tuple[Proxy, str]]:
    proxy = Proxy(partial(trio.open_tcp_stream, "127.0.0.1", port))
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with running(partial(trio.serve_listeners, proxy.serve, listeners)):
        yield proxy, f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}"


@needs_etcd
@pytest.mark.trio
async def test_a_real_etcd_is_reinstalled_behind_a_stalled_proxy(own_etcd) -> None:
    async def fill(port: int) -> None:
        async with EtcdClient([own_etcd.url]) as client:
            await put(client, b"/vips/web", json.dumps(entry(1, port)).encode())

    await fill(*OLD)
    async with proxy_to(own_etcd.client_port) as (proxy, url):
        source = EtcdSource([url], "/vips/", HttpOptions(timeout_seconds=0.5), idle_seconds=0.5)
        async with collecting(source) as states:
            await until_async(lambda: states and source.status.counters["watches"])
            proxy.is_stalled = True
            proxy.stall()
            own_etcd.kill()
            own_etcd.wipe()
            own_etcd.start()
            await fill(*NEW)
            proxy.is_stalled = False
            await until_async(lambda: list(map(ports_of, states)) == [OLD, NEW])


@pytest.mark.trio
async def test_each_kind_of_change_in_a_real_consul_gets_past_a_stalled_proxy(real_consul, monkeypatch) -> None:
    def register(port: int, address: str, status: str) -> None:
        instance = {"Service": "web", "Port": port, "Tags": ["minuteman.vip=tcp://11.0.0.1:80"]}
        check = {"CheckID": "own", "Name": "own", "Status": status}
        real_consul.ask("PUT", "catalog/register", {"Node": "far", "Address": address, "Service": instance, "Check": check})

    monkeypatch.setattr(audit, "_INTERVAL_SECONDS", 0.1)
    register(8001, HOST, "passing")
    async with proxy_to(real_consul.port) as (proxy, url):
        source = ConsulSource(url, http=HttpOptions(timeout_seconds=0.5))
        async with collecting(source) as states:
            await until_async(lambda: states)
            for change in ((9001, HOST, "passing"), (9001, "10.0.0.2", "passing"), (9001, "10.0.0.2", "critical")):
                await trio.sleep(0.3)  # for the next query to block
                states.clear()
                proxy.stall()
                register(*change)
                await until_async(lambda: states)
            assert ports_of(states[-1]) == []
