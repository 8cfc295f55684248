"""A host whose list of connections is too long to read fails over, retries and drains like an idle one."""

import contextlib
import socket
from collections import Counter

import pytest

from benchmarks.busy_host import busy
from pyminuteman.doctor.limits import check_buckets
from pyminuteman.host.findings import Severity
from tests.support.balanced_host import CONTAINER, FIRST, HOST, LONG_HOLD, OUTSIDE, SECOND, SIZE, VIPS, BalancedHost
from tests.support.busy_host import (
    BOTH,
    ENTRIES,
    check_conntrack_listing,
    check_drain,
    check_failover,
    connect,
    entries,
    first_row,
    forget,
    is_watched,
    reset,
    server_of,
    two_backends,
)
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.containment import require_own_modules
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

STARTER = ("-c", f"{LONG_HOLD}; from tests.support.cluster import warm_starter; warm_starter.main()")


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


@pytest.mark.iptables
@pytest.mark.parametrize("version", VIPS)
def test_a_failover_resets_all_clients_of_the_old_primary_and_no_others(host, stack, version):
    check_failover(host, stack, version)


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


@pytest.mark.iptables
@pytest.mark.parametrize("version", VIPS)
def test_a_drain_waits_for_a_client_but_not_for_a_balancers_checks(host, stack, version):
    check_drain(host, stack, version)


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
    check_conntrack_listing(host, stack, nodes)


def test_doctor_advises_more_buckets(host):
    assert "conn_tab_bits=18" in check_buckets(host.cluster.netns(HOST)).fix
    assert check_buckets(host.cluster.netns(FIRST)).severity is Severity.OK
