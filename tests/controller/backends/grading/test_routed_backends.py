"""A routed backend that has never answered is stopped, or listens on the VIP alone."""

from dataclasses import replace

import pytest

from pyminuteman.controller.backends.evidence.shared_results import NO_VERDICT
from pyminuteman.health.monitor import Health
from pyminuteman.ipvs import ForwardingMethod
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.model import VIP, VIPKey, VIPSettings
from tests.support.controller.probing_host import REFUSED, SILENT, WEB, Host, backend, key, web

ROUTED = {"forward": ForwardingMethod.ROUTE}
PASSING = Health(healthy=True, confirmed=True, since=0.0, has_passed=True)
UNDECIDED = Health(healthy=True, confirmed=False, since=0.0)


def failing(failure=REFUSED, *, has_passed=False) -> Health:
    return Health(healthy=False, confirmed=True, since=100.0, failure=failure, has_passed=has_passed)


@pytest.mark.parametrize("failure", [REFUSED, SILENT])
@pytest.mark.parametrize("is_checked_here", [True, False])
@pytest.mark.parametrize("settings", [ROUTED, {"forward": ForwardingMethod.TUNNEL, "scheduler": "mh"}])
def test_it_is_out_while_a_sibling_answers(settings, is_checked_here, failure) -> None:
    host = Host(web(2, **settings))
    host.answers[key(1)] = failure
    host.knows(checks={key(1): failing(failure), key(2): PASSING} if is_checked_here else {})
    host.run(3)
    assert (host.out(), host.weights()) == ({1: "never_answered"}, {1: 0, 2: 1})
    assert 'check = ""' in str(host.state.resolutions[WEB].exclusions[0])
    host.run(300)
    assert host.out() == {1: "never_answered"}
    host.answers.clear()
    host.knows(checks={key(1): PASSING, key(2): PASSING} if is_checked_here else {})
    host.run(10)
    assert host.out() == {}


@pytest.mark.parametrize("failure", [REFUSED, SILENT])
def test_a_pool_that_listens_on_the_vip_alone_stays_in_use_beside_its_sorry_server(failure) -> None:
    host = Host(VIP(WEB, (backend(1), backend(2), replace(backend(3), backup=True)), VIPSettings(**ROUTED)))
    host.answers = {key(1): failure, key(2): failure}
    host.knows(checks={key(2): failing(failure)})
    host.run(30)
    assert (host.out(), host.state.resolutions[WEB].failed_open) == ({3: "backup"}, ())


@pytest.mark.parametrize("settings", [{}, {"when_all_fail": "refuse"}])
def test_it_is_used_again_when_its_siblings_fail(settings) -> None:
    host = Host(web(2, **ROUTED, **settings))
    host.answers[key(1)] = REFUSED
    host.run(3)
    host.answers[key(2)] = REFUSED
    host.run(2.1)
    assert host.weights() == {1: 1, 2: 0}


def test_one_that_has_answered_is_out_whatever_its_siblings_do() -> None:
    host = Host(web(2, **ROUTED))
    host.answers = {key(1): REFUSED, key(2): REFUSED}
    host.knows(checks={key(2): failing(has_passed=True)})
    host.run(3)
    assert host.out() == {2: "unhealthy"}
    host.knows(checks={key(2): failing()}, has_verdict=lambda _: True)  # as after a restart
    assert host.out() == {2: "unhealthy"}


def test_one_that_passes_on_another_node_stays_in() -> None:
    host = Host(web(2, **ROUTED))
    host.knows(checks={key(1): failing(SILENT), key(2): PASSING}, passes_somewhere=lambda _: True)
    assert host.out() == {}


def test_servers_that_start_together_do_not_displace_each_other() -> None:
    host = Host(web(3, **ROUTED))
    host.answers = {key(number): REFUSED for number in (1, 2, 3)}
    host.run(60)
    host.answers.clear()
    for _ in range(200):
        host.run(0.05)
        assert host.out() == {}


def test_a_vip_with_a_check_of_its_own_keeps_it() -> None:
    host = Host(web(2, **ROUTED))
    host.answers[key(1)] = REFUSED
    host.knows(of_vips={(WEB, key(1)): NO_VERDICT, (WEB, key(2)): NO_VERDICT})
    host.run(10)
    assert host.out() == {}


@pytest.mark.parametrize("was_out", [True, False])
def test_nothing_changes_until_a_sibling_has_a_result(was_out) -> None:
    host = Host(web(2, **ROUTED))
    host.knows(
        checks=dict.fromkeys([key(1), key(2)], UNDECIDED), unadmitted={(WEB, key(1)): Trouble.UNPROVEN} if was_out else {}
    )
    host.knows(checks={key(1): failing(), key(2): UNDECIDED}, unadmitted={})
    assert host.out() == ({1: "never_answered"} if was_out else {})


def test_it_does_not_wait_for_a_sibling_that_nobody_probes() -> None:
    host = Host(web(2, **ROUTED, second_chance=False))
    host.knows(checks={key(1): UNDECIDED}, unadmitted={(WEB, key(1)): Trouble.UNCHECKED})
    host.knows(checks={key(1): failing()}, unadmitted={})
    assert host.out() == {}


def test_a_check_of_tcp_says_nothing_about_udp() -> None:
    dns = VIPKey.udp("11.0.0.1", 80)
    host = Host(web(2, **ROUTED), web(2, at=dns, **ROUTED))
    host.knows(checks={key(1): failing(), key(2): PASSING})
    assert (host.out(), host.out(dns)) == ({1: "never_answered"}, {})
