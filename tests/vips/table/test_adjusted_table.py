"""How what this host has seen combines with gossip, and that every change of an input reaches the desired state."""

from dataclasses import replace

import pytest

from pyminuteman.ipvs import ServiceFlags, ServiceKey
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName, VIPSettings
from pyminuteman.vips.naming.allocation import AddressRange
from pyminuteman.vips.resolution import Adjustments, Reach
from pyminuteman.vips.table.desired import DesiredTable

WEB, API = VIPKey.tcp("11.0.0.1", 80), VIPKey.tcp("11.0.0.2", 80)
A, B = (Backend(f"10.0.0.{number}", 80, agent=f"10.0.0.{number}") for number in (1, 2))


def table_of(*vips: VIP) -> DesiredTable:
    table = DesiredTable()
    table.replace(map(Claim, vips))
    table.refresh(lambda _: Reach.UP)
    return table


def weights(table: DesiredTable, host_of_b: Reach = Reach.UP) -> dict[str, int]:
    state = table.refresh(lambda agent: host_of_b if agent == B.agent else Reach.UP)
    ((_, rows),) = state.resolutions[WEB].services
    return {row.address: row.weight for row in rows}


@pytest.mark.parametrize("host", Reach)
@pytest.mark.parametrize("backend", Reach)
def test_the_worse_of_a_backends_and_its_hosts_reachability_counts(host: Reach, backend: Reach) -> None:
    table = table_of(VIP(WEB, (A, B)))
    table.adjust(Adjustments(silent={B.key: backend}))
    expected = None if Reach.DOWN in {host, backend} else 0 if Reach.SUSPECT in {host, backend} else 1
    assert weights(table, host).get(B.address) == expected


@pytest.mark.parametrize("vip", [WEB, None])
@pytest.mark.parametrize("kind", ["unhealthy", "drained", "ejected", "waiting", "weights"])
def test_each_adjustment_takes_effect_and_is_undone_by_itself(kind: str, vip: VIPKey | None) -> None:
    table = table_of(VIP(WEB, (A, B)), VIP(API, (A, B)))
    table.adjust(Adjustments(**{kind: {(vip, B.key): 0} if kind == "weights" else frozenset({(vip, B.key)})}))
    assert weights(table) == {A.address: 1, B.address: 0}
    assert [table.takes_connections(key, B.key) for key in (WEB, API)] == [False, vip is not None]
    table.adjust(Adjustments())
    assert weights(table) == {A.address: 1, B.address: 1}
    assert not table.takes_connections(WEB, BackendKey("10.0.0.3", 80))


def test_a_host_that_is_drained_and_cut_at_once_goes_out_and_returns() -> None:
    table, host = table_of(VIP(WEB, (A, B))), frozenset({B.agent})
    table.adjust(Adjustments(drained_agents=host, cut_agents=host))
    assert weights(table) == {A.address: 1}
    table.adjust(Adjustments())
    assert weights(table) == {A.address: 1, B.address: 1}


def test_a_container_is_reached_directly_only_while_its_host_has_our_address() -> None:
    table = table_of(VIP(WEB, (replace(A, local=BackendKey("172.17.0.2", 80)),)))
    for own, address in (({A.agent}, "172.17.0.2"), ({B.agent}, A.address)):
        table.set_own_addresses(frozenset(own))
        assert weights(table) == {address: 1}


@pytest.mark.parametrize(("scheduler", "has_fallback"), [("mh", True), ("sh", True), ("wlc", False)])
def test_a_hashing_scheduler_gets_its_fallback_while_a_backend_has_weight_0(scheduler: str, has_fallback: bool) -> None:
    table = table_of(VIP(WEB, (A, B), VIPSettings(scheduler)))
    for reach, expected in ((Reach.SUSPECT, has_fallback), (Reach.UP, False)):
        (service,) = table.refresh(lambda agent, reach=reach: reach if agent == B.agent else Reach.UP).services
        assert bool(service.flags & ServiceFlags.SH_FALLBACK) is expected


def test_an_unknown_vip_protects_only_its_own_services_unless_it_cannot_be_identified() -> None:
    named = VIPKey.tcp(VIPName("/web", "marathon"), 80)
    table, services = table_of(), (ServiceKey.tcp("11.0.0.1", 80), table_of(VIP(named, (A,))).service_keys(named)[0])
    for unknown, expected in (([WEB], [True, False]), ([named], [False, True]), ([], [False, False]), ([None], [True, True])):
        table.set_unknown(unknown)
        assert list(map(table.refresh(lambda _: Reach.UP).may_want, services)) == expected


def test_a_stopping_backend_that_was_the_last_resort_is_dismissed_until_a_sound_one_comes() -> None:
    table = table_of(VIP(WEB, (replace(A, is_halted=True),)))
    for backends, dismissed in (((), {A.key}), ((replace(B, weight=0),), {A.key}), ((B,), set())):
        table.replace([Claim(VIP(WEB, backends))])
        assert table.refresh(lambda _: Reach.UP).dismissed == dismissed


def test_a_backend_is_found_by_its_host_and_its_claimants() -> None:
    table = DesiredTable()
    table.replace([Claim(VIP(WEB, (A, B)), node="one"), Claim(VIP(WEB, (B,)), node="two"), Claim(VIP(API, (A,)), node="two")])
    assert table.claimants(A.key) == {WEB: {"one"}, API: {"two"}}
    assert table.claimants(B.key) == {WEB: {"one", "two"}}
    assert table.placed(B.key) == {WEB: B.agent}
    assert [(vip.key, backend) for vip, backend in table.backends_on(B.agent)] == [(WEB, B)]
    assert table.service_keys(WEB) == [ServiceKey.tcp("11.0.0.1", 80)]


@pytest.mark.parametrize(
    ("high", "networks"),
    [
        ("10.8.0.254", ("10.8.0.0/24",)),
        ("10.8.0.255", ("10.8.0.0/24",)),
        ("10.8.1.0", ("10.8.0.0/24",)),
        ("10.8.0.5", ("10.8.0.0/30", "10.8.0.4/31")),
    ],
)
def test_the_managed_networks_of_a_range_cover_it_and_little_else(high: str, networks: tuple[str, ...]) -> None:
    assert AddressRange.parse("10.8.0.0", high).networks() == networks
