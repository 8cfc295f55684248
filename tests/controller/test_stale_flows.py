"""Which conntrack entries are deleted after a change."""

from __future__ import annotations

from pyminuteman.addresses import IPV4
from pyminuteman.controller.kernel.stale_flows import FlowChanges
from pyminuteman.host.nfnetlink import Flow
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.resolution import Adjustments
from tests.controller.backends import REFUSED, Host, key, web

VIP, CLIENT, ONE, TWO = ("11.0.0.1", 80), ("10.9.9.9", 1000), ("10.0.0.1", 80), ("10.0.0.2", 80)


def stale(changes: FlowChanges, host: Host, *, is_served: bool = True):
    changes.stale = {}
    changes.follow(host.state, frozenset(service.key for service in host.state.services if is_served))
    return changes.stale


def test_connections_that_wait_for_a_failed_backend_are_stale_once() -> None:
    changes, host = FlowChanges(), Host(web())
    host.knows(operator=Adjustments(drained=frozenset({(None, key(2))})))
    assert stale(changes, host) == {}, "a drained backend may still answer"
    host.fails(REFUSED, 1)
    host.run(0.1)
    found = stale(changes, host)[IPV4, Protocol.TCP]
    flows = Flow(6, CLIENT, VIP, ONE), Flow(6, CLIENT, VIP, TWO), Flow(6, CLIENT, ONE, ONE)
    assert [flow in found for flow in flows] == [True, False, False]
    host.knows(operator=Adjustments())
    assert stale(changes, host) == {}
    assert stale(FlowChanges(), host, is_served=False) == {}, "the service is another program's"


def test_flows_from_before_a_udp_service_are_stale_once_it_is_served() -> None:
    dns = VIPKey.udp(*VIP)
    changes, host = FlowChanges(), Host(web(at=dns))
    assert stale(changes, host, is_served=False) == {}
    found = stale(changes, host)[IPV4, Protocol.UDP]
    flows = [Flow(17, CLIENT, VIP, server, has_reply) for server in (VIP, ONE) for has_reply in (False, True)]
    assert [flow in found for flow in flows] == [True, True, True, False]
    host.claim(web(2, dns))
    assert stale(changes, host) == {}
