"""Fills the tables of IPVS and conntrack, as other traffic does on a busy host. For tests and benchmarks in a guest kernel.

The entries are UDP flows to services of their own, because a guest makes too few TCP connections before the first ones expire.
"""

import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from pyminuteman import Destination, IPVSTable, Scope, Service
from pyminuteman.host.sysctls import read_sysctl, write_sysctl
from pyminuteman.ipvs import Timeouts
from pyminuteman.ipvs.statistics import count_entries
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_lines

_ADDRESS, _SINK = "192.0.2.1", "192.0.2.2"
_PORTS = range(1, 51)
_FIRST_CLIENT_PORT = 2000
_KEPT_SECONDS = 3600
_MACHINE = "/proc/1/ns/net"
_ROOM = {"net.netfilter.nf_conntrack_max": 1 << 20, "net.netfilter.nf_conntrack_buckets": 1 << 18}


@contextmanager
def busy(cluster: DaemonCluster, host: int, entries: int) -> Iterator[None]:
    """Give both tables of a host this many more entries during the block. Its daemon must have set the host up."""
    with ExitStack() as stack:
        # A guest has little memory, and so a small conntrack table.
        for name, value in _ROOM.items():
            stack.callback(write_sysctl, name, read_sysctl(name, _MACHINE), _MACHINE)
            write_sysctl(name, str(value), _MACHINE)
        sink = ["link add sink type dummy", f"address add {_ADDRESS}/24 dev sink", "link set sink up"]
        run_lines(sink, namespace=cluster.namespaces.namespace(host))
        table = stack.enter_context(IPVSTable(scope=Scope.networks(f"{_ADDRESS}/32"), netns=cluster.netns(host)))
        stack.callback(table.flush)
        table.set_timeouts(Timeouts(udp=_KEPT_SECONDS))
        table.converge({Service.udp(_ADDRESS, port): [Destination(_SINK, port)] for port in _PORTS})
        with cluster.namespaces.inside(host):
            write_sysctl("net.netfilter.nf_conntrack_udp_timeout", str(_KEPT_SECONDS))
            _send(entries)
            tracked = int(read_sysctl("net.netfilter.nf_conntrack_count"))
        if (made := min(tracked, count_entries(table.statistics()))) < entries:
            raise RuntimeError(f"the tables have only {made} of {entries} entries")
        yield


def _send(entries: int) -> None:
    for client_port, _ in enumerate(range(0, entries, len(_PORTS)), _FIRST_CLIENT_PORT):
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.bind((_ADDRESS, client_port))
            for port in _PORTS:
                client.sendto(b"", (_ADDRESS, port))
