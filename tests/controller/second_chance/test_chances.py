"""Which refusals are dropped, and which reach their clients."""

from dataclasses import replace
from math import inf

import pytest

from pyminuteman.controller.backends.probes.schedule import AWAITED_PER_SECOND
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.controller.own_connections import OwnConnection
from pyminuteman.controller.second_chance import nudges
from pyminuteman.controller.second_chance.chances import CHANCES_MAX, HOLD_SECONDS, Chances
from pyminuteman.health.monitor import Health
from pyminuteman.host.second_chance.nudge import Nudge
from pyminuteman.host.second_chance.packets import Attempt
from pyminuteman.vips.model import VIP, Backend, VIPKey
from tests.support.controller.probing_host import HERE, REFUSED, SILENT, WEB, Host, backend, key, web

VIP_PLACE = ("11.0.0.1", 80)
CLIENT = ("10.9.9.9", 1000)
TO_FIRST = Attempt(CLIENT, ("10.0.0.1", 80))


class Kernel(Host):
    def __init__(self, *vips: VIP) -> None:
        super().__init__(*vips)
        self.chances = Chances(self.states)
        self.chances.services = {(vip.key.host, vip.key.port): vip.key for vip in vips}

    def refuses(self, server, port: int = 1000, *, is_icmp: bool = False) -> tuple[str, float]:
        """What becomes of a refusal, and after how long."""
        began, self.chances.resolutions = self.now, self.state.resolutions
        place = (f"10.0.0.{server}", 80) if isinstance(server, int) else server
        if not self.chances.refused(Attempt(("10.9.9.9", port), place), b"id", self.now, is_icmp=is_icmp):
            return "passes", 0.0
        while not (decisions := self.chances.settle(self.now)):
            self.run(min(0.01, self.chances.due - self.now))
        ((packet, passes),) = decisions
        assert (packet, self.chances.due) == (b"id", inf)
        return "passes" if passes else "dropped", round(self.now - began, 2)

    def nudges(self) -> list[Nudge]:
        """The nudges that are due once the kernel has the last decision."""
        self.chances.resolutions = self.state.resolutions
        return self.chances.take_nudges(self.now)


def test_a_refusal_is_dropped_once_another_backend_has_answered() -> None:
    kernel = Kernel(web())
    kernel.answers[key(1)] = REFUSED
    assert kernel.refuses(1) == ("dropped", 0.01)
    assert kernel.out() == {1: "ejected"}
    assert kernel.refuses(1, port=1001) == ("dropped", 0.0), "it was on its way"
    assert kernel.chances.untold == kernel.states.retried == {key(1): 2}
    assert kernel.chances.counts == {"refusals": 2, "repeated_syns": 0, "retried": 2, "passed": 0}


def test_a_refusal_passes_when_all_refuse_and_the_first_to_return_is_found() -> None:
    kernel = Kernel(web())
    kernel.answers = {key(number): REFUSED for number in (1, 2, 3, 4)}
    assert kernel.refuses(1) == ("passes", 0.02)
    assert kernel.refuses(2) == ("passes", 0.0)
    kernel.run(100)
    del kernel.answers[key(3)]
    kernel.run(0.5)  # the rules report no refusal of a dead VIP, so only a regular probe can find it
    assert kernel.refuses(1)[0] == "dropped"
    assert kernel.weights() == {1: 0, 2: 0, 3: 1, 4: 0}


def test_a_vip_is_left_out_of_the_rules_while_all_its_backends_are_proved_bad() -> None:
    other = VIP(VIPKey.tcp("11.0.0.2", 80), (backend(9),))
    kernel = Kernel(VIP(WEB, (backend(1), backend(2), Backend("10.0.0.3", 80, weight=0))), other)
    for ending in kernel.answers.clear, lambda: kernel.claim(other):
        kernel.fails(REFUSED, 1, 2)
        kernel.run(1)
        assert (kernel.refuses(1)[0], kernel.chances.reported()) == ("passes", {("11.0.0.2", 80)})
        kernel.chances.review_dead_services()
        assert VIP_PLACE not in kernel.chances.reported()
        ending()
        kernel.run(5)
        kernel.chances.review_dead_services()
        assert not kernel.chances.dead_services


def full_outage(*sizes: int, has_check: bool = False) -> tuple[Kernel, list[VIP]]:
    """VIPs with so many backends, which all refuse. Each has refused a client. The usual VIP works beside them."""
    vips = [
        VIP(VIPKey.tcp(f"11.0.1.{at}", 80), tuple(Backend(f"10.1.{at}.{n + 1}", 80) for n in range(size)))
        for at, size in enumerate(sizes, 1)
    ]
    kernel = Kernel(web(), *vips)
    keys = [backend.key for vip in vips for backend in vip.backends]
    kernel.answers |= dict.fromkeys(keys, REFUSED)
    if has_check:  # it is so slow that it never sees the return
        kernel.knows(checks=dict.fromkeys(keys, Health(False, True, kernel.now, "refused", failure=REFUSED, has_passed=True)))
    for vip in vips:
        assert kernel.refuses((vip.backends[0].address, 80))[0] == "passes"
    return kernel, vips


@pytest.mark.parametrize("has_check", [False, True])
@pytest.mark.parametrize("sizes", [(3,), (40, 40, 40), (3, 200)])
def test_dead_vips_do_not_crowd_out_retries_and_use_a_returned_server_within_a_second(sizes, has_check: bool) -> None:
    kernel, (first, *_) = full_outage(*sizes, has_check=has_check)
    before = kernel.states.probes.probes_total
    kernel.run(20)
    assert kernel.states.probes.probes_total - before < 20 * 1.15 * min(AWAITED_PER_SECOND, 2 * sum(sizes))
    assert kernel.chances.reported() == {VIP_PLACE}
    kernel.answers[key(1)] = REFUSED
    assert kernel.refuses(1) == ("dropped", 0.01)

    returned, stopped, *_ = first.backends
    del kernel.answers[returned.key]
    kernel.run(0.6)
    assert [backend for backend in first.backends if kernel.table.takes_connections(first.key, backend.key)] == [returned]
    kernel.chances.review_dead_services()
    assert kernel.chances.reported() == {VIP_PLACE, (first.key.host, 80)}
    before = len(kernel.times(stopped.key))
    kernel.run(5)
    assert len(kernel.times(stopped.key)) <= before + 1, "nobody waits for the others now"


@pytest.mark.parametrize("seconds", [30.0, 30.7, 31.4])
def test_a_server_that_returns_with_its_dead_host_is_used_within_a_second(seconds: float) -> None:
    kernel, (vip,) = full_outage(3)
    returned = vip.backends[0]
    kernel.answers |= {returned.key: SILENT, returned.address: SILENT}
    kernel.finds(with_clients=frozenset({returned.key}))
    kernel.run(seconds)
    assert kernel.states.decision.hosts.dead_without_daemon == {returned.key}
    kernel.chances.review_dead_services()
    assert kernel.refuses((vip.backends[1].address, 80))[0] == "passes"
    del kernel.answers[returned.key], kernel.answers[returned.address]
    kernel.run(0.8)
    assert [backend for backend in vip.backends if kernel.table.takes_connections(vip.key, backend.key)] == [returned]


def test_a_vip_that_fails_closed_finds_a_returned_server_without_a_reported_refusal() -> None:
    vip = web(2)
    kernel = Kernel(replace(vip, settings=replace(vip.settings, when_all_fail="refuse")))
    kernel.fails(REFUSED, 1, 2)
    kernel.run(30)
    assert not any(kernel.weights().values())
    del kernel.answers[key(2)]
    kernel.run(0.6)
    assert kernel.out() == {1: "ejected"}


def test_a_doubt_leaves_a_vip_in_the_rules() -> None:
    kernel = Kernel(web(2))
    kernel.answers = {key(1): REFUSED, key(2): SILENT}
    assert (kernel.refuses(1)[0], kernel.chances.reported()) == ("passes", {VIP_PLACE})


def test_the_refusal_of_a_backend_that_was_just_withdrawn_is_retried() -> None:
    kernel = Kernel(web(2))
    chances, before = kernel.chances, kernel.state.resolutions
    chances.resolutions = before
    chances.withdrawals.follow(before, before, kernel.now)
    kernel.claim(VIP(WEB, (backend(2),)))
    assert chances.refused(TO_FIRST, b"id", kernel.now), "the kernel still has it"
    chances.release()
    chances.withdrawals.follow(before, kernel.state.resolutions, kernel.now)
    assert (kernel.refuses(1)[0], kernel.nudges()) == ("dropped", [Nudge(VIP_PLACE, CLIENT)])
    kernel.run(11)
    assert kernel.refuses(1, port=1001)[0] == "passes"


def test_a_refusal_is_not_held_for_backends_that_are_silent() -> None:
    kernel = Kernel(web(2))
    kernel.answers = {key(1): REFUSED, key(2): SILENT}
    assert kernel.refuses(1) == ("passes", 0.4)


@pytest.mark.parametrize(("has_failed", "fate"), [(False, "dropped"), (True, "passes")])
def test_a_probe_that_does_not_end_in_time_says_nothing_against_its_backend(has_failed, fate) -> None:
    kernel = Kernel(web(2))
    if has_failed:
        kernel.fails(REFUSED, 2)
        kernel.run(30)
    kernel.answers = {key(1): REFUSED, key(2): None}
    kernel.run(2)
    assert kernel.refuses(1) == (fate, HOLD_SECONDS)


@pytest.mark.parametrize("stopped", [range(1, 51), range(1, 200)])
def test_no_refusal_passes_when_many_backends_stop_together(stopped) -> None:
    kernel = Kernel(web(200))
    kernel.answers = {key(number): REFUSED for number in stopped}
    assert {kernel.refuses(number, port=number)[0] for number in stopped} == {"dropped"}


def test_a_connections_second_refusal_has_all_backends_probed() -> None:
    kernel = Kernel(web(40))
    kernel.answers = {key(number): REFUSED for number in range(1, 11)}
    kernel.refuses(1)
    kernel.refuses(2)
    kernel.run(0.2)
    assert kernel.out() == dict.fromkeys(range(1, 11), "ejected")


def test_the_only_backend_gets_a_second_chance_only_if_it_answers_again() -> None:
    kernel = Kernel(web(1))
    kernel.reports(REFUSED, 1)
    kernel.run(0.5)
    kernel.answers[key(1)] = REFUSED
    assert kernel.refuses(1) == ("passes", 0.0)


def test_a_connection_has_a_bounded_number_of_chances() -> None:
    kernel = Kernel(web(9))
    assert [kernel.refuses(number)[0] for number in range(1, CHANCES_MAX + 2)] == ["dropped"] * CHANCES_MAX + ["passes"]
    kernel.run(30)
    assert kernel.refuses(1)[0] == "dropped", "another connection from that port"


def test_refusals_of_what_is_not_ours_pass() -> None:
    kernel = Kernel(web(2, second_chance=False))
    assert [kernel.refuses(1), kernel.refuses(7), kernel.probed] == [("passes", 0.0), ("passes", 0.0), []]


def test_a_shared_backend_is_judged_by_the_vips_that_still_use_it() -> None:
    kernel = Kernel(web(), web(1, VIPKey.tcp("11.0.0.2", 80)))
    kernel.answers[key(1)] = REFUSED
    assert kernel.refuses(1)[0] == "dropped"
    assert kernel.refuses(1, port=1001)[0] == "passes"


def test_without_a_route_the_kernel_names_no_backend_so_all_are_probed() -> None:
    kernel = Kernel(web())
    kernel.answers[key(3)] = REFUSED
    assert (kernel.refuses(VIP_PLACE)[0], kernel.out()) == ("dropped", {3: "ejected"})


def test_a_repeated_syn_has_its_backend_probed() -> None:
    kernel = Kernel(VIP(WEB, (backend(1), backend(2), Backend(HERE, 80))))
    kernel.chances.unanswered(Attempt(("10.9.9.9", 1), ("10.0.0.1", 80)), kernel.now)
    kernel.chances.unanswered(Attempt(("10.9.9.9", 1), VIP_PLACE), kernel.now)
    kernel.run(1)
    assert {probe.endpoint.address for _, probe in kernel.probed} == {"10.0.0.1", HERE}


def test_a_connection_is_counted_once_and_held_refusals_can_be_released() -> None:
    kernel = Kernel(web())
    kernel.refuses(1)
    for port in (1000, 1001):
        kernel.chances.moved(Attempt(("10.9.9.9", port), ("10.0.0.1", 80)), VIP_PLACE, kernel.now)
    assert kernel.chances.counts["retried"] == 2
    assert kernel.chances.refused(Attempt(("10.9.9.9", 5), ("10.0.0.2", 80)), b"id", kernel.now)
    assert (kernel.chances.release(), kernel.chances.settle(kernel.now)) == ([b"id"], [])


def test_a_client_is_nudged_once_and_not_before_the_kernel_has_its_backend_out() -> None:
    kernel = Kernel(web())
    kernel.answers[key(1)] = REFUSED
    kernel.refuses(1)
    assert kernel.chances.take_nudges(kernel.now) == []
    assert kernel.nudges() == [Nudge(VIP_PLACE, CLIENT)]
    assert (kernel.nudges(), kernel.chances.nudges.missed) == ([], 0)


def test_a_client_is_not_nudged_back_to_a_backend_that_stays_in_use() -> None:
    kernel = Kernel(web())
    assert (kernel.refuses(1)[0], kernel.nudges()) == ("dropped", [])
    kernel.fails(REFUSED, 1)
    kernel.run(nudges.WAIT_SECONDS)
    assert kernel.out() == {1: "ejected"}, "but the client has repeated its SYN by now"
    assert (kernel.nudges(), kernel.chances.nudges.missed) == ([], 1)


def test_after_an_icmp_error_a_client_is_nudged_when_conntrack_has_forgotten_it() -> None:
    kernel = Kernel(web())
    kernel.answers[key(1)] = REFUSED
    assert (kernel.refuses(1, is_icmp=True)[0], kernel.nudges()) == ("dropped", [])
    kernel.chances.moved(TO_FIRST, ("11.0.0.9", 80), kernel.now)  # a VIP that has gone meanwhile
    assert kernel.nudges() == []
    kernel.chances.moved(TO_FIRST, VIP_PLACE, kernel.now)
    assert kernel.nudges() == [Nudge(VIP_PLACE, CLIENT)]


def seconds_until_nudged_after_a_host_fell_silent(kernel: Kernel, *dead: int) -> float:
    """Gossip has noticed only the first host."""
    kernel.answers |= {f"10.0.0.{number}": SILENT for number in dead}
    kernel.hears(Gossip.SUSPECTED, 1)
    began = kernel.now
    kernel.chances.moved(TO_FIRST, VIP_PLACE, kernel.now)
    while not kernel.nudges():
        if kernel.now > began + 2:
            return inf
        kernel.run(0.01)
    return round(kernel.now - began, 2)


def test_the_only_nudge_does_not_send_a_client_from_one_dead_host_to_the_next() -> None:
    kernel = Kernel(web())
    assert 0.4 <= seconds_until_nudged_after_a_host_fell_silent(kernel, 1, 2, 3) < 0.5
    assert kernel.weights() == {1: 0, 2: 0, 3: 0, 4: 1}


def test_hosts_that_are_alive_delay_the_nudge_by_one_round_trip() -> None:
    assert seconds_until_nudged_after_a_host_fell_silent(Kernel(web()), 1) == 0.01


def test_clients_that_wait_together_share_one_round_of_probes() -> None:
    kernel = Kernel(web())
    kernel.answers["10.0.0.1"] = SILENT
    kernel.hears(Gossip.SUSPECTED, 1)
    clients = [("10.9.9.9", port) for port in (1000, 1001)]
    for client in clients:
        kernel.chances.moved(Attempt(client, TO_FIRST.server), VIP_PLACE, kernel.now)
    assert kernel.nudges() == []
    kernel.run(0.01)
    assert sorted(kernel.nudges()) == [Nudge(VIP_PLACE, client) for client in clients]
    assert len(kernel.times(key(2))) == 1


def test_there_is_no_nudge_while_only_dead_hosts_are_left() -> None:
    kernel = Kernel(web())
    assert seconds_until_nudged_after_a_host_fell_silent(kernel, 1, 2, 3, 4) == inf
    assert kernel.chances.nudges.missed == 1


def test_a_vip_that_goes_while_its_backends_are_asked_sends_no_nudge() -> None:
    kernel = Kernel(web())
    kernel.hears(Gossip.SUSPECTED, 1)
    kernel.chances.moved(TO_FIRST, VIP_PLACE, kernel.now)
    kernel.claim(web(at=VIPKey.tcp("11.0.0.2", 80)))
    kernel.chances.moved(TO_FIRST, VIP_PLACE, kernel.now)
    assert kernel.nudges() == []


def test_a_client_whose_refusal_is_held_and_then_passes_is_not_nudged() -> None:
    kernel = Kernel(web(2))
    kernel.fails(REFUSED, 1)
    kernel.run(5)
    assert kernel.out() == {1: "ejected"}
    kernel.answers[key(2)] = REFUSED
    kernel.chances.refused(TO_FIRST, b"id", kernel.now, is_icmp=True)
    kernel.chances.moved(TO_FIRST, VIP_PLACE, kernel.now)
    assert kernel.nudges() == []
    while not (decisions := kernel.chances.settle(kernel.now)):
        kernel.run(0.01)
    assert decisions == [(b"id", True)]
    assert kernel.chances.take_nudges(kernel.now) == []


def test_a_reset_names_no_vip_so_each_that_has_another_backend_nudges() -> None:
    kernel = Kernel(web(), web(2, VIPKey.tcp("11.0.0.2", 80)), web(1, VIPKey.tcp("11.0.0.3", 80)))
    kernel.answers[key(1)] = REFUSED
    kernel.refuses(1)
    assert sorted(kernel.nudges()) == [Nudge(VIP_PLACE, CLIENT), Nudge(("11.0.0.2", 80), CLIENT)]


def test_a_nudge_comes_only_from_a_service_of_the_clients_address_family() -> None:
    kernel = Kernel(web())
    kernel.chances.nudges.add(Attempt(("fd00::9", 1000), ("fd00::1", 80)), (WEB,), kernel.now)
    assert kernel.nudges() == []


def test_nudges_have_limits_and_those_beyond_them_are_counted() -> None:
    kernel = Kernel(web())
    kernel.fails(REFUSED, 1)
    kernel.run(1)
    waiting = kernel.chances.nudges
    waiting.add(TO_FIRST, (WEB,) * (nudges.VIPS_MAX + 1), kernel.now)
    for port in range(nudges.WAITING_MAX + 1):
        waiting.add(Attempt(("10.9.9.9", port), TO_FIRST.server), (WEB,), kernel.now)
    batches = [len(batch) for batch in iter(kernel.nudges, [])]
    assert (max(batches), sum(batches), waiting.missed) == (nudges.AT_ONCE, nudges.WAITING_MAX, 2)


def test_a_connection_that_ipvs_turns_away_counts_once_and_only_for_a_known_vip() -> None:
    chances = Kernel(web()).chances
    chances.turned_away(Attempt(CLIENT, VIP_PLACE), 1.0)
    chances.turned_away(Attempt(CLIENT, VIP_PLACE), 2.0)
    chances.turned_away(Attempt(CLIENT, ("11.0.0.9", 80)), 3.0)
    assert chances.refusals == {WEB: (1, 1.0)}
    chances.turned_away(Attempt(("10.9.9.9", 1001), VIP_PLACE), 4.0)
    assert chances.refusals == {WEB: (2, 4.0)}


def test_a_self_test_that_ipvs_turns_away_is_no_client() -> None:
    chances = Kernel(web()).chances
    chances._states.own_connections.add(OwnConnection(CLIENT[1], *VIP_PLACE), 1.0)
    chances.turned_away(Attempt(CLIENT, VIP_PLACE), 1.0)
    assert not chances.refusals
