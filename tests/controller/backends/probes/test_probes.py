"""When backends and hosts are probed, and what their weights are meanwhile."""

from dataclasses import replace
from itertools import pairwise

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.probe_records import FLAP_SECONDS
from pyminuteman.controller.backends.knowledge import HostNews, Knowledge
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Health
from pyminuteman.ipvs import ForwardingMethod, Protocol
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Adjustments, Reason
from tests.support.controller.probe_results import bad, seconds_out
from tests.support.controller.probing_host import (
    DAEMON_PORT,
    FAILED,
    HERE,
    PASSED,
    REFUSED,
    SILENT,
    WATCH_SECONDS,
    WEB,
    Host,
    backend,
    key,
    web,
)
from tests.support.forwarding import MASQUERADE, also_routed_in_ci

ROUTED = {"forward": ForwardingMethod.ROUTE}


def good(since: float = 0.0) -> Health:
    return Health(healthy=True, confirmed=True, since=since, has_passed=True)


# Clients' connections


def test_nothing_is_probed_without_a_reason() -> None:
    host = Host(web())
    host.hears(Gossip.ALIVE, 1, 2, 3, 4)
    host.run(600)
    assert (host.probed, host.out()) == ([], {})


@pytest.mark.parametrize("failure", [REFUSED, SILENT])
def test_a_flood_of_false_reports_ejects_nothing_and_causes_few_probes(failure) -> None:
    host = Host(web())
    for _ in range(1000):
        host.reports(failure, 1)
        host.run(0.01)
        assert host.out() == {}
    assert len(host.probed) <= (101 if failure is REFUSED else 11)
    host.run(2 * FLAP_SECONDS)
    host.decide()
    assert host.states.probes.backends == {}


def test_the_probes_that_clients_cause_keep_no_fixed_rhythm() -> None:
    """In step with a server that accepts twice a second, they would always find room in its queue."""
    host = Host(web())
    for _ in range(2000):
        host.reports(SILENT, 1)
        host.run(0.01)
    tenths_of_its_period = {int(probe.began_at % 0.5 * 20) for _, probe in host.probed}
    assert len(tenths_of_its_period) >= 6


def after_a_short_silence() -> Host:
    host = Host(web())
    host.fails(SILENT, 1)
    host.run(0.6)
    host.answers.clear()
    host.run(0.4)
    return host


def test_a_backend_whose_queue_was_full_waits_until_its_clients_have_gone_elsewhere() -> None:
    host = after_a_short_silence()
    assert host.out() == {1: "waiting"}
    host.run(2.5)
    assert host.out() == {}


def test_backends_whose_machines_are_switched_off_stay_out_until_they_answer() -> None:
    """The network's error ends each silence within 3 s, and must not pass for the answer of an overloaded server."""
    host = Host(web())
    host.switched_off = {key(1), key(2), key(3)}
    host.reports(SILENT, 1, 2, 3)
    host.run(10)
    for _ in range(600):
        host.run(0.1)
        assert host.weights() == {1: 0, 2: 0, 3: 0, 4: 1}
    host.switched_off = set()
    host.run(20)
    assert host.out() == {}


def test_after_a_hiccup_one_silent_probe_is_enough_if_a_client_waits_too() -> None:
    host = after_a_short_silence()
    host.run(4)
    host.fails(SILENT, 1)
    before = len(host.times(key(1)))
    while len(host.times(key(1))) == before:
        host.run(0.01)
    host.answers.clear()  # a repeat would find room
    host.run(0.5)
    assert host.out() == {1: "waiting"}


@also_routed_in_ci
@pytest.mark.parametrize(("failure", "seconds"), [(REFUSED, 0.01), (SILENT, 0.41)])
def test_a_failing_backend_is_ejected_probed_with_back_off_and_returns(failure, seconds, forward: str) -> None:
    host = Host(web(), forward=forward)
    host.fails(failure, 1)
    host.run(seconds)
    assert (host.out(), host.weights()[1]) == ({1: "ejected"}, 0)
    host.run(60)
    pauses = [later - earlier for earlier, later in pairwise(host.times(key(1)))]
    assert pauses[-3:] == pytest.approx([8, 8, 8], rel=0.11)
    assert pauses[0] < 2.1
    host.answers.clear()
    host.run(9.1)
    assert host.out() == {}
    assert (host.states.ejections, host.states.ejections_total) == ({(WEB, key(1)): 1}, 1)
    host.states.retried[key(1)] = 5
    host.claim(replace(web(), backends=(backend(2),)))
    assert (host.states.ejections, host.states.retried, host.states.ejections_total) == ({}, {}, 1)


@also_routed_in_ci
def test_one_lost_probe_ejects_nothing(forward: str) -> None:
    host = Host(web(), forward=forward)
    host.fails(SILENT, 1)
    host.run(0.1)
    host.answers.clear()
    host.run(5)
    assert host.states.ejections_total == 0


def test_a_void_probe_is_made_again() -> None:
    host = Host(web())
    host.answers[key(1)] = None
    host.reports(REFUSED, 1)
    host.run(1)
    assert (len(host.probed) > 2, host.out()) == (True, {})


def test_the_result_of_a_backend_that_has_gone_is_ignored() -> None:
    host = Host(web())
    host.fails(SILENT, 4)
    host.run(0.1)
    host.claim(web(3))
    host.run(5)
    assert len(host.probed) == 1


@also_routed_in_ci
def test_a_flapping_backend_stays_out_longer_each_time_until_it_has_been_steady(forward: str) -> None:
    host = Host(web(), forward=forward)
    assert [seconds_out(host) for _ in range(8)] == pytest.approx([1, 3, 5, 9, 17, 33, 61, 61], abs=0.6)
    host.run(FLAP_SECONDS)
    assert seconds_out(host) < 1.3


@also_routed_in_ci
def test_a_flapping_backend_that_answers_is_used_when_nothing_else_works(forward: str) -> None:
    host = Host(web(2), forward=forward)
    for _ in range(3):
        seconds_out(host)
    host.fails(REFUSED, 1)
    host.run(0.2)
    host.answers.clear()
    host.run(2)
    assert host.out() == {1: "waiting"}
    host.fails(REFUSED, 2)
    host.run(0.01)
    assert host.out() == {2: "ejected"}
    host.fails(REFUSED, 1)
    host.run(0.2)
    assert [failure.reason for failure in host.state.failed_open] == [Reason.EJECTED]


@also_routed_in_ci
def test_silent_backends_go_out_even_if_they_are_the_majority(forward: str) -> None:
    host = Host(web(), forward=forward)
    host.fails(SILENT, 1, 2, 3)
    if forward != MASQUERADE:
        host.run(WATCH_SECONDS)  # each is found by its own regular probe
    for _ in range(100):
        host.run(1)
        assert host.out() == dict.fromkeys((1, 2, 3), "ejected")


@also_routed_in_ci
@pytest.mark.parametrize("count", [1, 4])
def test_silence_of_all_takes_nothing_out_and_is_reported(count: int, forward: str) -> None:
    host = Host(web(count), forward=forward)
    host.answers = {key(number): SILENT for number in range(1, 5)}
    host.reports(SILENT, 1)
    # The first routed backend to be probed is out until the others have missed their regular probes too.
    skipped_seconds = 0 if forward == MASQUERADE else WATCH_SECONDS + 0.5
    host.run(skipped_seconds)
    for _ in range(100 - round(10 * skipped_seconds)):
        host.run(0.1)
        assert host.out() == {}
    assert [failure.reason for failure in host.state.failed_open] == [Reason.EJECTED]


def test_a_drained_sibling_is_no_alternative() -> None:
    host = Host(web(2))
    host.knows(operator=Adjustments(drained=frozenset({(None, key(2))})))
    host.fails(SILENT, 1)
    host.run(3)
    assert (host.weights(), host.times(key(2))) == ({1: 1, 2: 0}, [])


def test_a_container_of_this_host_is_probed_where_the_kernel_reaches_it() -> None:
    inside = BackendKey("172.17.0.2", 80)
    host = Host(VIP(WEB, (backend(1), Backend(HERE, 8080, agent=HERE, local=inside))))
    host.answers[inside] = REFUSED
    ((vip, found),) = host.states.backends_at(inside)
    host.states.suspect(vip, [found], REFUSED, host.now)
    host.run(0.1)
    assert host.out() == {100: "ejected"}


# Hosts


def test_a_host_whose_daemon_has_died_keeps_serving_after_one_probe() -> None:
    host = Host(VIP(WEB, (backend(2), *(backend(1, port) for port in range(1, 50)))))
    host.answers[key(1, DAEMON_PORT)] = REFUSED
    host.hears(Gossip.SUSPECTED, 1)
    assert host.out() == {1: "suspect"}
    host.run(0.01)
    assert host.out() == {}
    host.run(50)
    assert {probe.endpoint for _, probe in host.probed} == {key(1, DAEMON_PORT)}
    assert host.states.decision.hosts.unattended == set()
    host.run(15)
    assert host.states.decision.hosts.unattended == {"10.0.0.1"}


@also_routed_in_ci
def test_a_host_whose_gossip_is_blocked_is_found_by_one_of_its_backends(forward: str) -> None:
    host = Host(VIP(WEB, (backend(2), backend(1, 80), backend(1, 81))), forward=forward)
    host.answers |= {key(1, DAEMON_PORT): SILENT, key(1, 80): SILENT}
    host.hears(Gossip.SUSPECTED, 1)
    host.run(2)
    assert host.states.decision.hosts.reach == {}


@pytest.mark.parametrize("gossip", [Gossip.SUSPECTED, Gossip.UNHEARD])
def test_a_silent_host_loses_its_weight_then_its_rows_and_each_backend_returns_by_a_probe(gossip) -> None:
    host = Host(VIP(WEB, (backend(2), backend(1, 80), backend(1, 81))))
    host.answers["10.0.0.1"] = SILENT
    host.hears(gossip, 1)
    assert host.weights()[1] == (gossip is Gossip.UNHEARD)
    host.run(0.41)
    assert host.weights()[1] == 0
    host.run(9.9)
    assert (host.weights()[1], host.states.decision.cuts.dead) == (0, set())
    host.run(1.5)
    assert (host.weights(), host.states.decision.cuts.dead) == ({2: 1}, {key(1, 80), key(1, 81)})
    host.answers = {key(1, 81): REFUSED}
    host.hears(Gossip.ALIVE, 1)
    assert [exclusion.reason for exclusion in host.state.exclusions] == [Reason.WAITING] * 2
    host.run(0.01)
    assert [(exclusion.backend.port, exclusion.reason) for exclusion in host.state.exclusions] == [(81, Reason.EJECTED)]
    assert (host.states.decision.cuts.dead, host.states.probes.hosts, host.states.ejections_total) == (set(), {}, 0)


@also_routed_in_ci
def test_a_pause_of_this_process_makes_no_host_dead(forward: str) -> None:
    host = Host(web(), forward=forward)
    host.answers["10.0.0.1"] = SILENT
    host.hears(Gossip.SUSPECTED, 1)
    host.run(0.5)
    host.now += 60
    host.run(2)
    assert host.weights()[1] == 0


@also_routed_in_ci
def test_backends_that_a_source_has_dropped_meanwhile_are_dead_with_their_host(forward: str) -> None:
    host = Host(web(), forward=forward)
    host.answers["10.0.0.4"] = SILENT
    host.hears(Gossip.SUSPECTED, 4)
    host.run(3)
    host.claim(web(3))
    host.run(9)
    assert host.states.decision.cuts.dead == {key(4)}
    host.run(30)
    assert (host.states.decision.cuts.dead, host.states.probes.hosts) == (set(), {})


def test_a_host_that_has_left_is_out_and_not_probed() -> None:
    host = Host(web())
    host.hears(Gossip.LEFT, 1)
    host.run(20)
    assert (host.out(), host.probed, host.states.decision.cuts.dead) == ({1: "left"}, [], set())


@also_routed_in_ci
@pytest.mark.parametrize(("protocol", "held"), [(Protocol.UDP, {2: 1}), (Protocol.SCTP, {1: 0, 2: 1})])
def test_flows_stay_with_a_suspected_host_and_those_of_udp_leave_a_silent_one(protocol, held, forward: str) -> None:
    at = VIPKey(protocol, "11.0.0.1", 80)
    host = Host(web(2, at), forward=forward)
    host.answers["10.0.0.1"] = SILENT
    host.hears(Gossip.SUSPECTED, 1)
    assert host.weights(at) == {1: 0, 2: 1}
    host.run(1)
    assert host.weights(at) == held
    host.hears(Gossip.ALIVE, 1)
    assert host.weights(at) == {1: 1, 2: 1}


@also_routed_in_ci
def test_after_a_reboot_the_sources_http_check_must_pass_until_the_daemon_there_has_had_its_say(forward: str) -> None:
    host = Host(web(), forward=forward)
    host.knows(path_of=lambda _: "/health")
    host.answers = {"10.0.0.1": SILENT}
    host.hears(Gossip.SUSPECTED, 1)
    host.run(2)
    host.answers = {"/health": FAILED}
    host.run(40)
    assert host.out() == {1: "unhealthy"}
    host.hears(Gossip.ALIVE, 1)
    host.run(14)
    assert host.out() == {1: "unhealthy"}
    host.run(10)
    assert host.out() == {}, "its own host reports nothing, so that path may be closed to other hosts"


# Checks and reports


@pytest.mark.parametrize("failure", [REFUSED, FAILED])
def test_a_refusal_or_a_bad_status_counts_without_an_earlier_answer(failure) -> None:
    host = Host(web())
    host.knows(checks={key(1): bad(failure), key(9): bad(failure)})
    assert (host.out(), host.states.decision.failing) == ({1: "unhealthy"}, {key(1), key(9)})


def test_a_backend_that_refuses_our_check_is_no_better_than_one_that_refuses_our_probe() -> None:
    host = Host(web(2))
    host.knows(checks={key(1): bad(REFUSED)})
    host.fails(REFUSED, 2)
    host.run(1)
    assert (host.weights(), host.states.ejections_total) == ({1: 1, 2: 1}, 1)


def test_a_check_that_has_always_been_silent_counts_once_a_sibling_answers() -> None:
    host = Host(web(2))
    host.knows(checks={key(1): bad(SILENT), key(2): bad(SILENT)})
    assert host.states.decision.failing == set()
    host.knows(checks={key(1): bad(SILENT), key(2): good()})
    assert host.states.decision.failing == {key(1)}
    host.knows(checks={key(1): bad(SILENT)})
    host.run(0.1)
    assert (host.states.decision.failing, len(host.times(key(2)))) == ({key(1)}, 1)


@pytest.mark.parametrize("second_chance", [True, False])
def test_routed_backends_are_probed_regularly(second_chance: bool) -> None:
    host = Host(web(**ROUTED, second_chance=second_chance))
    host.run(3)
    host.answers[key(1)] = REFUSED
    host.run(2.1)
    assert host.out() == ({1: "ejected"} if second_chance else {})


@pytest.mark.parametrize("check", ["", "/health"])
def test_a_report_takes_a_backend_out_until_the_same_check_has_passed_from_here(check: str) -> None:
    host = Host(web())
    host.states.probes.policy = CheckPolicy(rise=4)
    host.knows(reports={(None, key(1)): check})
    host.run(1.3)
    assert host.out() == {1: "unhealthy"}
    host.run(0.8)
    assert (host.out(), {probe.path for _, probe in host.probed}) == ({}, {check})
    host.answers[key(1)] = FAILED if check else REFUSED
    host.run(2.1)
    assert host.out() == {1: "unhealthy"}
    host.run(30)
    host.answers.clear()
    host.knows(reports={})
    host.run(0.01)
    assert host.out() == {}, "the reporter has seen it return, so the back-off ends"


def after_a_short_report(answers: dict, check: str | None = "") -> Host:
    host = Host(web())
    host.answers |= answers
    host.knows(reports={(None, key(1)): check})
    host.knows(reports={})
    return host


@pytest.mark.parametrize(("answer", "out"), [(PASSED, set()), (REFUSED, {1})])
def test_a_report_that_ends_before_the_first_probe_waits_for_its_result(answer, out) -> None:
    host = after_a_short_report({key(1): answer})
    assert host.out().keys() == {1}
    host.run(0.01)
    assert host.out().keys() == out


def test_an_ended_report_keeps_no_backend_out_whose_check_refuses_other_hosts() -> None:
    host = after_a_short_report({"/health": FAILED}, "/health")
    host.run(0.01)
    assert host.out() == {}
    assert [probe.path for _, probe in host.probed] == [""]


def test_an_ended_report_keeps_no_backend_out_whose_firewall_drops_probes() -> None:
    host = after_a_short_report({key(number): SILENT for number in (1, 2, 3, 4)}, "/health")
    host.run(2)  # until its siblings have proved silent too
    for _ in range(60):
        assert host.out() == {}
        host.run(1)


def test_an_ended_report_waits_only_a_second_for_a_host_that_cannot_probe() -> None:
    host = after_a_short_report({key(1): None})
    host.run(0.9)
    assert host.out().keys() == {1}
    host.run(0.2)
    assert host.out() == {}


def test_an_ended_report_does_not_wait_if_this_host_could_not_repeat_the_check() -> None:
    assert after_a_short_report({}, check=None).out() == {}


def test_an_ended_report_does_not_wait_in_a_vip_for_udp() -> None:
    dns = VIPKey.udp("11.0.0.1", 80)
    host = Host(web(), web(at=dns))
    host.knows(reports={(None, key(1)): ""})
    assert host.out(dns).keys() == {1}
    host.knows(reports={})
    assert (host.out().keys(), host.out(dns)) == ({1}, {})


def test_the_report_of_a_command_stands_and_also_concerns_udp_at_that_port() -> None:
    dns, other = VIPKey.udp("11.0.0.1", 80), VIPKey.tcp("11.0.0.2", 80)
    host = Host(web(), web(at=dns), web(at=other))
    host.knows(reports={(None, key(1)): None, (other, key(2)): None})
    host.reports(REFUSED, 1)
    host.run(30)
    assert (host.out(), host.out(other), host.weights(dns)) == (
        {1: "unhealthy"},
        {1: "unhealthy", 2: "unhealthy"},
        {2: 1, 3: 1, 4: 1},
    )


def test_our_own_check_overrules_a_report_and_ends_a_back_off() -> None:
    host = Host(web())
    host.knows(reports={(WEB, key(1)): ""}, checks={key(1): good()})
    assert host.out() == {}
    host.fails(REFUSED, 1)
    host.run(20)
    host.answers[key(1)] = PASSED
    host.knows(checks={key(1): good(host.now)})
    host.run(0.01)
    assert host.out() == {}


# Whether a claim answers


def test_one_answering_backend_is_looked_for_among_a_few() -> None:
    vip = web(50)
    host = Host(vip)
    assert host.states.answers(vip, host.now) is Verdict.UNKNOWN
    host.run(0.1)
    assert (host.states.answers(vip, host.now), len(host.probed)) == (Verdict.GOOD, 2)
    host.answers = {backend.key: REFUSED for backend in vip.backends}
    host.run(10)
    while (verdict := host.states.answers(vip, host.now)) is Verdict.UNKNOWN:
        host.run(0.01)
    assert (verdict, len(host.probed)) == (Verdict.BAD, 52), "a limit on work is no verdict"


def test_a_claim_that_cannot_be_probed_answers_while_its_host_is_not_dead() -> None:
    vip = web(1, VIPKey.udp("11.0.0.1", 53))
    host = Host(vip)
    assert [host.states.answers(other, host.now) for other in (vip, web())] == [Verdict.GOOD, Verdict.BAD]
    host.answers["10.0.0.1"] = SILENT
    host.hears(Gossip.SUSPECTED, 1)
    host.run(13)
    assert host.states.answers(vip, host.now) is Verdict.BAD


def test_queries_see_nothing_of_a_decision_before_it_is_adopted():
    host = Host(web())
    states, vip = host.states, host.table.vips[WEB]
    drained, suspected = vip.backends[:2]
    known = Knowledge(
        operator=Adjustments(drained=frozenset({(None, drained.key)})),
        hosts={suspected.agent: HostNews(Gossip.SUSPECTED, DAEMON_PORT)},
    )

    decision = at_once(states.deciding(known, states.decision, host.now))
    assert not states.is_ruled_out(vip, drained)
    assert states.may_use(vip, suspected)

    states.adopt(decision, host.now)
    assert states.is_ruled_out(vip, drained)
    assert not states.may_use(vip, suspected)
