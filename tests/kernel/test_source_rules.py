"""The rules for source addresses follow the routes, and outlast changes and repairs of the other rules."""

import signal

import pytest

from pyminuteman.host.filter.firewall import choose
from pyminuteman.host.filter.sources import Source
from pyminuteman.host.journal import Journal
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import ServiceKey
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_lines

pytestmark = [pytest.mark.kernel, pytest.mark.iptables]

RACK = [
    *("address add 10.255.0.1/32 dev lo", "route add 10.8.0.0/16 dev eth0 src 10.255.0.1"),
    *("address add fd00:ff::1/128 dev lo nodad", "route add default via fd61::99 src fd00:ff::1"),
]
OF_RACK = {
    Source("lo", "10.61.0.1/32", "10.61.0.1"),
    Source("eth0", "10.8.0.0/16", "10.255.0.1"),
    Source("eth0", "fd61::/64", ""),
    Source("eth0", "::/0", "fd00:ff::1"),
}
TUNNEL = ["link add vpn up type ipip remote 10.61.0.9", "address add 10.9.0.2/24 dev vpn"]
OF_TUNNEL = {Source("lo", "10.9.0.2/32", "10.9.0.2"), Source("vpn", "0.0.0.0/0", "10.9.0.2")}


def in_kernel(tool, netns):
    """None unless the rules count as complete."""
    engine = choose(tool, netns, HostSettings().parts)
    return (
        None
        if engine.read(HostSettings().parts) is None
        else {source for source in engine.sources if source != source.fallback}
    )


def test_they_are_there_before_any_vip_and_outlast_changes_and_repairs(packet_filter, tmp_path):
    with DaemonCluster(1, tmp_path, ipv6=True) as cluster:
        netns, served = cluster.netns(0), [ServiceKey.tcp("fd18::1", 80)]
        run_lines(RACK, namespace=cluster.namespaces.namespace(0))
        with HostSetup(HostSettings(), netns=netns, journal=Journal()) as setup:
            setup.set_up()
            assert in_kernel(packet_filter, netns) == OF_RACK
            setup.before_ipvs(["fd18::1"], served)
            setup.after_ipvs(["fd18::1"], served)
            assert (setup.restore_rules(), in_kernel(packet_filter, netns)) == (False, OF_RACK)
            choose(packet_filter, netns).remove()
            assert (setup.restore_rules(), in_kernel(packet_filter, netns)) == (True, OF_RACK)


def test_a_daemon_follows_the_routes_and_leaves_tunnels_to_masquerading_when_it_stops(packet_filter, tmp_path):
    with DaemonCluster(1, tmp_path, ipv6=True) as cluster:
        cluster.start([0])
        cluster.wait_until(lambda: in_kernel(packet_filter, cluster.netns(0)) == set(), "the host is set up")
        run_lines(RACK + TUNNEL, namespace=cluster.namespaces.namespace(0))
        cluster.wait_until(lambda: in_kernel(packet_filter, cluster.netns(0)) == OF_RACK | OF_TUNNEL, "the rules follow")
        cluster.signal(0, signal.SIGTERM)
        cluster.wait_ended(0)
        assert {source.device for source in OF_TUNNEL - in_kernel(packet_filter, cluster.netns(0))} == {"vpn"}
