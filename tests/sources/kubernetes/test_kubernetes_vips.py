"""The VIPs and backends that a Service and its EndpointSlices stand for."""

import pytest

from pyminuteman.controller.kernel.held_back import Losses, known_out
from pyminuteman.ipvs import Scope, ServiceFlags, Snapshot
from pyminuteman.sources.kubernetes.service_vips import ServiceVIPs
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.support.kubernetes_clusters import Json, endpoints, service
from tests.support.sources.kubernetes_objects import as_stored, backends_by_vip, state_after, state_of

READY = {"10.244.0.5": "ready"}


@pytest.mark.parametrize(
    ("spec", "ingress", "addresses", "left_out"),
    [
        ({"internalTrafficPolicy": "Local"}, [], [], ["10.96.1.1: internalTrafficPolicy is Local"]),
        ({"internalTrafficPolicy": "Local", "externalIPs": ["192.0.2.7"]}, [], ["192.0.2.7"], ["10.96.1.1: internalTraffic"]),
        ({"externalTrafficPolicy": "Local"}, [], ["10.96.1.1"], []),
        ({"externalTrafficPolicy": "Local"}, [{"ip": "192.0.2.8"}], ["10.96.1.1"], ["192.0.2.8: externalTrafficPolicy is"]),
        ({"loadBalancerSourceRanges": ["192.0.2.0/24"]}, [{"ip": "192.0.2.8"}], ["10.96.1.1"], ["192.0.2.8: loadBalancerSour"]),
        ({}, [{"ip": "192.0.2.8", "ipMode": "VIP"}, {"hostname": "lb"}], ["10.96.1.1", "192.0.2.8"], []),
        ({}, [{"ip": "192.0.2.8", "ipMode": "Proxy"}], ["10.96.1.1"], []),
        ({"clusterIP": ""}, [], [], []),
        ({"clusterIPs": None}, [], ["10.96.1.1"], []),
        ({"clusterIPs": ["10.96.1.1", "fd00::1"]}, [], ["10.96.1.1", "fd00::1"], []),
        ({"externalIPs": ["10.96.1.1"]}, [], ["10.96.1.1"], []),
    ],
)
def test_addresses_of_a_service(spec: Json, ingress: list[Json], addresses: list[str], left_out: list[str]) -> None:
    web = as_stored(service("web", **{"clusterIP": "10.96.1.1", **spec}), status={"loadBalancer": {"ingress": ingress}})
    state = state_of(web)
    assert [vip.key.host for vip in state.vips] == addresses
    assert len(state.problems) == len(left_out)
    for problem, text in zip(state.problems, left_out, strict=True):
        assert str(problem).startswith(f"Service default/web: no VIP for {text}")


def test_ports_are_found_by_name_and_protocol() -> None:
    web = as_stored(service("web", ports={"http": 80, "dns": 53}, clusterIP="10.96.1.1"))
    web["spec"]["ports"][1]["protocol"] = "UDP"
    ports = [
        {"name": "http", "port": 8080},
        {"name": "http", "port": 8081, "protocol": "UDP"},
        {"name": "dns", "port": 5353, "protocol": "UDP"},
        {"name": "any", "port": None},
    ]
    state = state_of(web, as_stored(endpoints("web", READY), ports=ports))
    assert backends_by_vip(state) == {"tcp://10.96.1.1:80": ["10.244.0.5:8080*1"], "udp://10.96.1.1:53": ["10.244.0.5:5353*1"]}


def test_each_family_has_its_endpoints_and_an_endpoint_counts_once() -> None:
    state = state_of(
        as_stored(service("web", clusterIPs=["10.96.1.1", "fd00::1"])),
        as_stored(endpoints("web", {"10.244.0.5": "unready", "10.244.0.6": "unsaid"})),
        as_stored(endpoints("web", {"10.244.0.5": "ready", "10.244.0.6": "unready"}, "web-2")),
        as_stored(endpoints("web", {"fd00::5": "ready"}, "web-3", family="IPv6")),
        as_stored(endpoints("web", {"pod.example.org": "ready"}, "web-4", family="FQDN")),
        as_stored(endpoints("web", READY), namespace="other"),
        as_stored(endpoints("other", READY)),
    )
    assert backends_by_vip(state) == {
        "tcp://10.96.1.1:80": ["10.244.0.5:8080*1", "10.244.0.6:8080*1"],
        "tcp://[fd00::1]:80": ["[fd00::5]:8080*1"],
    }


@pytest.mark.parametrize(
    ("other", "weights"),
    [("ready", [0, 1]), ("terminating", [1, 1]), ("unready", [1, 0]), ("stopping", [1, 0]), ("only unready", [1, 0])],
)
def test_terminating_endpoints_that_serve_are_the_last_resort(other: str, weights: list[int]) -> None:
    slices = endpoints("web", {"10.244.0.5": "terminating"}), endpoints("web", {"10.244.0.6": other}, "web-2")
    (vip,) = state_of(as_stored(service("web", clusterIP="10.96.1.1")), *map(as_stored, slices)).vips
    assert [backend.weight for backend in vip.backends] == weights


@pytest.mark.parametrize(
    ("steps", "is_held"),
    [
        (["unready"], False),
        (["unready", "gone"], False),
        (["terminating", "stopping"], False),
        (["terminating", "gone"], False),
        (["gone"], True),
        (["terminating", "gone", "ready", "gone"], True),
    ],
)
def test_only_ready_endpoints_that_vanish_are_held_back(steps: list[str], is_held: bool) -> None:
    table, kernel, held = DesiredTable(), Snapshot(), False
    for how in ["ready", *steps]:
        pods = {} if how == "gone" else dict.fromkeys(("10.244.0.5", "10.244.0.6"), how)
        table.replace(
            map(Claim, state_of(as_stored(service("web", clusterIP="10.96.1.1")), as_stored(endpoints("web", pods))).vips)
        )
        state = table.refresh(lambda _agent: Reach.UP)
        wanted = Snapshot.of(state.services)
        losses = Losses().judge(kernel, wanted, Scope.everything(), now=0, max_percent=50, known_out=known_out(state))
        kernel, held = wanted, held or losses.held is not None
    assert held == is_held


def test_one_packet_scheduling_is_for_udp_ports_only() -> None:
    dns = as_stored(service("dns", ports={"tcp": 53, "udp": 53}, clusterIP="10.96.0.10"))
    dns["spec"]["ports"][1]["protocol"] = "UDP"
    tcp, udp = state_after(ServiceVIPs("rr", ServiceFlags.ONE_PACKET), dns).vips
    assert (tcp.settings.flags, udp.settings.flags) == (ServiceFlags.NONE, ServiceFlags.ONE_PACKET)


def test_affinity_lasts_three_hours_unless_told_otherwise() -> None:
    (vip,) = state_of(as_stored(service("web", clusterIP="10.96.1.1", sessionAffinity="ClientIP"))).vips
    assert vip.settings.persistence is not None
    assert vip.settings.persistence.timeout_seconds == 10800


@pytest.mark.parametrize("mine", [{}, {"internalTrafficPolicy": "Local"}])
def test_a_service_cannot_take_the_address_of_another(mine: Json) -> None:
    """Whoever may write a Service can name any external address."""
    thief = as_stored(
        service("thief", clusterIP="10.96.1.2", externalIPs=["10.96.1.1", "192.0.2.7"]), "2020-01-01T00:00:00Z", "a"
    )
    vips = ServiceVIPs("wlc")
    assert "tcp://10.96.1.1:80" in backends_by_vip(state_after(vips, thief))
    web = as_stored(service("web", clusterIP="10.96.1.1", externalIPs=["192.0.2.7"], **mine))
    state = state_after(vips, thief, web)
    owners = {str(vip.key.host): vip.principal for vip in state.vips}
    assert owners == {"10.96.1.2": "a", "192.0.2.7": "a"} | ({} if mine else {"10.96.1.1": "default"})
    assert "Service a/thief: tcp://10.96.1.1:80 already belongs to Service default/web" in map(str, state.problems)
    assert [(vip.key.host, vip.principal) for vip in state.rivals] == [("192.0.2.7", "default")]
    assert state_after(vips, thief) == state_of(thief)
