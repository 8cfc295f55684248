"""What a host with a very long list of connections must still do, on any kernel."""

import re
import socket
import struct
import subprocess
import sys

import pytest

from pyminuteman import Destination, ServiceKey
from pyminuteman.addresses import address_family, format_endpoint
from pyminuteman.host.connections.tracked_connections import TrackingBackend
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from tests.support.balanced_host import CONTAINER, FIRST, HOST, OUTSIDE, SECOND, VIPS
from tests.support.waiting import PATIENCE_SECONDS, until

ENTRIES = 100_000
BOTH = [f"n{FIRST}", f"n{SECOND}"]


def two_backends(host, version=4):
    """Return the port of a new VIP, and its first server."""
    port = host.new_port()
    first, _ = (host.serve(node, version, port) for node in (FIRST, SECOND))
    host.claim(version, port, (FIRST, SECOND))
    until(lambda: host.who(version, port) == BOTH)
    return port, first


def connect(host, stack, node, version, port):
    client = stack.enter_context(host.socket(node, version))
    client.connect((VIPS[version], port))
    return client


def server_of(client):
    client.sendall(b"who")
    return client.recv(99).decode()


def first_row(host, version, port):
    key = ServiceKey.tcp(VIPS[version], port)
    with host.cluster.table(HOST) as table:
        return next(iter(table.statistics(key)[key].destinations.items()))


def check_failover(host, stack, version):
    """A failover resets all clients of the old primary, and no others."""
    other_port, _ = two_backends(host, version)
    port, role_port = host.new_port(), host.new_port()
    for node in (FIRST, SECOND):
        host.serve(node, version, port)
    role = host.serve(FIRST, version, role_port)
    check = f'check = {{ kind = "tcp", port = {role_port}, interval = "500ms", timeout = "3s" }}'
    host.claim(version, port, (FIRST, SECOND), f'{check}\nwhen_all_fail = "refuse"\ncut_connections = true')
    # IPVS does not wait for the packet filter. So with iptables, a new VIP opens to the host's own clients before any others.
    until(lambda: host.who(version, port, (HOST, CONTAINER)) == BOTH[:1] * 2)
    waiting = [connect(host, stack, node, version, port) for node in (HOST, CONTAINER, OUTSIDE) * 10]
    others = [connect(host, stack, HOST, version, other_port) for _ in BOTH]

    role.close()
    host.serve(SECOND, version, role_port)
    for client in waiting:
        with pytest.raises(ConnectionResetError):
            client.recv(99)
    until(lambda: host.who(version, port) == BOTH[1:] * 2)
    assert sorted(map(server_of, others)) == BOTH
    assert "no reset" not in host.cluster.log(HOST)


def reset(client):
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    client.close()


def send_checks(host, version, port):
    """Like HAProxy's: a reset takes the place of the handshake's last packet. Each backend gets one from each place."""
    for node in (HOST, CONTAINER, OUTSIDE) * 2:
        with host.socket(node, version) as check:
            check.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
            check.connect((VIPS[version], port))
            reset(check)


def entries(host, version, port):
    """What conntrack has of the first backend."""
    ends = nfnetlink.pack_ends((VIPS[version], port), (host.address(FIRST, version), port))
    request = nfnetlink.list_connections(address_family(VIPS[version]), [ends], by_server=False)
    with open_netfilter(host.cluster.netns(HOST)) as netfilter:
        listed = map(nfnetlink.tcp_entry_of, netlink.ask(netfilter, request))
    return [entry for entry in listed if entry.flow.server == (host.address(FIRST, version), port)]


def forget(host, version, port, client):
    """Delete a client's entry, as a flush does."""
    (flow,) = (entry.flow for entry in entries(host, version, port) if entry.flow.client == client.getsockname()[:2])
    with open_netfilter(host.cluster.netns(HOST)) as netfilter:
        netlink.ask(netfilter, nfnetlink.delete_flow(flow))


def is_watched(host, port):
    listings = "nft list table inet minuteman_retry; for kind in nft legacy; do iptables-$kind-save; ip6tables-$kind-save; done"
    return re.search(rf"(\.|--ctorigdstport) {port}\b", host.run(HOST, "sh", "-c", f"{listings}; true"))


def check_drain(host, stack, version):
    """A drain waits for a client, but not for the checks of a balancer."""
    port, _ = two_backends(host, version)
    until(lambda: is_watched(host, port))
    clients = {server_of(client): client for client in (connect(host, stack, OUTSIDE, version, port) for _ in BOTH)}
    client, backend = clients[BOTH[0]], format_endpoint(host.address(FIRST, version), port)
    send_checks(host, version, port)
    host.cluster.post(HOST, "/v1/drain", {"backend": backend})

    def wait(seconds):
        words = ["drain", "backend", backend, "--wait", seconds, "--socket", host.cluster.socket(HOST)]
        return subprocess.run([sys.executable, "-m", "pyminuteman", *words], check=False, timeout=PATIENCE_SECONDS).returncode

    assert wait("3s") != 0
    assert server_of(client) == BOTH[0]
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)  # a delayed ACK would bring the entry back
    forget(host, version, port, client)
    assert wait("7s") != 0  # by its end, conntrack alone would have forgotten the checks too
    reset(client)
    assert wait("30s") == 0
    assert first_row(host, version, port)[1].connections.active, "IPVS still counts the checks"


def check_conntrack_listing(host, stack, nodes):
    """Conntrack is asked in another namespace, and for both families at once."""
    rows = {}
    for version in VIPS:
        port, _ = two_backends(host, version)
        for _ in range(4):
            server_of(connect(host, stack, CONTAINER, version, port))
        for node in nodes:
            key, row = ServiceKey.tcp(VIPS[version], port), Destination(host.address(node, version), port)
            rows[key.packed, row.key] = key, row
    with TrackingBackend(host.cluster.netns(HOST)) as backend:
        found = backend.tracked_connections(rows)
        first = backend.tracked_connections(rows, lambda _row, _connection: True)
    for row in rows:
        assert len(first[row].open) == 1, "one connection shows that a destination is in use"
        assert [connection.state for connection in found[row].open] == ["ESTABLISHED"] * 2
        assert found[row].ended
        assert found[row].is_complete()
