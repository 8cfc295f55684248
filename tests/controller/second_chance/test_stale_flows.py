"""Which conntrack entries are deleted after a change."""

from pyminuteman.addresses import IPV4
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.controller.second_chance.stale_flows import FlowChanges
from pyminuteman.host.kernel_calls.nfnetlink import Flow
from pyminuteman.vips.resolution import Adjustments
from tests.support.controller.probing_host import REFUSED, SILENT, Host, backend, key, web

VIP, CLIENT, ONE, TWO = ("11.0.0.1", 80), ("10.9.9.9", 1000), ("10.0.0.1", 80), ("10.0.0.2", 80)


def stale(changes: FlowChanges, host: Host, *, is_served: bool = True):
    changes.stale = {}
    changes.follow(host.state, frozenset(service.key for service in host.state.services if is_served), host.now)
    changes.confirm(host.states.has_met_failure, host.now)
    return changes.stale


def test_connections_that_wait_for_a_failed_backend_are_stale_once() -> None:
    changes, host = FlowChanges(), Host(web())
    host.knows(operator=Adjustments(drained=frozenset({(None, key(2))})))
    assert stale(changes, host) == {}, "a drained backend may still answer"
    host.fails(REFUSED, 1)
    host.run(0.1)
    found = stale(changes, host)[IPV4]
    flows = Flow(6, CLIENT, VIP, ONE), Flow(6, CLIENT, VIP, TWO), Flow(6, CLIENT, ONE, ONE)
    assert [flow in found for flow in flows] == [True, False, False]
    host.knows(operator=Adjustments())
    assert stale(changes, host) == {}
    assert stale(FlowChanges(), host, is_served=False) == {}, "the service is another program's"


def test_a_host_that_falls_silent_after_it_has_answered_is_a_failure_that_was_met() -> None:
    host = Host(web())
    host.hears(Gossip.SUSPECTED, 1)
    host.run(0.1)
    assert not host.states.has_met_failure(backend(1))
    host.answers["10.0.0.1"] = SILENT
    host.run(5)
    assert host.states.has_met_failure(backend(1))


def test_a_doubt_or_a_failed_page_deletes_nothing_while_the_backend_answers() -> None:
    changes, host = FlowChanges(), Host(web())
    host.delays = {key(1, 61420): 0.06}
    host.hears(Gossip.SUSPECTED, 1)
    host.knows(reports={(None, key(2)): None})
    assert host.out() == {1: "suspect", 2: "unhealthy"}
    assert stale(changes, host) == {}
    assert changes.is_waiting
    for _ in range(60):
        assert stale(changes, host) == {}
        host.run(0.1)
    assert not changes.is_waiting
    host.fails(REFUSED, 2)
    host.run(1)
    assert stale(changes, host) == {}, "whoever waited for it has long had an answer"


def test_the_first_probe_that_a_suspected_host_misses_frees_the_waiting_connections() -> None:
    changes, host = FlowChanges(), Host(web())
    host.answers |= {"10.0.0.1": SILENT, "10.0.0.2": SILENT}
    host.hears(Gossip.SUSPECTED, 1)
    assert stale(changes, host) == {}
    host.run(0.1)
    host.hears(Gossip.SUSPECTED, 2)
    assert stale(changes, host) == {}
    for _ in range(2):  # the second host is confirmed before the first one's entries are deleted
        host.run(0.11)
        changes.confirm(host.states.has_met_failure, host.now)
    assert changes.stale[IPV4].services == {VIP: {ONE, TWO}}
