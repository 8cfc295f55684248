"""VIPs of Services: one suite, for a double of the API and for a real API server; and what only a double can be asked for."""

import json
import os
import shutil
import subprocess
import tempfile
from base64 import b64encode
from collections import deque
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio

from pyminuteman.errors import ConfigurationError
from pyminuteman.ipvs.service import flag_names
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.kubernetes import watching
from pyminuteman.sources.kubernetes.access import ServerAccess
from pyminuteman.sources.kubernetes.source import KubernetesOptions, KubernetesSource
from pyminuteman.sources.options import parse_source
from tests.sources.support import SteadyClock, reading, record_failures, settled, steady_clock
from tests.support.documents import typed
from tests.support.gate import open_gate
from tests.support.kubernetes_clusters import (
    PAGE,
    Cluster,
    DoubleCluster,
    Hand,
    Json,
    RealCluster,
    block,
    endpoints,
    path_of,
    service,
    versioned,
)
from tests.support.registry_site import HOSTS, REGISTRY, SERVER_PORT, VIP, open_site
from tests.support.servers.http_double import Fault
from tests.support.servers.kubernetes_server import ADMIN, KubernetesServer, why_no_kubernetes
from tests.support.waiting import until_async

__all__ = ["steady_clock"]

KEY = "tcp://10.96.1.1:80"


@pytest.fixture(scope="module")
def server() -> Iterator[KubernetesServer]:
    reason = why_no_kubernetes()
    if reason and "PMM_KUBERNETES" in os.environ:
        pytest.fail(reason)
    if reason:
        pytest.skip(reason)
    with tempfile.TemporaryDirectory(prefix="pmm-kubernetes-") as directory, KubernetesServer(Path(directory)) as found:
        yield found


@pytest.fixture
async def real(server: KubernetesServer, tmp_path: Path) -> AsyncIterator[RealCluster]:
    cluster = RealCluster(server, tmp_path)
    await cluster.let_in(may_read=True)
    yield cluster
    await cluster.clean()


@pytest.fixture
async def double() -> AsyncIterator[DoubleCluster]:
    async with DoubleCluster().serving() as cluster:
        await cluster.let_in(may_read=True)
        yield cluster


@pytest.fixture(params=["double", pytest.param("real", marks=pytest.mark.servers)])
def cluster(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


def source_of(cluster: Cluster, url: str = "", **options: Any) -> KubernetesSource:
    access = ServerAccess(url or cluster.url, cluster.http)
    return KubernetesSource(access, KubernetesOptions(**options), random=Random(1), backoff=Backoff(0.02, 0.2))  # noqa: S311


def shown(state: SourceState) -> dict[str, list[str]]:
    """Without the API server's own Service, which each real one has."""
    found = {str(vip.key): [f"{backend.key}*{backend.weight}" for backend in vip.backends] for vip in state.vips}
    found.pop("tcp://10.96.0.1:443", None)
    return found


async def comes(states: AsyncIterator[SourceState], expected: dict[str, list[str]]) -> SourceState:
    """Wait for that state; others may come before it."""
    return await settled(states, lambda state: shown(state) == expected, 20)


# -- for both ----------------------------------------------------------------------------------------------------------

WEB = service("web", clusterIP="10.96.1.1")
READY = {"10.244.0.5": "ready"}
BACKEND = ["10.244.0.5:8080*1"]


@pytest.mark.parametrize(
    ("one", "addresses"),
    [
        (WEB, ["10.96.1.1:80"]),
        (service("web", clusterIP="10.96.1.1", type="NodePort"), ["10.96.1.1:80"]),
        (service("web", clusterIP="10.96.1.1", externalIPs=["192.0.2.7"]), ["10.96.1.1:80", "192.0.2.7:80"]),
        (service("web", clusterIP="10.96.1.1", type="LoadBalancer"), ["10.96.1.1:80", "192.0.2.8:80"]),
        (service("web", clusterIP="None"), []),
        (service("web", type="ExternalName", externalName="example.org"), []),
        (service("web", clusterIP="10.96.1.1", labels={"service.kubernetes.io/service-proxy-name": "other"}), []),
        (
            service(
                "web", clusterIP="10.96.1.1", type="LoadBalancer", externalIPs=["192.0.2.7"], externalTrafficPolicy="Local"
            ),
            ["10.96.1.1:80"],
        ),
        (
            service("web", clusterIP="10.96.1.1", type="LoadBalancer", loadBalancerSourceRanges=["192.0.2.0/24"]),
            ["10.96.1.1:80"],
        ),
    ],
    ids=lambda value: "-".join(map(str, value["spec"].values())) if isinstance(value, dict) else "",
)
@pytest.mark.trio
async def test_kinds_of_services(cluster: Cluster, one: Json, addresses: list[str]) -> None:
    hand = Hand(cluster)
    await hand.write(one, endpoints("web", READY))
    if one["spec"].get("type") == "LoadBalancer":
        await hand.balance("web", {"ip": "192.0.2.8"}, {"hostname": "lb.example.org"})
    async with reading(source_of(cluster), 60) as states:
        state = await anext(states)
    assert shown(state) == {f"tcp://{address}": BACKEND for address in addresses}
    assert {vip.principal for vip in state.vips} <= {"default"}


@pytest.mark.trio
async def test_endpoints_come_and_go(cluster: Cluster) -> None:
    hand = Hand(cluster)
    await hand.write(WEB)
    source = source_of(cluster)
    async with reading(source) as states:
        await comes(states, {KEY: []})
        for how, weight in (("ready", 1), ("unready", 0), ("ready", 1), ("terminating", 0), ("ready", 1)):
            await hand.write(endpoints("web", {"10.244.0.5": how, "10.244.0.6": "ready"}))
            await comes(states, {KEY: [f"10.244.0.5:8080*{weight}", "10.244.0.6:8080*1"]})
        await hand.write(endpoints("web", {"10.244.0.7": "ready"}, "web-2", port=9090))
        await hand.write(endpoints("web", {"10.244.0.6": "ready"}))
        await comes(states, {KEY: ["10.244.0.6:8080*1", "10.244.0.7:9090*1"]})
        await hand.delete(endpoints("web", {}, "web-2"))
        await comes(states, {KEY: ["10.244.0.6:8080*1"]})
        await hand.delete(WEB)
        await comes(states, {})
    assert (source.status.reason, source.status.counters["failures"], source.status.counters["lists"]) == ("", 0, 2)


@pytest.mark.trio
async def test_affinity_is_persistence(cluster: Cluster) -> None:
    affinity = {"clientIP": {"timeoutSeconds": 600}}
    await Hand(cluster).write(service("web", clusterIP="10.96.1.1", sessionAffinity="ClientIP", sessionAffinityConfig=affinity))
    async with reading(source_of(cluster), 60) as states:
        (vip,) = [vip for vip in (await anext(states)).vips if str(vip.key) == KEY]
        assert vip.settings.persistence is not None
        assert vip.settings.persistence.timeout_seconds == 600


@pytest.mark.trio
async def test_an_api_server_outage_keeps_the_last_state(cluster: Cluster) -> None:
    hand = Hand(cluster)
    await hand.write(WEB, endpoints("web", READY))
    source = source_of(cluster)
    async with reading(source) as states:
        await comes(states, {KEY: BACKEND})
        told = source.status.counters["states"]
        await cluster.go_away()
        await until_async(lambda: source.status.failures >= 2)
        assert source.status.counters["states"] == told
        await cluster.come_back()
        await until_async(lambda: source.status.failures == 0)
        await hand.write(endpoints("web", {"10.244.0.5": "unready"}))
        await comes(states, {KEY: ["10.244.0.5:8080*0"]})


@pytest.mark.kernel(timeout=900)
@pytest.mark.skipif("PMM_KUBERNETES" not in os.environ, reason="it takes minutes, so only make test-kubernetes runs it")
def test_a_restart_of_the_api_server_fails_no_connection(tmp_path: Path) -> None:
    on_the_network = "--bind-address=0.0.0.0", "--advertise-address=127.0.0.1"  # the certificate is for the second
    with (
        open_site(tmp_path) as site,
        site.namespaces.inside(REGISTRY),
        KubernetesServer(tmp_path, extra=on_the_network) as server,
    ):
        pods = endpoints("web", {site.address(host): "ready" for host in HOSTS}, port=SERVER_PORT)
        for written in (service("web", externalIPs=[VIP]), pods):
            server.ask("POST", path_of(written, RealCluster.slices), versioned(written, RealCluster.slices))
        (tmp_path / "token").write_text(ADMIN)
        url = server.url.replace("127.0.0.1", site.address(REGISTRY))
        site.start_servers()
        site.start_daemons(dict.fromkeys(HOSTS, f"kubernetes:{url}?insecure=yes&token-file={tmp_path}/token"))
        server.stop()
        site.wait_for_sources(*HOSTS, is_failing=True)
        server.launch()
        server.wait_ready()
        site.wait_for_sources(*HOSTS, is_failing=False)
        site.expect_both_servers()


@pytest.mark.trio
async def test_an_expired_watch_causes_a_new_list(cluster: Cluster) -> None:
    hand = Hand(cluster)
    await hand.write(WEB, endpoints("web", READY))
    cluster.http = replace(cluster.http, timeout_seconds=60)  # for as long as the gate is closed
    async with open_gate(cluster.url) as gate:
        source = source_of(cluster, gate.url)
        async with reading(source) as states:
            await comes(states, {KEY: BACKEND})
            await until_async(lambda: source.status.counters["watches"] >= 2)
            await trio.sleep(1.1)  # a watch that ends sooner is a failure, after which all is listed anyway
            gate.close()
            await hand.write(endpoints("web", {"10.244.0.5": "unready"}))
            await hand.delete(endpoints("web", {}))
            await hand.write(endpoints("web", {"10.244.0.6": "ready"}, "web-2"))
            await cluster.forget()
            gate.open()
            await comes(states, {KEY: ["10.244.0.6:8080*1"]})
        assert source.status.counters["expired"] >= 1
        assert source.status.counters["failures"] == 0


@pytest.mark.trio
async def test_a_watch_goes_on_from_its_bookmark(steady_clock: SteadyClock, cluster: Cluster) -> None:
    """Where all that changes is nobody's business here, the version would grow old, and be gone one day."""
    del steady_clock
    hand = Hand(cluster)
    await hand.write(WEB, endpoints("web", READY))
    source = source_of(cluster, watch_seconds=cluster.watch_seconds)
    async with reading(source) as states:
        await comes(states, {KEY: BACKEND})
        await until_async(lambda: source.status.counters["watches"] >= 2)
        hidden = endpoints("other", READY)
        hidden["metadata"]["labels"]["service.kubernetes.io/headless"] = ""
        await hand.write(hidden)
        await until_async(lambda: source.status.counters["bookmarks"] >= 1 and source.status.counters["watches"] >= 4)
        assert source.status.counters["events"] == 0
        await hand.write(endpoints("web", {"10.244.0.5": "unready"}))
        await comes(states, {KEY: ["10.244.0.5:8080*0"]})
    assert (source.status.counters["lists"], source.status.counters["failures"]) == (2, 0)


@pytest.mark.trio
async def test_a_token_may_lose_its_rights(monkeypatch: pytest.MonkeyPatch, cluster: Cluster) -> None:
    reasons = record_failures(monkeypatch)
    hand = Hand(cluster)
    await hand.write(WEB, endpoints("web", READY))
    source = source_of(cluster, watch_seconds=1)
    async with reading(source) as states:
        await comes(states, {KEY: BACKEND})
        told = source.status.counters["states"]
        await cluster.let_in(may_read=False)
        forbidden, both = 'is forbidden: User "minuteman" cannot', {"services", "endpointslices"}
        await until_async(lambda: {reason.partition(":")[0] for reason in reasons if forbidden in reason} == both)
        await hand.write(endpoints("web", {"10.244.0.5": "unready"}))
        assert source.status.counters["states"] == told
        await cluster.let_in(may_read=True)
        await comes(states, {KEY: ["10.244.0.5:8080*0"]})
        await until_async(lambda: source.status.failures == 0)


@pytest.mark.trio
async def test_more_slices_than_a_list_has_in_one_part(cluster: Cluster) -> None:
    await cluster.fill(*(service(f"s{at}", clusterIP=f"10.96.2.{at}") for at in range(60)))
    await cluster.fill(*(endpoints(f"s{at % 60}", {f"10.244.1.{at // 60}": "ready"}, f"e{at}") for at in range(600)))
    async with reading(source_of(cluster), 60) as states:
        first = await anext(states)
        assert shown(first) == {
            f"tcp://10.96.2.{at}:80": [f"10.244.1.{number}:8080*1" for number in range(10)] for at in range(60)
        }
        await Hand(cluster).write(endpoints("s50", {"10.244.1.0": "unready"}, "e50"))
        second = await anext(states)
    before = {vip.key: vip for vip in first.vips}
    assert [str(vip.key) for vip in second.vips if vip is not before[vip.key]] == ["tcp://10.96.2.50:80"]


# -- for the double ----------------------------------------------------------------------------------------------------


@pytest.mark.trio
async def test_the_version_of_slices_that_the_server_has_is_read_also_when_it_changes(double: DoubleCluster) -> None:
    double.groups["endpointslices"] = "/apis/discovery.k8s.io/v1beta1"
    await double.fill(WEB, endpoints("web", READY))
    source = source_of(double, watch_seconds=0.5)
    async with reading(source) as states:
        await comes(states, {KEY: BACKEND})
        double.groups["endpointslices"] = "/apis/discovery.k8s.io/v1"
        await double.fill(endpoints("web", {"10.244.0.5": "unready"}))
        await comes(states, {KEY: ["10.244.0.5:8080*0"]})
        await until_async(lambda: source.status.failures == 0)


@pytest.mark.trio
async def test_lists_come_in_parts(double: DoubleCluster) -> None:
    double.limit = 2
    await double.fill(*(service(f"s{at}") for at in range(5)))
    async with reading(source_of(double)) as states:
        assert len((await anext(states)).vips) == 5
    parts = [query["continue"].split()[1] for path, query in double.requests if "continue" in query]
    assert parts == ["2", "4"]


@pytest.mark.parametrize(
    ("path", "fault", "said"),
    [
        ("/services", Fault(status=500, body=b"it is broken"), "answered 500: it is broken"),
        ("/services", Fault(status=503, body=b'{"kind": "Status", "message": "starting"}'), "services: 503: starting"),
        ("/services", Fault(hang=True), "ReadTimeout"),
        ("/services", Fault(cut_after=5), "/api/v1/services: "),
        ("/services", Fault(end_after=5), "the answer is not JSON"),
        ("/endpointslices", Fault(piece=1, pause_seconds=0.1), "endpointslices: no complete list within 1.8 s"),
        ("/services?watch", Fault(hang=True), "services: the watch did not begin within 0.3 s"),
        ("/services?watch", Fault(cut_after=0), "services: the watch ended at once"),
        ("/services?watch", Fault(body=b"[]\n"), "contains a malformed event"),
        ("/services?watch", Fault(status=410), "services: the list's resource version has already expired (410 Gone)"),
        ("/services?watch", Fault(body=b'{"type":"ERROR","object":{"code":500,"message":"etcd is full"}}\n'), "etcd is full"),
    ],
)
@pytest.mark.trio
async def test_api_server_failures_are_reported_and_retried(
    steady_clock: SteadyClock,
    monkeypatch: pytest.MonkeyPatch,
    double: DoubleCluster,
    *,
    path: str,
    fault: Fault,
    said: str,
) -> None:
    del steady_clock
    reasons = record_failures(monkeypatch)
    await double.fill(WEB, endpoints("web", READY))
    double.faults[path] = deque([fault])
    double.http = replace(double.http, timeout_seconds=0.3)
    source = source_of(double)
    async with reading(source) as states:
        await comes(states, {KEY: BACKEND})
        await until_async(lambda: source.status.counters["failures"] > 0 and source.status.failures == 0)
    assert said in "\n".join(reasons)
    assert source.status.counters["states"] == 1


@pytest.mark.trio
async def test_a_server_that_asks_for_a_pause_gets_it(double: DoubleCluster) -> None:
    double.faults["/services"] = deque([Fault(status=429, headers={"retry-after": "1"})])
    begun = trio.current_time()
    async with reading(source_of(double)) as states:
        await anext(states)
    assert trio.current_time() - begun >= 1


@pytest.mark.trio
async def test_lists_and_events_have_limits(double: DoubleCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    await double.fill(WEB, endpoints("web", READY))
    source = source_of(double)
    async with reading(source) as states:
        await comes(states, {KEY: BACKEND})
        monkeypatch.setattr(watching, "EVENT_MAX_BYTES", 10)
        monkeypatch.setattr(watching, "OBJECTS_MAX", 1)
        await double.go_away()
        await double.come_back()
        await until_async(lambda: source.status.failures == 0)
        await double.fill(service("other"))
        await until_async(lambda: "services: there are more than 1" in source.status.reason)
        assert source.status.counters["states"] == 1
        monkeypatch.undo()
        await until_async(lambda: source.status.failures == 0)
        assert len((await anext(states)).vips) == 2


@pytest.mark.trio
async def test_an_object_that_cannot_be_understood_costs_no_vip(double: DoubleCluster) -> None:
    await double.fill(WEB, endpoints("web", READY))
    async with reading(source_of(double)) as states:
        await comes(states, {KEY: BACKEND})
        await double.fill(service("web", clusterIP="10.96.1.300"), service("strange", clusterIP="here"))
        state = await settled(states, lambda state: len(state.problems) == 2)
        assert shown(state) == {KEY: BACKEND}
        assert state.unknown == {None}
        assert [str(problem) for problem in state.problems] == [
            "Service default/strange: 'here' is not an IP address; until it is fixed, no VIP that it may refer to is removed",
            "Service default/web: '10.96.1.300' is not an IP address; until it is fixed, it stays as it was",
        ]


# -- as people write it ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("kubernetes:/nowhere/config", "/nowhere/config: cannot be read: No such file"),
        ("kubernetes:https://127.0.0.1:1?ca=/nowhere", "/nowhere: TLS"),
        ("kubernetes:https://127.0.0.1:1?context=x", "option 'context': there are ca, cert"),
        ("kubernetes:https://127.0.0.1:1?scheduler=a%20b", "source kubernetes: scheduler: "),
        ("kubernetes:https://127.0.0.1:1?scheduler=wrrr", "did you mean 'wrr'"),
        ("kubernetes:https://127.0.0.1:1?flags=mh-port", "flags: flag 'mh-port' is not one of the flags of scheduler wlc"),
    ],
)
def test_invalid_kubernetes_specs_are_rejected(text: str, said: str) -> None:
    with pytest.raises(ConfigurationError) as caught:
        parse_source(text)
    assert said in str(caught.value)


def test_a_place_may_have_a_scheduler() -> None:
    source = parse_source("kubernetes:https://me:pw@127.0.0.1:1?scheduler=RR&timeout=3")
    assert isinstance(source, KubernetesSource)
    assert (source.name, source.options.scheduler) == ("kubernetes:https://127.0.0.1:1", "rr")


@pytest.mark.parametrize(
    ("options", "flags"),
    [
        ("scheduler=mh", ["mh-port"]),
        ("scheduler=mh&flags=", []),
        ("scheduler=sh", []),
        ("scheduler=sh&flags=sh-port,sh-fallback", ["sh-fallback", "sh-port"]),
    ],
)
@pytest.mark.trio
async def test_the_schedulers_flags(double: DoubleCluster, tmp_path: Path, options: str, flags: list[str]) -> None:
    await Hand(double).write(WEB)
    (tmp_path / "token").write_text(ADMIN)
    async with reading(parse_source(f"kubernetes:{double.url}?token-file={tmp_path}/token&{options}"), 60) as states:
        (vip,) = (await anext(states)).vips
    assert flag_names(vip.settings.scheduler, vip.settings.flags) == flags


# -- the page ----------------------------------------------------------------------------------------------------------


def issue_token(server: KubernetesServer) -> None:
    """Fill in Secrets as the token controller does, which this cluster lacks. The API server itself signs the token."""
    namespace = "/api/v1/namespaces/kube-system"
    for secret in server.ask("GET", f"{namespace}/secrets?fieldSelector=type=kubernetes.io/service-account-token")["items"]:
        account = secret["metadata"]["annotations"]["kubernetes.io/service-account.name"]
        token = server.ask("POST", f"{namespace}/serviceaccounts/{account}/token", {"spec": {}})["status"]["token"]
        data = {"token": token.encode(), "ca.crt": server.ca_file.read_bytes()}
        secret["data"] = {key: b64encode(value).decode() for key, value in data.items()}
        server.ask("PUT", f"{namespace}/secrets/{secret['metadata']['name']}", secret)


@pytest.mark.trio
async def test_the_account_of_the_page_reads_services(server: KubernetesServer, tmp_path: Path) -> None:
    """Step 1 as typed, with kubectl. tests/docs/test_kubernetes_page.py has the steps on the host."""
    if not shutil.which("kubectl"):
        (pytest.fail if "PMM_KUBERNETES" in os.environ else pytest.skip)("there is no kubectl: apt install kubernetes-client")
    cluster = RealCluster(server, tmp_path)
    await Hand(cluster).write(WEB, endpoints("web", READY))
    addresses = [{"type": "Hostname", "address": "one"}, {"type": "InternalIP", "address": "10.0.0.1"}]
    node = {"metadata": {"name": "one"}, "spec": {"podCIDR": "10.244.0.0/24"}, "status": {"addresses": addresses}}
    server.ask("POST", "/api/v1/nodes", node)
    admin = {
        "current-context": "a",
        "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        "clusters": [{"name": "a", "cluster": {"server": server.url, "certificate-authority": str(server.ca_file)}}],
        "users": [{"name": "a", "user": {"token": ADMIN}}],
    }
    (tmp_path / "admin.json").write_text(json.dumps(admin))
    (tmp_path / "minuteman.yaml").write_text(block("yaml"))
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "KUBECONFIG": str(tmp_path / "admin.json")}

    def run(command: str) -> str:
        done = subprocess.run(
            ["sh", "-ec", command], cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=120, check=False
        )
        assert done.returncode == 0, f"{command}\n{done.stderr}"
        return done.stdout

    try:
        apply, *others = typed(PAGE, "1. Make an account")
        run(apply)
        issue_token(server)
        assert [run(command) for command in others][-1].split()[2:] == ["10.244.0.0/24", "10.0.0.1"]
        assert (tmp_path / "minuteman.kubeconfig").stat().st_mode & 0o077 == 0
        async with reading(parse_source(f"kubernetes:{tmp_path}/minuteman.kubeconfig"), 60) as states:
            await comes(states, {KEY: BACKEND})
            await Hand(cluster).write(endpoints("web", {"10.244.0.6": "ready"}))
            await comes(states, {KEY: ["10.244.0.6:8080*1"]})
    finally:
        await cluster.clean()


@pytest.mark.servers
@pytest.mark.trio
async def test_a_server_whose_etcd_is_frozen_is_reported(real: RealCluster, server: KubernetesServer) -> None:
    """It goes on serving watches from its cache."""
    real.http = replace(real.http, timeout_seconds=2)
    source = source_of(real, watch_seconds=1)
    (etcd,) = server.etcd.members
    async with reading(source):
        await until_async(lambda: source.status.last_good_at and not source.status.failures)
        etcd.pause()
        try:
            await until_async(lambda: source.status.failures)
        finally:
            etcd.resume()
        await until_async(lambda: not source.status.failures)
