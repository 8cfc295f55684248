"""The rules for source addresses follow the routes, and outlast changes and repairs of the other rules."""

import signal
import socket
from contextlib import ExitStack, suppress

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
    return None if engine.read(HostSettings().parts) is None else set(engine.sources)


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


def test_a_udp_flow_goes_on_when_its_fixed_source_has_left(packet_filter, tmp_path):
    def seen_as():
        with suppress(OSError):  # at first there is no VIP
            client.sendto(b"?", ("11.0.0.1", 53))
            return server.recvfrom(9)[1][0]
        return None

    with DaemonCluster(2, tmp_path) as cluster, ExitStack() as stack:
        with cluster.namespaces.inside(0):
            client = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        with cluster.namespaces.inside(1):
            server = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        server.bind(("", 5353))
        server.settimeout(0.2)
        route, host = f"route add {cluster.address(1)} dev eth0 src 10.61.9.9", cluster.namespaces.namespace(0)
        run_lines(["address add 10.61.9.9/32 dev eth0", route], namespace=host)
        cluster.say(0, f'[[vip]]\nlisten = "udp://11.0.0.1:53"\nbackend = ["{cluster.address(1)}:5353"]\ncheck = ""\n')
        cluster.start([0])
        cluster.wait_until(
            lambda: (
                Source("eth0", f"{cluster.address(1)}/32", "10.61.9.9") in (in_kernel(packet_filter, cluster.netns(0)) or ())
            ),
            "it is fixed",
        )
        cluster.wait_until(lambda: seen_as() == "10.61.9.9", "the flow has the route's source")
        run_lines(["address delete 10.61.9.9/32 dev eth0"], namespace=host)
        cluster.wait_until(lambda: seen_as() == cluster.address(0), "the flow has the host's address")
