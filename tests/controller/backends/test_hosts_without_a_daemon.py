"""The open connections to a host without a daemon are cut when it is dead, and never while it shows a sign of life."""

from dataclasses import replace

import pytest

from pyminuteman.controller.backends.evidence.probe_records import Gateway
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.controller.backends.watchers.prober import check_of
from pyminuteman.controller.backends.watchers.signs_of_life import OpenConnections
from pyminuteman.ipvs import Destination, ForwardingMethod, Service
from pyminuteman.ipvs.statistics import Connections, Counters, DestinationStatistics, Rates, ServiceStatistics
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from tests.support.controller.probing_host import DAEMON_PORT, HERE, PASSED, REFUSED, SILENT, WEB, Host, key
from tests.support.forwarding import MASQUERADE, also_routed_in_ci

SERVICE = Service.tcp("11.0.0.1", 80)
FIRST = Backend("10.0.0.1", 80)


class Watched(Host):
    """Its first backend has stopped answering, and has open connections."""

    def __init__(self, first: Backend = FIRST, *more: VIP, forward: str = MASQUERADE) -> None:
        super().__init__(VIP(WEB, (first, Backend("10.0.0.2", 80))), *more, forward=forward)
        self.watch, self.open, self.packets, self.readings = OpenConnections(self.states), 1, 0, 0
        self.answers[first.address] = SILENT
        self.reports(SILENT, 1)

    def seconds_until_cut(self, limit: int = 60, *, packets_a_second: int = 0) -> int | None:
        for second in range(1, limit + 1):
            self.run(1)
            if WEB not in self.table.routed:  # otherwise IPVS sees no packet of the server
                self.packets += packets_a_second
            if self.watch.follow(self._statistics() if self.watch.services_to_read() else {}, self.now):
                self.finds(with_clients=self.watch.with_clients)
                self.decide()
            if self.states.decision.cuts.dead:
                return second
        return None

    def _statistics(self):
        self.readings += 1
        counted = DestinationStatistics(Counters(out_packets=self.packets), Rates(), Connections(active=self.open))
        rows = {Destination(address, 80): counted for address in ("10.0.0.1", "10.0.0.2")}
        return {SERVICE.key: ServiceStatistics(SERVICE, Counters(), Rates(), rows)}


@also_routed_in_ci
def test_a_silent_host_is_removed_after_ten_seconds_and_returns_when_it_answers(forward: str) -> None:
    host = Watched(forward=forward)
    assert 11 <= host.seconds_until_cut() <= 13
    assert (host.weights(), host.out(), host.states.decision.cuts.dead) == ({2: 1}, {1: "down"}, {key(1)})
    host.open = 0
    for _ in range(30):
        assert host.seconds_until_cut() == 1, "it stays out of the table"
    host.answers.clear()
    host.run(10)
    assert (host.weights(), host.states.probes.hosts) == ({1: 1, 2: 1}, {})


@also_routed_in_ci
def test_it_is_removed_although_it_fails_its_check_too(forward: str) -> None:
    host = Watched(forward=forward)
    host.knows(reports={(None, key(1)): None})
    assert host.seconds_until_cut()
    assert host.weights() == {2: 1}


@also_routed_in_ci
@pytest.mark.parametrize("sign", ["another port", "an ACK", "its open connections"])
def test_a_server_whose_queue_is_full_keeps_its_connections(sign: str, forward: str) -> None:
    host = Watched(forward=forward)
    if sign == "another port":
        host.answers[key(1, DAEMON_PORT)] = REFUSED
    if sign == "an ACK":
        host.acks[key(1)] = PASSED
    seconds = host.seconds_until_cut(packets_a_second=sign == "its open connections")
    if sign == "its open connections" and forward != MASQUERADE:
        assert 11 <= seconds <= 13, "only probes can show that a routed server is alive"
        return
    assert seconds is None
    assert host.weights() == {1: 0, 2: 1}


def test_a_routed_server_whose_firewall_allows_only_the_vip_keeps_its_connections_and_is_used_again() -> None:
    host = Watched()
    host.states.probes.forget(FIRST.key)  # nothing has reported it, and it has never answered
    host.claim(replace(host.table.vips[WEB], settings=VIPSettings(forward=ForwardingMethod.ROUTE)))
    assert host.seconds_until_cut() is None
    assert (host.weights(), host.out()) == ({1: 0, 2: 1}, {1: "never_answered"})
    host.fails(REFUSED, 2)
    assert host.seconds_until_cut() is None
    assert host.weights() == {1: 1, 2: 0}


def test_icmp_errors_that_ipvs_counts_as_packets_are_no_sign_of_life() -> None:
    host = Watched()
    host.is_unreachable = True
    assert host.seconds_until_cut(packets_a_second=1)


def test_a_host_without_open_connections_is_not_probed_and_costs_one_reading() -> None:
    host = Watched()
    host.open = 0
    assert host.seconds_until_cut() is None
    assert (host.readings, host.times(key(1, DAEMON_PORT))) == (1, [])


def test_only_the_services_of_the_silent_host_are_read() -> None:
    beside = VIP(VIPKey(WEB.protocol, WEB.host, 81), (Backend(FIRST.address, 81),))
    elsewhere = VIP(VIPKey(WEB.protocol, WEB.host, 82), (Backend("10.0.0.2", 82),))
    host = Watched(FIRST, beside, elsewhere)
    host.run(3)
    assert sorted(service.port for service in host.watch.services_to_read()) == [80, 81]


def test_the_hosts_of_members_and_this_one_are_left_to_their_daemons() -> None:
    host = Watched()
    host.hears(Gossip.ALIVE, 1)
    assert host.seconds_until_cut() is None
    assert Watched(Backend("10.0.0.1", 80, agent=HERE)).seconds_until_cut() is None


def test_a_udp_backend_that_fails_its_check_has_no_connections_to_cut() -> None:
    datagrams = VIPKey.udp("11.0.0.1", 80)
    host = Host(VIP(datagrams, (FIRST, Backend("10.0.0.2", 80))))
    host.knows(reports={(None, FIRST.key): None})
    assert (host.out(datagrams), host.states.out_without_daemon()) == ({1: "unhealthy"}, set())


def test_a_dead_host_whose_backend_has_gone_is_forgotten() -> None:
    host = Watched(FIRST, VIP(VIPKey.udp("11.0.0.1", 80), (FIRST,)))
    assert host.seconds_until_cut()
    host.claim(VIP(WEB, (Backend("10.0.0.2", 80),)))
    assert (host.states.out_without_daemon(), host.states.probes.hosts, host.states.decision.cuts.dead) == (set(), {}, set())


def test_a_stopped_backend_goes_only_when_the_network_reports_its_host_and_silence_is_enough_in_another_vip() -> None:
    beside = VIP(VIPKey(WEB.protocol, WEB.host, 81), (FIRST, Backend("10.0.0.2", 80)))
    host = Watched(replace(FIRST, weight=0), beside)
    assert host.seconds_until_cut()
    host.run(30)
    assert (host.weights(), host.out(beside.key)) == ({1: 0, 2: 1}, {1: "down"})
    assert host.states.probes.hosts[FIRST.address].has_drained_backend
    host.is_unreachable = True
    host.run(3)
    assert host.weights() == {2: 1}


@pytest.mark.parametrize(("weight", "asks_link"), [(0, True), (1, False)])
def test_a_probe_asks_the_link_only_about_a_host_with_a_stopped_backend(weight: int, asks_link: bool) -> None:
    beside = VIP(VIPKey(WEB.protocol, WEB.host, 81), (FIRST, Backend("10.0.0.2", 80)))
    host = Watched(replace(FIRST, weight=weight), beside)
    assert host.seconds_until_cut()
    assert {check_of(probe).asks_link for _, probe in host.probed if probe.asks_for_any_sign} == {asks_link}


SECOND = Backend("10.0.0.2", 80)
OTHERS = {
    "in use": [(SECOND,)],
    "drained too": [(replace(SECOND, weight=0),)],
    "a backup": [(replace(SECOND, backup=True),)],
    "beside a local backup": [(SECOND, Backend(HERE, 80, agent=HERE, backup=True))],
    "in another VIP": [(), (SECOND,)],
}


def with_a_drained_server(siblings: tuple[Backend, ...], of_another_vip: tuple[Backend, ...] = ()) -> Watched:
    """Its first backend is drained and unreachable, and its gateway answers."""
    host = Watched()
    host.is_unreachable, host.gateway_for = True, lambda _: Gateway("10.0.0.254", 1, is_on_the_way=False)
    host.claim(VIP(WEB, (replace(FIRST, weight=0), *siblings)), VIP(VIPKey.tcp("11.0.0.2", 80), of_another_vip))
    return host


@pytest.mark.parametrize("others", OTHERS.values(), ids=OTHERS)
@pytest.mark.parametrize("hears_a_node", [False, True])
@pytest.mark.parametrize("returns", [False, True])
def test_a_drained_server_has_its_full_time_after_an_outage_of_all_servers(others, hears_a_node: bool, returns: bool) -> None:
    host = with_a_drained_server(*others)
    if hears_a_node:
        host.hears(Gossip.ALIVE, 9)

    def keeps(seconds: int) -> None:
        for _ in range(seconds):
            host.seconds_until_cut(1)
            assert 1 in host.weights()

    keeps(5)
    host.answers[SECOND.address] = SILENT  # no client has met that yet
    keeps(30)
    del host.answers[SECOND.address]
    keeps(9)
    if returns:
        host.answers.clear()
        keeps(30)
        assert not host.states.probes.hosts
    else:
        host.run(8)
        assert 1 not in host.weights()


@pytest.mark.parametrize("others", [*OTHERS.values(), [()]], ids=[*OTHERS, "none"])
@pytest.mark.parametrize("other_fails", [False, True])
def test_a_drained_server_that_dies_loses_its_clients(others, other_fails: bool) -> None:
    host = with_a_drained_server(*others)
    if other_fails:
        host.fails(REFUSED, 2)
    assert host.seconds_until_cut(15)
    host.run(2)
    assert 1 not in host.weights()
    host.answers[SECOND.address] = SILENT
    host.run(5)
    assert 1 not in host.weights(), "a later outage does not bring it back"


def test_a_drained_server_dies_beside_one_that_is_off_if_this_host_serves_and_hears_another_vips_server() -> None:
    host = with_a_drained_server((SECOND, Backend(HERE, 80, agent=HERE)), (Backend("10.0.0.3", 80),))
    host.answers[SECOND.address] = SILENT
    assert host.seconds_until_cut(15)
    host.run(2)
    assert 1 not in host.weights()
