"""Doubt only steers connections, whatever the VIP's settings are. Proof takes a backend out."""

from dataclasses import replace

import pytest

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.shared_results import VIPVerdict
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIP, VIPKey, VIPSettings
from tests.support.controller.probe_results import bad, seconds_out
from tests.support.controller.probing_host import REFUSED, SILENT, WEB, Host, backend, key, web
from tests.support.forwarding import also_routed_in_ci

STRICT = {"when_all_fail": "refuse", "cut_connections": True}
GOOD, BAD = VIPVerdict(Verdict.GOOD), VIPVerdict(Verdict.BAD, "not the primary")


def with_backup(**settings) -> VIP:
    return VIP(WEB, (backend(1), replace(backend(9), backup=True)), VIPSettings(**settings))


def stays(host: Host, weights: dict[int, int], seconds: float) -> None:
    for _ in range(int(seconds * 20)):
        host.run(0.05)
        assert host.weights() == weights


def hiccup(host: Host, *numbers: int) -> None:
    """These backends drop SYNs for a moment, as servers with full queues do."""
    host.fails(SILENT, *numbers)
    host.run(1.5)
    host.answers.clear()
    host.run(0.3)


# Pauses


@also_routed_in_ci
@pytest.mark.parametrize("settings", [{}, STRICT, {"scheduler": "dh"}, {"scheduler": "mh", **STRICT}])
@pytest.mark.parametrize("noticed_by", ["a client", "gossip", "the default check"])
def test_a_pause_of_the_only_backend_neither_closes_the_vip_nor_switches_to_its_backup(
    settings, noticed_by, forward: str
) -> None:
    host = Host(with_backup(**settings), forward=forward)
    before = host.weights()
    host.answers["10.0.0.1"] = SILENT
    if noticed_by == "a client":
        host.reports(SILENT, 1)
    elif noticed_by == "gossip":
        host.hears(Gossip.SUSPECTED, 1)
    else:
        host.knows(checks={key(1): bad(SILENT, has_passed=True)}, only_connects=lambda _: True)
    stays(host, before, 2.5)
    host.answers.clear()
    host.hears(Gossip.ALIVE, 1)
    stays(host, before, 30)


@also_routed_in_ci
@pytest.mark.parametrize("noticed_by", ["a client", "gossip", "the default check"])
def test_a_silence_that_lasts_switches_to_the_backup(noticed_by, forward: str) -> None:
    host = Host(with_backup(), forward=forward)
    host.answers["10.0.0.1"] = SILENT
    if noticed_by == "a client":
        host.reports(SILENT, 1)
    elif noticed_by == "gossip":
        host.hears(Gossip.SUSPECTED, 1)
    else:
        host.knows(checks={key(1): bad(SILENT, has_passed=True)}, only_connects=lambda _: True)
    host.run(12)
    assert (host.weights().get(1, 0), host.weights()[9]) == (0, 1)


@also_routed_in_ci
def test_the_operators_check_says_how_much_silence_a_primary_may_have(forward: str) -> None:
    host = Host(web(2, **STRICT), forward=forward)
    host.knows(of_vips={(WEB, key(1)): GOOD, (WEB, key(2)): BAD})
    host.fails(SILENT, 1)
    stays(host, {1: 1}, 30)
    host.knows(of_vips={(WEB, key(1)): BAD, (WEB, key(2)): BAD})
    assert host.weights() == {}


def test_timeouts_of_the_default_check_steer_at_once_and_cut_only_when_probes_confirm_them() -> None:
    host = Host(web(2, cut_connections=True))
    host.hears(Gossip.ALIVE, 2)
    host.answers[key(1)] = SILENT
    host.knows(checks={key(1): bad(SILENT, has_passed=True)}, only_connects=lambda _: True)
    assert (host.weights(), host.out()) == ({1: 0, 2: 1}, {1: "unhealthy"})
    host.run(4)
    assert (host.weights(), host.states.decision.failing) == ({2: 1}, {key(1)})


@also_routed_in_ci
def test_a_report_of_another_node_cuts_nothing_that_works_from_here(forward: str) -> None:
    host = Host(with_backup(**STRICT), forward=forward)
    host.knows(reports={(None, key(1)): ""})
    stays(host, {1: 1, 9: 0}, 5)


def test_a_report_moves_flows_although_it_is_not_confirmed_yet() -> None:
    dns = VIPKey(Protocol.UDP, "11.0.0.1", 80)
    host = Host(web(2), web(2, dns))
    host.knows(reports={(None, key(1)): ""})
    assert (host.weights(), host.weights(dns)) == ({1: 0, 2: 1}, {2: 1})


# Distance


@also_routed_in_ci
@pytest.mark.parametrize("seconds", [0.25, 0.39])
def test_a_slow_answer_is_an_answer(seconds, forward: str) -> None:
    host = Host(web(), forward=forward)
    host.delays = {key(number): seconds for number in range(1, 5)}
    for number in (1, 2, 3, 4) * 5:
        host.reports(SILENT, number)
        stays(host, dict.fromkeys(range(1, 5), 1), 1.5)
    assert host.states.ejections_total == 0


@also_routed_in_ci
def test_a_late_answer_is_no_flap_and_the_next_probe_waits_for_it(forward: str) -> None:
    host = Host(web(), forward=forward)
    host.delays[key(1)] = 0.7
    host.reports(SILENT, 1)
    host.run(0.8)
    for _ in range(5):
        stays(host, dict.fromkeys(range(1, 5), 1), 3)
        host.reports(SILENT, 1)
    assert host.states.probes.backends[key(1)].flaps == 0


def test_a_late_answer_does_not_overrule_a_newer_one() -> None:
    host = Host(web())
    host.delays[key(1)] = 1.0
    host.reports(SILENT, 1)
    host.run(0.1)
    host.delays.clear()
    host.answers[key(1)] = REFUSED
    host.run(0.2)
    stays(host, {1: 0, 2: 1, 3: 1, 4: 1}, 2)


def test_the_first_probe_waits_as_long_as_the_default_check_has_measured() -> None:
    host = Host(web())
    measured = replace(bad(None), healthy=True, took_seconds=0.6)
    host.knows(checks={key(1): measured}, only_connects=lambda _: True)
    host.reports(SILENT, 1)
    host.run(0.1)
    assert [probe.timeout_seconds for _, probe in host.probed] == [1.2]


# Overload


@also_routed_in_ci
def test_a_vip_that_is_overloaded_as_a_whole_keeps_all_its_backends(forward: str) -> None:
    host = Host(web(), forward=forward)
    hiccup(host, 1, 2, 3)
    for numbers in ((1, 2), (2, 3), (1, 3), (1, 2, 3)):
        host.fails(SILENT, *numbers)
        stays(host, dict.fromkeys(range(1, 5), 1), 1.5)
        host.answers.clear()
        stays(host, dict.fromkeys(range(1, 5), 1), 0.5)


@also_routed_in_ci
def test_the_overload_of_its_siblings_explains_a_first_silence_but_not_for_ever(forward: str) -> None:
    host = Host(web(**STRICT), forward=forward)
    host.hears(Gossip.ALIVE, 4)
    hiccup(host, 2, 3)
    host.answers = {key(1): SILENT}
    timing_out = replace(bad(SILENT, has_passed=True), since=host.now)
    host.knows(checks={key(1): timing_out}, only_connects=lambda _: True)
    host.run(6)
    assert host.weights()[1] == 0, "it keeps its connections"
    host.run(6)
    assert 1 not in host.weights()


@also_routed_in_ci
def test_overload_explains_the_timeouts_of_a_check_and_a_report(forward: str) -> None:
    host = Host(web(**STRICT), forward=forward)
    hiccup(host, 1, 2, 3, 4)
    host.answers = {key(1): SILENT, key(2): SILENT}
    timing_out = replace(bad(SILENT, has_passed=True), since=host.now)
    host.knows(checks={key(1): timing_out}, only_connects=lambda _: True, reports={(None, key(2)): ""})
    stays(host, dict.fromkeys(range(1, 5), 1), 8)


@also_routed_in_ci
def test_a_backend_that_dies_during_an_overload_still_goes_out(forward: str) -> None:
    host = Host(web(), forward=forward)
    hiccup(host, 1, 2, 3, 4)
    host.fails(SILENT, 1)
    host.run(12)
    assert host.out() == {1: "ejected"}


@also_routed_in_ci
@pytest.mark.parametrize("flaps", [1, 2, 5])
def test_backends_that_flap_and_then_die_go_out_beside_one_that_answers_well(flaps, forward: str) -> None:
    host = Host(web(3), forward=forward)
    for _ in range(flaps):
        hiccup(host, 1, 2)
    host.fails(SILENT, 1, 2)
    host.run(5)
    stays(host, {1: 0, 2: 0, 3: 1}, 30)


@also_routed_in_ci
def test_one_overloaded_backend_is_passed_over_while_it_is_silent(forward: str) -> None:
    host = Host(web(), forward=forward)
    hiccup(host, 1)
    host.fails(SILENT, 1)
    host.run(1.6)
    assert host.out() == {1: "ejected"}
    host.answers.clear()
    host.run(20)
    assert (host.out(), host.states.probes.backends[key(1)].hiccups) == ({}, 0)


@also_routed_in_ci
def test_no_backend_that_answers_waits_while_fewer_than_half_are_in_use(forward: str) -> None:
    host = Host(web(), forward=forward)
    for _ in range(4):
        seconds_out(host)
    host.fails(REFUSED, 1)
    host.run(0.2)
    host.answers.clear()
    host.run(1)
    host.fails(REFUSED, 2)
    host.run(0.1)
    assert host.out() == {1: "waiting", 2: "ejected"}
    host.fails(REFUSED, 3)
    host.run(0.1)
    assert host.out() == {2: "ejected", 3: "ejected"}
    host.answers.clear()
    host.run(2)
    assert host.out() == {}, "to take it out again would be one more flap"


# Roles


@also_routed_in_ci
def test_a_failing_backend_of_a_primarys_vip_is_a_replica_while_it_accepts_connections(forward: str) -> None:
    host = Host(web(3, **STRICT), forward=forward)

    def replicas() -> list[int]:
        return [int(exclusion.backend.address[7:]) for exclusion in host.state.exclusions if exclusion.has_other_role]

    host.knows(of_vips={(WEB, key(1)): GOOD, (WEB, key(2)): BAD, (WEB, key(3)): BAD})
    assert replicas() == [2, 3]
    host.answers[key(3)] = REFUSED
    host.run(3)
    assert replicas() == [2]
    host.knows(of_vips=dict.fromkeys(host.known.of_vips, BAD))
    assert replicas() == [], "without a primary, nothing is well"
    host.claim(web(3))
    host.knows(of_vips={(WEB, key(1)): GOOD, (WEB, key(2)): BAD})
    assert replicas() == [], "an ordinary VIP expects all its backends to pass"


@pytest.mark.parametrize(("settings", "has_other_role"), [({}, False), (STRICT, True)])
def test_a_backend_that_passes_the_check_of_a_second_vip_has_another_role_if_one_of_them_refuses(
    settings, has_other_role
) -> None:
    readers = VIPKey.tcp("11.0.0.2", 80)
    host = Host(web(2, **settings), web(2, readers))
    host.knows(of_vips={(WEB, key(1)): GOOD, (readers, key(1)): BAD, (readers, key(2)): GOOD})
    assert [exclusion.has_other_role for exclusion in host.state.exclusions] == [has_other_role]
