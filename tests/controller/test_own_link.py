"""A host that hears nobody cuts nothing."""

from dataclasses import replace
from errno import ECONNREFUSED, EHOSTUNREACH, ENETUNREACH

import pytest

from pyminuteman.controller.backends.evidence.probe_records import Gateway
from pyminuteman.controller.backends.evidence.shared_results import OBJECTION
from pyminuteman.controller.backends.knowledge import ClusterNews, HostNews
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.health.checks import failure_of
from pyminuteman.health.monitor import Health
from pyminuteman.health.results import Obstacle, is_answer
from pyminuteman.health.running.attempts import failed
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from tests.support.controller.probing_host import (
    DAEMON_PORT,
    FAILED,
    HERE,
    REFUSED,
    SILENT,
    WEB,
    Host,
    backend,
    key,
    steer,
    web,
)
from tests.support.controller.watcher import HTTP, PASSES, Watcher
from tests.support.forwarding import MASQUERADE, also_routed_in_ci

LOCAL = Backend(HERE, 80, agent=HERE)
OTHER = VIP(VIPKey.tcp("11.0.0.2", 80), (backend(2),))
NOBODY = {"10.0.0.1": SILENT, "10.0.0.2": SILENT}
DATABASE = {"when_all_fail": "refuse", "cut_connections": True}


def keeps(host: Host, seconds: float, at: VIPKey = WEB) -> None:
    for _ in range(round(seconds * 10)):
        host.run(0.1)
        assert 1 in host.weights(at)
        assert not host.states.decision.cuts.dead


def cut_off(*, is_member: bool, at: VIPKey = WEB, forward: str = MASQUERADE, **settings) -> Host:
    host = Host(VIP(at, (backend(1), LOCAL), VIPSettings(**settings)), OTHER, forward=forward)
    host.answers = dict(NOBODY)
    if is_member:
        host.hears(Gossip.UNHEARD, 1)
    else:
        host.finds(with_clients=frozenset({key(1)}))
        host.reports(SILENT, 1)
    return host


@also_routed_in_ci
@pytest.mark.parametrize("settings", [{}, DATABASE, {"scheduler": "dh"}], ids=str)
@pytest.mark.parametrize("is_member", [False, True])
@pytest.mark.parametrize("seconds", [5, 9.5, 10.5, 11.5, 60])
def test_no_absence_of_the_link_costs_a_connection(settings: dict, is_member: bool, seconds: float, forward: str) -> None:
    host = cut_off(is_member=is_member, **settings, forward=forward)
    keeps(host, seconds)
    del host.answers["10.0.0.2"]  # the ports of a switch return one by one
    keeps(host, 1)
    host.answers.clear()
    keeps(host, 30)
    assert host.weights() == {1: 1, 100: 1}
    assert "10.0.0.2" not in host.states.probes.hosts, "the witness is left in peace"


@also_routed_in_ci
@pytest.mark.parametrize("is_member", [False, True])
def test_new_connections_still_move_and_a_dead_host_is_cut_ten_seconds_after_the_link_returns(
    is_member: bool, forward: str
) -> None:
    host = cut_off(is_member=is_member, forward=forward)
    keeps(host, 30)
    assert host.weights() == {1: 0, 100: 1}
    assert "this host's own link" in str(host.state.resolutions[WEB].exclusions[0])
    del host.answers["10.0.0.2"]
    keeps(host, 10)
    host.run(6)
    assert (host.weights(), host.states.decision.cuts.dead) == ({100: 1}, {key(1)})


@also_routed_in_ci
def test_the_survivor_of_two_hosts_switches_to_its_backup_and_moves_udp_flows_but_keeps_associations(forward: str) -> None:
    udp, sctp = (VIPKey(protocol, "11.0.0.1", 80) for protocol in (Protocol.UDP, Protocol.SCTP))
    host = Host(*(VIP(at, (backend(1), replace(LOCAL, backup=True))) for at in (WEB, udp, sctp)), forward=forward)
    host.answers = dict(NOBODY)
    host.hears(Gossip.UNHEARD, 1)
    keeps(host, 15)
    assert [host.weights(at) for at in (WEB, sctp, udp)] == [{1: 0, 100: 1}, {1: 0, 100: 1}, {100: 1}]
    host.hears(Gossip.SHUT_DOWN, 1)
    assert host.weights() == {100: 1}, "an announced silence needs no witness"


@pytest.mark.parametrize("sources", [(HERE, "172.17.0.1"), ("10.0.0.2", "10.0.0.2")], ids=["a container", "a second address"])
def test_a_backend_on_this_host_is_no_witness(sources: tuple[str, str]) -> None:
    host = cut_off(is_member=False)
    del host.answers["10.0.0.2"]
    host.source_for = {"10.0.0.1": sources[0], "10.0.0.2": sources[1]}.get
    keeps(host, 30)


def test_only_a_few_witnesses_are_probed_and_none_while_a_member_is_heard() -> None:
    host = Host(web(30))
    host.answers["10.0.0.1"] = SILENT
    host.hears(Gossip.UNHEARD, 1)
    host.run(2)
    assert len(host.states._grader._witnesses.probed) == 8
    host.hears(Gossip.ALIVE, 2)
    assert list(host.states.probes.hosts) == ["10.0.0.1"]


def database(check: HealthCheck = HTTP) -> Watcher:
    host = Watcher(web(1, check=check, **DATABASE))
    host.checked({1: PASSES})
    return host


def failure(host: Host, result=SILENT, reason: str = "no answer within 1 s") -> Health:
    return Health(healthy=False, confirmed=True, since=0, reason=reason, checked_at=host.now, took_seconds=1, failure=result)


def shared(host: Watcher) -> list[bytes]:
    entries = host.steering.entries(dict.fromkeys(host.steering.checks(), host.results[1]))
    return [value for name, value in entries.items() if OBJECTION not in name]  # an objection cuts nothing


@pytest.mark.parametrize(
    ("check", "result", "reason"),
    [
        (HTTP, SILENT, "no answer within 1 s"),
        (HTTP, REFUSED, "10.0.0.1:80: No route to host"),
        (HealthCheck("exec", command=("/bin/false", "{address}")), FAILED, "exit code 2"),
    ],
)
def test_a_check_that_fails_without_the_link_cuts_nothing_here_or_on_other_nodes(check, result, reason) -> None:
    host = database(check)
    host.answers = dict(NOBODY)
    for _ in range(10):
        obstacle = Obstacle.UNREACHABLE if result is REFUSED else None
        host.checked({1: replace(failure(host, result, reason), obstacle=obstacle)})
        keeps(host, 2)
    host.answers.clear()
    keeps(host, 60)  # its interval may be long
    host.checked({1: failure(host, result, reason="")})  # it has passed once
    assert (host.weights(), shared(host)) == ({1: 0}, [])


@pytest.mark.parametrize(("result", "reason"), [(FAILED, "answered 503"), (REFUSED, "in any words")])
def test_an_answer_cuts_at_once(result, reason: str) -> None:
    host = database()
    host.checked({1: failure(host, result, reason)})
    assert (host.weights(), shared(host), host.probed) == ({}, [reason.encode()], [])


def test_a_timeout_cuts_at_once_in_a_cluster_and_with_the_next_check_on_a_single_host() -> None:
    single = database()
    single.checked({1: failure(single)})
    keeps(single, 3)
    single.checked({1: failure(single)})
    assert single.weights() == {}

    member = database()
    cluster = ClusterNews(hosts={"10.0.0.2": HostNews(Gossip.ALIVE, DAEMON_PORT)})
    for health, now in (PASSES, member.now - 5), (failure(member), member.now):
        steer(member.steering, dict.fromkeys(member.steering.checks(), health), now, cluster)
    assert member.states.decision.cuts.believed == {(WEB, key(1))}


def test_a_backend_on_this_host_and_a_report_that_cannot_be_repeated_need_no_witness() -> None:
    host = Host(VIP(WEB, (backend(1), LOCAL), VIPSettings(**DATABASE)))
    host.knows(checks={LOCAL.key: replace(failure(host), has_passed=True)}, reports={(None, key(1)): None})
    assert (host.weights(), host.probed) == ({}, [])


def test_under_dh_a_dead_host_is_spared_although_its_backend_was_never_probed() -> None:
    host = Host(VIP(WEB, (backend(1), LOCAL), VIPSettings(scheduler="dh")))
    host.answers = dict(NOBODY)
    host.finds(with_clients=frozenset({key(1)}))
    host.decide()
    keeps(host, 20)
    assert host.out() == {1: "down"}


def one_of_two(gateway: Gateway | None, *, source: str = HERE, is_member: bool = True, forward: str = MASQUERADE) -> Host:
    host = cut_off(is_member=is_member, forward=forward)
    host.gateway_for = lambda _address: gateway
    host.source_for = lambda _address: source
    return host


ROUTER = Gateway("fe80::1", 2, is_on_the_way=False)
ON_THE_WAY = ROUTER._replace(is_on_the_way=True)


@also_routed_in_ci
@pytest.mark.parametrize(("gateway", "is_member"), [(ROUTER, True), (ROUTER, False), (ON_THE_WAY, True)])
def test_the_gateway_tells_a_dead_host_from_a_dead_link(gateway: Gateway, is_member: bool, forward: str) -> None:
    survivor = one_of_two(gateway, is_member=is_member, forward=forward)
    keeps(survivor, 10)
    survivor.run(4)
    assert survivor.states.decision.cuts.dead == {key(1)}
    assert gateway.name not in survivor.states.probes.hosts, "the gateway is left in peace"

    alone = one_of_two(gateway, is_member=is_member, forward=forward)
    keeps(alone, 3)
    alone.answers[gateway.address] = SILENT
    keeps(alone, 30)
    del alone.answers[gateway.address]
    keeps(alone, 10)
    alone.run(6)
    assert alone.states.decision.cuts.dead == {key(1)}


def test_a_gateway_does_not_speak_for_its_uplink_or_for_a_network_that_has_lost_its_route() -> None:
    keeps(one_of_two(ON_THE_WAY, is_member=False), 30)
    keeps(one_of_two(ON_THE_WAY, source="192.0.2.1"), 30)


def test_a_gateway_is_found_when_its_route_returns() -> None:
    host = one_of_two(None)
    keeps(host, 60)
    host.gateway_for = lambda _address: ROUTER
    host.run(25)
    assert host.states.decision.cuts.dead == {key(1)}


@pytest.mark.parametrize(
    ("in_kernel", "local", "passed_at", "is_cut"),
    [
        pytest.param({1: 1}, replace(PASSES, since=95, failure=FAILED), 90, True, id="promoted"),
        pytest.param({1: 1}, replace(PASSES, since=80, failure=FAILED), 90, False, id="both were in use"),
        pytest.param({1: 1}, replace(PASSES, since=95, failure=FAILED, healthy=False), 90, False, id="not promoted"),
        pytest.param({1: 1}, replace(PASSES, failure=FAILED, healthy=False, passed_at=95), 90, True, id="promoted, and rising"),
        pytest.param({1: 1}, replace(PASSES, since=95), None, True, id="promoted while no daemon ran"),
        pytest.param({1: 1, 100: 1}, replace(PASSES, since=95), None, False, id="both were in use before a restart"),
    ],
)
def test_without_any_witness_only_a_failover_cuts(
    in_kernel: dict, local: Health, passed_at: float | None, is_cut: bool
) -> None:
    host = Watcher(VIP(WEB, (backend(1), LOCAL), VIPSettings(check=HTTP, **DATABASE)), kernel=in_kernel)
    host.answers = dict(NOBODY)
    host.checked({100: local})
    host.checked({1: replace(failure(host), passed_at=passed_at)})
    host.run(15)
    assert (1 not in host.weights()) is is_cut


def test_a_promotion_does_not_make_a_mere_probe_certain() -> None:
    host = Watcher(VIP(WEB, (backend(1), LOCAL), VIPSettings(check=HTTP, **DATABASE)), kernel={1: 1})
    host.checked({1: replace(PASSES, passed_at=90), 100: replace(PASSES, since=95, failure=FAILED)})
    host.answers = dict(NOBODY)
    host.reports(SILENT, 1)
    keeps(host, 30)


@pytest.mark.parametrize(("code", "expected"), [(ECONNREFUSED, True), (EHOSTUNREACH, False), (ENETUNREACH, False)])
def test_only_the_refusal_of_the_backends_host_is_an_answer(code: int, expected: bool) -> None:
    last = failed(failure_of(OSError(code, ""), "10.0.0.1", 80), 0.1)
    assert is_answer(last.result, last.obstacle) is expected


@pytest.mark.parametrize(("result", "found_again_after"), [(SILENT, 4), (REFUSED, 1)])
def test_a_failure_found_without_members_is_told_once_it_is_found_again_beside_them(result, found_again_after: float) -> None:
    host = database()
    host.gateway_for = lambda _address: ROUTER

    def decide(gossip: Gossip, health: Health) -> None:
        host.results[1] = health
        cluster = ClusterNews(hosts={"10.0.0.9": HostNews(gossip, DAEMON_PORT)})
        steer(host.steering, dict.fromkeys(host.steering.checks(), health), host.now, cluster)

    host.decide = lambda: decide(Gossip.UNHEARD, failure(host, result))
    host.decide()
    host.run(5)
    assert (host.states.decision.cuts.believed, shared(host)) == ({(WEB, key(1))}, [])
    stale = failure(host, result)
    decide(Gossip.ALIVE, stale)
    host.now += found_again_after
    for health in stale, failure(host, result, reason=""):
        decide(Gossip.ALIVE, health)
        assert shared(host) == []
    decide(Gossip.ALIVE, failure(host, result))
    assert shared(host) == [stale.reason.encode()]


@pytest.mark.parametrize(("result", "weights"), [(SILENT, {1: 0, 2: 1}), (FAILED, {2: 1})])
def test_a_failed_check_ends_associations_only_if_it_is_believed(result, weights) -> None:
    sctp = VIPKey(Protocol.SCTP, "11.0.0.1", 80)
    host = Watcher(web(2, sctp, check=HTTP))
    host.checked({1: PASSES, 2: PASSES})
    host.answers = dict(NOBODY)
    host.checked({1: failure(host, result), 2: PASSES})
    assert host.weights(sctp) == weights


@pytest.mark.parametrize("result", [REFUSED, FAILED])
def test_a_default_check_has_met_a_failure_only_if_it_got_no_handshake(result) -> None:
    host = Host(web())
    host.knows(checks={key(1): replace(failure(host, result), has_passed=True)})
    assert key(1) in host.states.decision.failing
    assert host.states.has_met_failure(backend(1)) == (result is REFUSED)
