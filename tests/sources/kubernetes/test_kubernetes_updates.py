"""The VIPs follow changes of Services and EndpointSlices, in whatever order those arrive."""

from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.sources.kubernetes.service_vips import ServiceVIPs
from tests.support.kubernetes_clusters import Json, endpoints, service
from tests.support.sources.kubernetes_objects import as_stored, backends_by_vip, state_after, state_of

READY = {"10.244.0.5": "ready"}


def test_an_invalid_object_keeps_its_last_value() -> None:
    web, slice_ = as_stored(service("web", clusterIP="10.96.1.1")), as_stored(endpoints("web", READY))
    vips = ServiceVIPs("wlc")
    before = state_after(vips, web, slice_)
    for wrong, what, reason in (
        (as_stored(service("web", clusterIP="10.96.1.1", ports={"": 0})), "Service default/web", "0 is not a port"),
        (
            as_stored(endpoints("web", {"10.244.0.300": "ready"})),
            "EndpointSlice default/web-1",
            "'10.244.0.300' is not an IP address",
        ),
        (
            as_stored(endpoints("web", READY), ports=[{"port": 1, "protocol": "QUIC"}]),
            "EndpointSlice default/web-1",
            "'QUIC' is not a protocol",
        ),
    ):
        state = state_after(vips, wrong, is_whole=False)
        assert state.vips == before.vips
        assert state.unknown == frozenset()
        assert [problem.where for problem in state.problems] == [what]
        assert reason in str(state.problems[0])
        assert "it stays as it was" in str(state.problems[0])
        assert state_after(vips, web, slice_) == before
    assert state_of(as_stored(service("web", clusterIP="x"))).unknown == {None}


NAMES = st.sampled_from(["a", "b", "c"])
HOSTS = st.sampled_from(["10.96.1.1", "10.96.1.2", "192.0.2.7"])
SERVICES = st.builds(
    lambda name, cluster, external, local, created: as_stored(
        service(name, clusterIP=cluster, externalIPs=external, internalTrafficPolicy="Local" if local else "Cluster"), created
    ),
    NAMES,
    HOSTS,
    st.lists(HOSTS, max_size=2, unique=True),
    st.booleans(),
    st.sampled_from(["2026", "2027"]),
)
SLICES = st.builds(
    lambda owner, name, how: as_stored(endpoints(owner, how, name)),
    NAMES,
    st.sampled_from(["x", "y"]),
    st.dictionaries(st.sampled_from(["10.244.0.5", "10.244.0.6"]), st.sampled_from(["ready", "terminating"])),
)


@given(st.lists(SERVICES | SLICES, max_size=12), st.integers(0, 12))
def test_the_state_does_not_depend_on_update_order(items: list[Json], listed: int) -> None:
    vips = ServiceVIPs("wlc")
    state_after(vips, *items[:listed])
    for item in items[listed:]:
        state_after(vips, item, is_whole=False)
    last = {(item["kind"], item["metadata"]["name"]): item for item in items}
    assert vips.state() == state_of(*reversed(last.values()))
    assert vips.counts == (
        len([item for item in last.values() if item["kind"] == "Service"]),
        len([item for item in last.values() if item["kind"] == "EndpointSlice"]),
    )


def test_a_changed_slice_leaves_its_siblings_and_a_changed_address_its_old_vip() -> None:
    vips = ServiceVIPs("wlc")
    slices = as_stored(endpoints("web", READY)), as_stored(endpoints("web", {"10.244.0.6": "ready"}, "web-2"))
    state_after(vips, as_stored(service("web", clusterIP="10.96.1.1")), *slices)
    changes = as_stored(service("web", clusterIP="10.96.1.2")), as_stored(endpoints("web", {"10.244.0.7": "ready"}, "web-2"))
    assert backends_by_vip(state_after(vips, *changes, is_whole=False)) == {
        "tcp://10.96.1.2:80": ["10.244.0.5:8080*1", "10.244.0.7:8080*1"]
    }
    assert vips.counts == (1, 2)


def test_the_state_is_complete_once_both_kinds_are_listed() -> None:
    vips = ServiceVIPs("wlc")
    vips.take_services({}, is_whole=True)
    assert not vips.is_complete
    vips.take_slices({}, is_whole=True)
    assert vips.is_complete


def test_a_removed_slice_takes_its_backends_along() -> None:
    vips, web = ServiceVIPs("wlc"), as_stored(service("web", clusterIP="10.96.1.1"))
    assert backends_by_vip(state_after(vips, web, as_stored(endpoints("web", READY)))) == {
        "tcp://10.96.1.1:80": ["10.244.0.5:8080*1"]
    }
    assert backends_by_vip(state_after(vips, web)) == {"tcp://10.96.1.1:80": []}
