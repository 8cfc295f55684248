"""A host whose list of connections is too long to read fails over, retries and drains like an idle one."""

import contextlib
import re
import socket
import struct
import subprocess
import sys
from collections import Counter

import pytest

from benchmarks.busy_host import busy
from pyminuteman import Destination, ServiceKey
from pyminuteman.addresses import address_family, format_endpoint
from pyminuteman.doctor.limits import check_buckets
from pyminuteman.host import netlink, nfnetlink
from pyminuteman.host.conntrack import open_netfilter
from pyminuteman.host.findings import Severity
from pyminuteman.host.tracked_connections import TrackingBackend
from pyminuteman.testing.daemon_cluster import DaemonCluster
from tests.support.balanced_host import CONTAINER, FIRST, HOST, LONG_HOLD, OUTSIDE, SECOND, SIZE, VIPS, BalancedHost
from tests.support.containment import require_own_modules
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

ENTRIES = 100_000
BOTH = [f"n{FIRST}", f"n{SECOND}"]
STARTER = ("-c", f"{LONG_HOLD}; from pyminuteman.testing import warm_starter; warm_starter.main()")


@pytest.fixture(scope="module")
def host(tmp_path_factory, packet_filter):  # noqa: ARG001
    require_own_modules()
    directory, settings = tmp_path_factory.mktemp("busy"), {"ipvs.managed": "11.0.0.0/8,fd01::/16"}
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(DaemonCluster(SIZE, directory, settings=settings, ipv6=True, starter=STARTER))
        host = BalancedHost(cluster, stack)
        cluster.start([HOST])
        two_backends(host)
        stack.enter_context(busy(cluster, HOST, ENTRIES))
        yield host


@pytest.fixture
def stack():
    with contextlib.ExitStack() as entered:
        yield entered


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


@pytest.mark.iptables
@pytest.mark.parametrize("version", VIPS)
def test_a_failover_resets_all_clients_of_the_old_primary_and_no_others(host, stack, version):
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


def test_no_connection_fails_when_a_backend_is_killed(host):
    port, first = two_backends(host)
    until(lambda: is_watched(host, port))
    first.close()
    assert host.who(4, port, (HOST, CONTAINER, OUTSIDE) * 2) == BOTH[1:] * 6


def test_a_frozen_backend_is_passed_over(host, stack):
    port = host.new_port()
    with host.cluster.namespaces.inside(FIRST):
        stack.enter_context(socket.create_server(("", port), backlog=1000))  # its kernel accepts, and so passes the check
    host.serve(SECOND, 4, port)
    host.claim(4, port, (FIRST, SECOND))
    outcomes = []

    def is_passed_over():
        try:
            client = connect(host, stack, HOST, 4, port)
            client.settimeout(0.3)
            outcomes.append(server_of(client))
        except OSError as error:
            outcomes.append(type(error).__name__)
        return "TimeoutError" in outcomes and outcomes[-6:] == BOTH[1:] * 6

    until(is_passed_over, lambda: str(Counter(outcomes)))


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


@pytest.mark.iptables
@pytest.mark.parametrize("version", VIPS)
def test_a_drain_waits_for_a_client_but_not_for_a_balancers_checks(host, stack, version):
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


def test_no_other_reset_connection_passes_for_a_check(host, stack):
    """IPVS does not count those as active, so each would make up for a client that conntrack has lost."""
    port = host.new_port()
    with host.cluster.namespaces.inside(FIRST):
        server = stack.enter_context(socket.create_server(("", port)))
    server.settimeout(PATIENCE_SECONDS)
    host.claim(4, port, (FIRST,), 'check = ""')
    until(lambda: is_watched(host, port))

    picked_up = connect(host, stack, OUTSIDE, 4, port)
    stack.enter_context(server.accept()[0])
    forget(host, 4, port, picked_up)
    picked_up.sendall(b"?")
    until(lambda: any(entry.flow.has_reply for entry in entries(host, 4, port)))
    reset(picked_up)
    with host.socket(OUTSIDE, 4) as hasty:  # its FIN is the handshake's last packet
        hasty.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        hasty.connect((VIPS[4], port))
    reset(server.accept()[0])

    until(lambda: [entry.state.name for entry in entries(host, 4, port)] == ["CLOSE"] * 2)
    assert not any(entry.is_reset_handshake for entry in entries(host, 4, port))
    assert not first_row(host, 4, port)[1].connections.active


@pytest.mark.parametrize("nodes", [(FIRST,), (FIRST, SECOND)], ids=["one", "two"])
def test_conntrack_is_asked_in_another_namespace_and_for_both_families_at_once(host, stack, nodes):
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


def test_doctor_advises_more_buckets(host):
    assert "conn_tab_bits=18" in check_buckets(host.cluster.netns(HOST)).fix
    assert check_buckets(host.cluster.netns(FIRST)).severity is Severity.OK
