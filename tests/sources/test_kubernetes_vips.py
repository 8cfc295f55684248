"""What is made of Services and EndpointSlices, without a server."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.controller.kernel.held_back import Losses, known_out
from pyminuteman.ipvs import Scope, ServiceFlags, Snapshot
from pyminuteman.sources.base import SourceError, SourceState
from pyminuteman.sources.kubernetes.objects import (
    Name,
    Slice,
    Unreadable,
    WatchError,
    read_event,
    read_page,
    read_service,
    read_slice,
    status_message,
)
from pyminuteman.sources.kubernetes.service_vips import ServiceVIPs
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.resolution import Reach
from tests.support.kubernetes_clusters import Json, endpoints, service

READY = {"10.244.0.5": "ready"}


def item(one: Json, created: str = "2026-01-01T00:00:00Z", namespace: str = "default", **more: Any) -> Json:
    """An object as a server has it."""
    return one | {"metadata": one["metadata"] | {"namespace": namespace, "creationTimestamp": created}} | more


def told(vips: ServiceVIPs, *items: Json, is_whole: bool = True) -> SourceState:
    """The state after a list of these."""
    for kind, read, take in (("Service", read_service, vips.take_services), ("EndpointSlice", read_slice, vips.take_slices)):
        body = json.dumps({"metadata": {"resourceVersion": "1"}, "items": [one for one in items if one["kind"] == kind]})
        take(read_page(body.encode(), read).updates, is_whole=is_whole)
    return vips.state()


def of(*items: Json) -> SourceState:
    return told(ServiceVIPs("wlc"), *items)


def shown(state: SourceState) -> dict[str, list[str]]:
    return {str(vip.key): [f"{one.key}*{one.weight}" for one in vip.backends] for vip in state.vips}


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
    one = item(service("web", **{"clusterIP": "10.96.1.1", **spec}), status={"loadBalancer": {"ingress": ingress}})
    state = of(one)
    assert [vip.key.host for vip in state.vips] == addresses
    assert len(state.problems) == len(left_out)
    for problem, text in zip(state.problems, left_out, strict=True):
        assert str(problem).startswith(f"Service default/web: no VIP for {text}")


def test_ports_are_found_by_name_and_protocol() -> None:
    web = item(service("web", ports={"http": 80, "dns": 53}, clusterIP="10.96.1.1"))
    web["spec"]["ports"][1]["protocol"] = "UDP"
    ports = [
        {"name": "http", "port": 8080},
        {"name": "http", "port": 8081, "protocol": "UDP"},
        {"name": "dns", "port": 5353, "protocol": "UDP"},
        {"name": "any", "port": None},
    ]
    state = of(web, item(endpoints("web", READY), ports=ports))
    assert shown(state) == {"tcp://10.96.1.1:80": ["10.244.0.5:8080*1"], "udp://10.96.1.1:53": ["10.244.0.5:5353*1"]}


def test_each_family_has_its_endpoints_and_an_endpoint_counts_once() -> None:
    state = of(
        item(service("web", clusterIPs=["10.96.1.1", "fd00::1"])),
        item(endpoints("web", {"10.244.0.5": "unready", "10.244.0.6": "unsaid"})),
        item(endpoints("web", {"10.244.0.5": "ready", "10.244.0.6": "unready"}, "web-2")),
        item(endpoints("web", {"fd00::5": "ready"}, "web-3", family="IPv6")),
        item(endpoints("web", {"pod.example.org": "ready"}, "web-4", family="FQDN")),
        item(endpoints("web", READY), namespace="other"),
        item(endpoints("other", READY)),
    )
    assert shown(state) == {
        "tcp://10.96.1.1:80": ["10.244.0.5:8080*1", "10.244.0.6:8080*1"],
        "tcp://[fd00::1]:80": ["[fd00::5]:8080*1"],
    }


@pytest.mark.parametrize(
    ("other", "weights"),
    [("ready", [0, 1]), ("terminating", [1, 1]), ("unready", [1, 0]), ("stopping", [1, 0]), ("only unready", [1, 0])],
)
def test_terminating_endpoints_that_serve_are_the_last_resort(other: str, weights: list[int]) -> None:
    slices = endpoints("web", {"10.244.0.5": "terminating"}), endpoints("web", {"10.244.0.6": other}, "web-2")
    (vip,) = of(item(service("web", clusterIP="10.96.1.1")), *map(item, slices)).vips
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
        table.replace(map(Claim, of(item(service("web", clusterIP="10.96.1.1")), item(endpoints("web", pods))).vips))
        state = table.refresh(lambda _agent: Reach.UP)
        wanted = Snapshot.of(state.services)
        losses = Losses().judge(kernel, wanted, Scope.everything(), now=0, max_percent=50, known_out=known_out(state))
        kernel, held = wanted, held or losses.held is not None
    assert held == is_held


def test_one_packet_scheduling_is_for_udp_ports_only() -> None:
    dns = item(service("dns", ports={"tcp": 53, "udp": 53}, clusterIP="10.96.0.10"))
    dns["spec"]["ports"][1]["protocol"] = "UDP"
    tcp, udp = told(ServiceVIPs("rr", ServiceFlags.ONE_PACKET), dns).vips
    assert (tcp.settings.flags, udp.settings.flags) == (ServiceFlags.NONE, ServiceFlags.ONE_PACKET)


def test_affinity_lasts_three_hours_unless_told_otherwise() -> None:
    (vip,) = of(item(service("web", clusterIP="10.96.1.1", sessionAffinity="ClientIP"))).vips
    assert vip.settings.persistence is not None
    assert vip.settings.persistence.timeout_seconds == 10800


@pytest.mark.parametrize("mine", [{}, {"internalTrafficPolicy": "Local"}])
def test_a_service_cannot_take_the_address_of_another(mine: Json) -> None:
    """Whoever may write a Service can name any external address."""
    thief = item(service("thief", clusterIP="10.96.1.2", externalIPs=["10.96.1.1", "192.0.2.7"]), "2020-01-01T00:00:00Z", "a")
    vips = ServiceVIPs("wlc")
    assert "tcp://10.96.1.1:80" in shown(told(vips, thief))
    web = item(service("web", clusterIP="10.96.1.1", externalIPs=["192.0.2.7"], **mine))
    state = told(vips, thief, web)
    owners = {str(vip.key.host): vip.principal for vip in state.vips}
    assert owners == {"10.96.1.2": "a", "192.0.2.7": "a"} | ({} if mine else {"10.96.1.1": "default"})
    assert "Service a/thief: tcp://10.96.1.1:80 already belongs to Service default/web" in map(str, state.problems)
    assert [(vip.key.host, vip.principal) for vip in state.rivals] == [("192.0.2.7", "default")]
    assert told(vips, thief) == of(thief)


def test_an_invalid_object_keeps_its_last_value() -> None:
    web, slice_ = item(service("web", clusterIP="10.96.1.1")), item(endpoints("web", READY))
    vips = ServiceVIPs("wlc")
    before = told(vips, web, slice_)
    for wrong, what, reason in (
        (item(service("web", clusterIP="10.96.1.1", ports={"": 0})), "Service default/web", "0 is not a port"),
        (
            item(endpoints("web", {"10.244.0.300": "ready"})),
            "EndpointSlice default/web-1",
            "'10.244.0.300' is not an IP address",
        ),
        (
            item(endpoints("web", READY), ports=[{"port": 1, "protocol": "QUIC"}]),
            "EndpointSlice default/web-1",
            "'QUIC' is not a protocol",
        ),
    ):
        state = told(vips, wrong, is_whole=False)
        assert state.vips == before.vips
        assert state.unknown == frozenset()
        assert [problem.where for problem in state.problems] == [what]
        assert reason in str(state.problems[0])
        assert "it stays as it was" in str(state.problems[0])
        assert told(vips, web, slice_) == before
    assert of(item(service("web", clusterIP="x"))).unknown == {None}


NAMES = st.sampled_from(["a", "b", "c"])
HOSTS = st.sampled_from(["10.96.1.1", "10.96.1.2", "192.0.2.7"])
SERVICES = st.builds(
    lambda name, cluster, external, local, created: item(
        service(name, clusterIP=cluster, externalIPs=external, internalTrafficPolicy="Local" if local else "Cluster"), created
    ),
    NAMES,
    HOSTS,
    st.lists(HOSTS, max_size=2, unique=True),
    st.booleans(),
    st.sampled_from(["2026", "2027"]),
)
SLICES = st.builds(
    lambda of, name, how: item(endpoints(of, how, name)),
    NAMES,
    st.sampled_from(["x", "y"]),
    st.dictionaries(st.sampled_from(["10.244.0.5", "10.244.0.6"]), st.sampled_from(["ready", "terminating"])),
)


@given(st.lists(SERVICES | SLICES, max_size=12), st.integers(0, 12))
def test_the_state_does_not_depend_on_update_order(items: list[Json], listed: int) -> None:
    vips = ServiceVIPs("wlc")
    told(vips, *items[:listed])
    for one in items[listed:]:
        told(vips, one, is_whole=False)
    last = {(one["kind"], one["metadata"]["name"]): one for one in items}
    assert vips.state() == of(*reversed(last.values()))
    assert vips.counts == (
        len([one for one in last.values() if one["kind"] == "Service"]),
        len([one for one in last.values() if one["kind"] == "EndpointSlice"]),
    )


def test_a_changed_slice_leaves_its_siblings_and_a_changed_address_its_old_vip() -> None:
    vips = ServiceVIPs("wlc")
    slices = item(endpoints("web", READY)), item(endpoints("web", {"10.244.0.6": "ready"}, "web-2"))
    told(vips, item(service("web", clusterIP="10.96.1.1")), *slices)
    changes = item(service("web", clusterIP="10.96.1.2")), item(endpoints("web", {"10.244.0.7": "ready"}, "web-2"))
    assert shown(told(vips, *changes, is_whole=False)) == {"tcp://10.96.1.2:80": ["10.244.0.5:8080*1", "10.244.0.7:8080*1"]}
    assert vips.counts == (1, 2)


# -- answers -----------------------------------------------------------------------------------------------------------

META = {"namespace": "default", "name": "web", "resourceVersion": "7"}


@pytest.mark.parametrize(
    ("event", "updates"),
    [
        ({"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "7"}}}, {}),
        ({"type": "DELETED", "object": {"metadata": META}}, {Name("default", "web"): None}),
        ({"type": "ADDED", "object": {"metadata": META}}, {Name("default", "web"): Slice(Name("default", ""))}),
        (
            {"type": "MODIFIED", "object": {"metadata": META, "ports": [{"port": 0}]}},
            {Name("default", "web"): Unreadable("0 is not a port")},
        ),
    ],
)
def test_watch_events_are_parsed(event: Json, updates: Json) -> None:
    assert read_event(json.dumps(event).encode(), read_slice) == (updates, "7")


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        (b"{", "the answer is not JSON"),
        (b"[" * 100_000, "the answer is not JSON"),
        (b'{"type": []}', "contains a malformed event"),
        (b"[]", "contains a malformed event"),
        (b'{"type": "ADDED", "object": {"metadata": {"resourceVersion": "7"}}}', "an object has no name"),
        (b'{"type": "ADDED", "object": {"metadata": {"name": "x"}}}', "contains a malformed event"),
        (b'{"type": "ERROR", "object": {}}', "the watch has failed"),
    ],
)
def test_malformed_watch_events_are_rejected(line: bytes, reason: str) -> None:
    with pytest.raises(SourceError, match=reason):
        read_event(line, read_slice)


def test_an_error_ends_a_watch_with_its_code() -> None:
    with pytest.raises(WatchError, match="too old") as caught:
        read_event(b'{"type": "ERROR", "object": {"code": 410, "message": "too old"}}', read_slice)
    assert caught.value.code == 410


def test_list_pages_are_parsed() -> None:
    assert read_page(b'{"metadata": {"resourceVersion": "7", "continue": "x"}, "items": null}', read_slice) == ({}, "7", "x")
    for body in (b"{}", b"[]", b'{"items": []}', b'{"metadata": {"resourceVersion": "7"}, "items": {"a": 1}}'):
        with pytest.raises(SourceError, match="is not a Kubernetes object list"):
            read_page(body, read_slice)


def test_the_status_message_is_extracted() -> None:
    assert status_message('{"kind": "Status", "message": "no"}') == "no"
    assert status_message("no") == status_message("[]") == ""


@pytest.mark.parametrize("wrong", [5, {"a": 1}])
def test_addresses_that_are_not_a_list_make_an_object_invalid(wrong: object) -> None:
    name = Name("default", "web")
    for key in ("clusterIPs", "externalIPs"):
        with pytest.raises(SourceError, match=f"{key} is not a list"):
            read_service(name, {"spec": {"clusterIP": "10.96.0.1", key: wrong}})
    with pytest.raises(SourceError, match="addresses is not a list"):
        read_slice(name, {"endpoints": [{"addresses": wrong}]})


def test_the_state_is_complete_once_both_kinds_are_listed() -> None:
    vips = ServiceVIPs("wlc")
    vips.take_services({}, is_whole=True)
    assert not vips.is_complete
    vips.take_slices({}, is_whole=True)
    assert vips.is_complete


def test_a_removed_slice_takes_its_backends_along() -> None:
    vips, web = ServiceVIPs("wlc"), item(service("web", clusterIP="10.96.1.1"))
    assert shown(told(vips, web, item(endpoints("web", READY)))) == {"tcp://10.96.1.1:80": ["10.244.0.5:8080*1"]}
    assert shown(told(vips, web)) == {"tcp://10.96.1.1:80": []}
