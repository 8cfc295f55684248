"""Weight 0 and drains with real connections: nobody new is refused, and nobody who is connected is cut too early."""

import contextlib
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyminuteman.ipvs import (
    Destination,
    DrainPolicy,
    ForwardingMethod,
    IPVSTable,
    NoSuchScheduler,
    Persistence,
    Scope,
    Service,
    ServiceFlags,
)
from pyminuteman.testing.fake_kernel import SCHEDULERS
from tests.support.cluster import owned_namespaces
from tests.support.cluster.owned_namespaces import run_lines, thread_inside
from tests.support.kernel import ip
from tests.support.vip_tables import as_vip
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

VIP = "11.0.0.1"
BACKENDS = tuple(Destination(f"10.0.0.{n}", 80, 20) for n in range(1, 5))
CLIENTS = 80
MARK = 7


@pytest.fixture
def servers() -> Iterator[dict[str, socket.socket]]:
    """By their addresses, all on this host. Connections wait in their queues to be accepted."""
    ip(f"address add {VIP}/32 dev lo", *(f"address add {row.address}/32 dev lo" for row in BACKENDS))
    for name in ("conntrack", "expire_nodest_conn"):
        Path(f"/proc/sys/net/ipv4/vs/{name}").write_text("1")
    with contextlib.ExitStack() as stack:
        yield {row.address: stack.enter_context(socket.create_server((row.address, 80), backlog=500)) for row in BACKENDS}


def connect(number: int = 0, mark: int = 0) -> socket.socket:
    """From an address of its own, for schedulers that go by it."""
    client = socket.socket()
    client.settimeout(PATIENCE_SECONDS)
    if mark:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, mark)
    client.bind((f"127.1.{number // 200}.{number % 200 + 1}", 0))
    client.connect((VIP, 80))
    return client


def refused() -> int:
    """How many of many new clients."""
    count = 0
    for number in range(CLIENTS):
        try:
            connect(number).close()
        except ConnectionRefusedError:
            count += 1
    return count


@pytest.mark.parametrize("flags", [ServiceFlags.NONE, ServiceFlags.SCHEDULER_2])
@pytest.mark.parametrize("scheduler", sorted(SCHEDULERS))
def test_no_client_is_refused_while_backends_have_weight_0(
    servers: dict[str, socket.socket], scheduler: str, flags: ServiceFlags
) -> None:
    service = Service.tcp(VIP, 80, scheduler=scheduler, flags=flags)
    with IPVSTable(scope=Scope.everything(), drain=DrainPolicy(3600)) as table, contextlib.ExitStack() as stack:
        report = table.add_services([service])
        if report.errors and isinstance(report.failed[0], NoSuchScheduler):
            pytest.skip(f"this kernel has no scheduler {scheduler}")
        table.converge({service: BACKENDS})
        client = stack.enter_context(connect())
        chosen, server = first_accepted(servers)
        stack.enter_context(server)

        staying = tuple(row for row in BACKENDS if row.address != chosen)
        left = table.converge({service: staying}).draining
        assert refused() == 0
        if scheduler != "dh":  # which cannot have it both ways
            assert [row.address for _, row, _ in left] == [chosen]
            client.sendall(b"still there")
            assert server.recv(99) == b"still there"

        off = tuple(Destination(row.address, 80, 0) for row in BACKENDS[:3])
        for wanted in ((*off, BACKENDS[3]), (BACKENDS[0], *off[1:], BACKENDS[3]), BACKENDS):
            table.converge(as_vip(service, wanted))
            assert refused() == 0
            assert not table.plan(as_vip(service, wanted))


def first_accepted(servers: dict[str, socket.socket]) -> tuple[str, socket.socket]:
    for address, server in servers.items():
        server.settimeout(0.2)
        with contextlib.suppress(TimeoutError):
            return address, server.accept()[0]
    raise AssertionError


@pytest.mark.parametrize("port", [0, 80])
@pytest.mark.parametrize("mark", [0, MARK])
def test_a_half_closed_connection_gets_its_response(
    servers: dict[str, socket.socket], monkeypatch: pytest.MonkeyPatch, mark: int, port: int
) -> None:
    monkeypatch.setattr("pyminuteman.ipvs.connections._QUIET_SECONDS", 3600)  # only the close may end this drain
    service = Service.fwmark(mark) if mark else Service.tcp(VIP, port, persistence=Persistence() if not port else None)
    row = Destination(BACKENDS[0].address, port)
    with IPVSTable(scope=Scope.everything(), drain=DrainPolicy(3600)) as table:
        table.converge({service: [row]})
        with connect(mark=mark) as client:
            server = servers[row.address].accept()[0]
            client.sendall(b"request")
            client.shutdown(socket.SHUT_WR)
            assert server.recv(99) == b"request"
            for _ in range(5):
                assert len(table.converge({}).draining) == 1
                server.sendall(b"a part;")
            server.close()
            assert b"".join(iter(lambda: client.recv(99), b"")) == b"a part;" * 5
        until(lambda: not table.converge({}).draining, "the drain ends with the connection")


@pytest.fixture
def routed() -> Iterator[tuple[str, str]]:
    """A client and a server on one segment with this host, each in a namespace.

    The server has the VIP too, and answers the client itself.
    """
    stem = owned_namespaces.unused_stem()
    client, server = f"{stem}-client", f"{stem}-server"
    try:
        ip("link add lan type bridge forward_delay 0", "link set lan up", "address add 10.1.0.1/24 dev lan")
        ip(f"address add {VIP}/32 dev lo")
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        if (filtered := Path("/proc/sys/net/bridge/bridge-nf-call-iptables")).exists():
            filtered.write_text("0")  # with br_netfilter, IPVS would see the replies that this host only bridges
        for number, name in ((9, client), (5, server)):
            run_lines([f"netns add {name}", f"link add to{number} type veth peer name eth0 netns {name}"])
            run_lines([f"link set to{number} master lan up"])
            with thread_inside(name):
                for place in ("all", "default", "eth0"):
                    Path(f"/proc/sys/net/ipv4/conf/{place}/rp_filter").write_text("0")
                Path("/proc/sys/net/ipv4/conf/all/arp_ignore").write_text("1")
            run_lines(["link set lo up", "link set eth0 up", f"address add 10.1.0.{number}/24 dev eth0"], namespace=name)
        run_lines([f"route add {VIP} via 10.1.0.1"], namespace=client)
        run_lines([f"address add {VIP}/32 dev lo"], namespace=server)
        yield client, server
    finally:
        owned_namespaces.delete(owned_namespaces.of_stem(stem))


def test_where_replies_go_past_the_director_a_drain_ends_some_seconds_after_the_last_connection(
    routed: tuple[str, str],
) -> None:
    service, row = Service.tcp(VIP, 80), Destination("10.1.0.5", 80, forward=ForwardingMethod.ROUTE)
    with contextlib.ExitStack() as stack:
        table = stack.enter_context(IPVSTable(scope=Scope.everything(), drain=DrainPolicy(3600)))
        table.converge({service: [row]})
        with thread_inside(routed[1]):
            listener = stack.enter_context(socket.create_server((VIP, 80)))
        with thread_inside(routed[0]):
            client = stack.enter_context(socket.create_connection((VIP, 80), timeout=PATIENCE_SECONDS))
        server = listener.accept()[0]
        client.shutdown(socket.SHUT_WR)
        for _ in range(8):  # longer than the few seconds that a connection may be quiet
            server.sendall(b"x")
            assert client.recv(1) == b"x"
            assert len(table.converge({}).draining) == 1
            time.sleep(1)
        server.close()
        assert client.recv(1) == b""
        client.close()
        assert [connection.state for connection in table.connections()] == ["FIN_WAIT"]
        until(lambda: not table.converge({}).draining, "the drain ends before the two minutes of FIN_WAIT")
