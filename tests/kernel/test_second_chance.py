"""What clients see when a backend goes bad, with each packet filter."""

import contextlib
import functools
import json
import re
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import count, product
from pathlib import Path
from typing import Any

import pytest

from pyminuteman._system.capabilities import Capability
from pyminuteman.api.client import DaemonClient
from pyminuteman.host.filter.firewall import takes_raw_sockets
from pyminuteman.host.findings import Severity
from pyminuteman.host.second_chance.filter import check_second_chance, remove_leftovers
from pyminuteman.host.second_chance.listener import Listener
from pyminuteman.host.second_chance.nudge import Nudge, packet_of
from pyminuteman.host.second_chance.rules import SLOTS
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.host.sysctls import write_sysctl
from pyminuteman.ipvs import ServiceKey
from pyminuteman.server.routes import _METRICS_SECONDS
from tests.support.balanced_host import (
    CONTAINER,
    FAMILIES,
    FIRST,
    HOST,
    LONG_HOLD,
    OUTSIDE,
    REFUSED,
    SECOND,
    SIZE,
    VIPS,
    BalancedHost,
    Server,
)
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.packet_filters import with_iptables
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

STARTER = f"{LONG_HOLD}; from tests.support.cluster.warm_starter import main; main()"
UNPRIVILEGED = """
from pyminuteman.daemon.privileges import drop, needed
from tests.support.cluster import warm_starter

def enter(netns, enter=warm_starter.enter):
    enter(netns)
    drop(needed(legacy_iptables={is_legacy}))

warm_starter.enter = enter
"""
"""Python that leaves a daemon the capabilities of the systemd unit, and for iptables-legacy those of its drop-in."""
BOTH, RESCUED = ["n1", "n2"], ["n2", "n2"]
CLIENTS = {"host": HOST, "container": CONTAINER, "outside": OUTSIDE}
versions = pytest.mark.parametrize("version", [4, 6], ids=["ipv4", "ipv6"])
REPEAT_SECONDS = 0.99
"""A client's own timer repeats no SYN sooner, so a retried connection that took less was nudged.

A busy machine can spoil any one try, and tests therefore wait until one succeeds.
"""
MISSED = "second_chance_missed_nudges_total"
LOW_PORTS = count(80)
TOTAL_RETRANSMISSIONS = struct.Struct("100xI")
"""``tcpi_total_retrans`` of ``struct tcp_info``."""


class Stalled(AssertionError):
    """The daemon did not run before the client repeated its SYN, and the rules deliberately let a second refusal pass."""


def again_if_stalled(attempt: Callable[..., Any]) -> Callable[..., Any]:
    """Give an attempt that makes its own VIP three tries on a busy machine. A refusal that came sooner is never excused."""

    @functools.wraps(attempt)
    def repeating(*arguments: Any, **named: Any) -> Any:
        for _ in range(2):
            with contextlib.suppress(Stalled):
                return attempt(*arguments, **named)
        return attempt(*arguments, **named)

    return repeating


class Site(BalancedHost):
    engine = ""

    def rules(self, node: int = HOST) -> str:
        if self.engine == "nft":
            return self.run(node, "nft", "list", "ruleset")
        return self.run(node, "iptables-save") + self.run(node, "ip6tables-save")

    def is_reported(self, port: int, node: int = HOST) -> bool:
        """Whether the rules of the second chance have this port."""
        if self.engine == "nft":
            table = self.rules(node).partition("table inet minuteman_retry")[2].partition("\n}")[0]
            return re.search(rf" \. {port}\b", table) is not None
        return f"--ctorigdstport {port} -g MINUTEMAN-RETRY" in self.rules(node)

    def vip(self, version: int, nodes: tuple[int, ...] = (FIRST, SECOND), port: int = 0) -> tuple[int, list[Server]]:
        """A new VIP that works, and its servers."""
        port = port or self.new_port()
        servers = [self.serve(node, version, port) for node in nodes]
        self.claim(version, port, nodes)
        until(lambda: self.is_reported(port), lambda: self.cluster.log(HOST)[-3000:])
        return port, servers

    @contextlib.contextmanager
    def fault(self, server: Server, version: int, port: int, fault: str) -> Iterator[None]:
        """Close the server of FIRST, or put a firewall with this target before it."""
        if fault == "closed":
            server.close()
            yield
            return
        with self.firewall(FIRST, version, f"INPUT -p tcp --dport {port} -j {fault}"):
            yield

    @contextlib.contextmanager
    def stateful_firewall(self, node: int, version: int) -> Iterator[None]:
        with self.firewall(node, version, "INPUT -p tcp -m conntrack --ctstate INVALID -j DROP"):
            yield

    def who_rescues(self, version: int, port: int, clients: tuple[int, ...] = (HOST, HOST)) -> list[str]:
        """Like :meth:`who`, for connections that need the daemon."""
        began = time.perf_counter()
        names = self.who(version, port, clients)
        seconds = time.perf_counter() - began
        if REFUSED in names and seconds >= REPEAT_SECONDS:
            raise Stalled(f"a client was refused after {seconds:.2f} s")
        return names

    @again_if_stalled
    def nudge_arrives(self, version: int, client: int, fault: str, port: int = 0) -> bool:
        """Have a connection to a new VIP rescued, and return whether its client got a nudge. Its own timer may come first."""
        port, (first, _) = self.vip(version, port=port)
        with self.capture(client, version) as capture, self.fault(first, version, port, fault):
            assert self.who_rescues(version, port, (client, client)) == RESCUED
            return has_nudge(capture, version, port)

    @again_if_stalled
    def assert_rescues(self, client: int, version: int = 4, balancer: int = HOST) -> None:
        port, (first, _) = self.vip(version)
        until(lambda: self.is_reported(port, balancer))
        assert self.who(version, port, (client, client)) == BOTH
        first.close()
        assert self.who_rescues(version, port, (client, client)) == RESCUED

    def capture(self, node: int, version: int) -> socket.socket:
        """A socket for the TCP packets that pass the node's firewall."""
        with self.cluster.namespaces.inside(node):
            return socket.socket(FAMILIES[version], socket.SOCK_RAW, socket.IPPROTO_TCP)

    @again_if_stalled
    def rescues_at_once(self, version: int, client: int, fault: str) -> bool:
        """Connect to a new VIP until its bad backend is out. All must succeed; return whether a nudge sped one of them up."""
        port, (first, _) = self.vip(version)

        def is_nudged(sock: socket.socket) -> bool:
            with sock:
                began = time.perf_counter()
                try:
                    sock.connect((VIPS[version], port))
                except ConnectionRefusedError as error:
                    if time.perf_counter() - began >= REPEAT_SECONDS:
                        raise Stalled from error
                    raise
                seconds = time.perf_counter() - began
                info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TOTAL_RETRANSMISSIONS.size)
                sock.sendall(b"who")
                assert sock.recv(99) == b"n2"
            return TOTAL_RETRANSMISSIONS.unpack(info) == (1,) and seconds < REPEAT_SECONDS

        tries: list[Future[bool]] = []
        with self.fault(first, version, port, fault), ThreadPoolExecutor(32) as pool:

            def is_out() -> bool:
                tries.append(pool.submit(is_nudged, self.socket(client, version)))
                return 0 in self.weights(port)

            until(is_out, "the backend is out")
        return sum(attempt.result() for attempt in tries) > 0

    def backend(self, port: int, node: int = FIRST) -> dict[str, Any]:
        rows = [row for vip in self.cluster.ask(HOST, "/v1/backends")["vips"] for row in vip["backends"]]
        ours = {self.address(node, 4), self.address(node, 6)}
        return next((row for row in rows if row["port"] == port and row["address"] in ours), {})

    def weights(self, port: int) -> list[int]:
        with self.cluster.table(HOST) as table:
            return [row.weight for service, rows in table.snapshot().items() if service.key.port == port for row in rows]

    def counters(self) -> dict[str, str]:
        time.sleep(_METRICS_SECONDS)  # the daemon repeats its last answer for this long
        with DaemonClient(self.cluster.socket(HOST), timeout_seconds=PATIENCE_SECONDS) as client:
            text = client.text("/metrics")
        return dict(re.findall(r"(?m)^minuteman_(second_chance_\w+|probes_total) (\S+)", text))


def has_nudge(capture: socket.socket, version: int, port: int) -> bool:
    capture.settimeout(5)
    with contextlib.suppress(TimeoutError):
        for _ in range(1000):  # probes pass it too
            packet, sender = capture.recvfrom(99)
            segment = packet[20:] if version == 4 else packet
            if (sender[0], *struct.unpack_from(">H2xIIxB", segment)) == (VIPS[version], port, 0, 0, 0x14):
                return True
    return False


@contextlib.contextmanager
def new_site(engine: str, directory: Path, first: str = "") -> Iterator[Site]:
    # Without checks, nothing but the second chance can keep a client away from a bad backend.
    settings = {"health.check": "", "ipvs.managed": "11.0.0.0/8,fd01::/16"}
    starter = ("-c", first + STARTER)
    with (
        DaemonCluster(SIZE, directory, settings=settings, ipv6=True, starter=starter) as cluster,
        contextlib.ExitStack() as stack,
    ):
        site = Site(cluster, stack)
        site.engine = engine
        yield site


@pytest.fixture(scope="module")
def site(packet_filter: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    first = UNPRIVILEGED.format(is_legacy=takes_raw_sockets("auto"))
    with new_site(packet_filter, tmp_path_factory.mktemp("site"), first) as made:
        made.cluster.start([HOST])
        made.cluster.wait_until(lambda: made.cluster.ask(HOST, "/v1/status"), "the daemon answers", 120)
        yield made


@pytest.fixture
def idle_site(packet_filter: str, tmp_path: Path) -> Iterator[Site]:
    """One for a single test, in which nothing runs yet."""
    with new_site(packet_filter, tmp_path) as made:
        yield made


def combinations(*columns: Iterable[object]) -> list[Any]:
    """Each combination of these values, with both IP versions. iptables takes the versions in turn.

    With two columns, it still meets every pair of a version and a value, and every pair of values.
    """
    cases = []
    for row in product(*map(enumerate, columns)):
        positions, values = zip(*row, strict=True)
        for turn, version in enumerate((4, 6)):
            marks = pytest.mark.iptables if sum(positions) % 2 == turn else ()
            cases.append(pytest.param(version, *values, marks=marks))
    return cases


@pytest.mark.second_kernel
@versions
def test_each_kernel_rescues_a_refused_connection(site: Site, version: int) -> None:
    site.assert_rescues(CONTAINER, version)


@pytest.mark.parametrize(("version", "client", "fault"), combinations(CLIENTS, ["closed", "REJECT", "DROP"]))
@again_if_stalled
def test_a_connection_that_meets_a_bad_backend_gets_another(site: Site, version: int, client: str, fault: str) -> None:
    port, (first, _) = site.vip(version)
    twice = (CLIENTS[client],) * 2
    assert site.who(version, port, twice) == BOTH
    with site.capture(CLIENTS[client], version) as capture, site.fault(first, version, port, fault):
        began = time.perf_counter()
        assert site.who_rescues(version, port, twice) == RESCUED
        repeats = int(time.perf_counter() - began)  # at most: a client repeats its SYN after a second or more
        until(lambda: site.backend(port)["retried"], "the connection is counted, which follows its move")
        row = site.backend(port)
        assert (row["cause"], row["ejections"]) == ("ejected", 1)
        assert row["retried"] <= max(1, repeats)
        is_nudged = has_nudge(capture, version, port)
    if fault == "closed":
        site.serve(FIRST, version, port)
    if client == "host":  # its return is the same for all
        until(lambda: site.who(version, port) == BOTH, "it is back")
    if not is_nudged:
        until(lambda: site.nudge_arrives(version, CLIENTS[client], fault), "a client gets a nudge")


@pytest.mark.parametrize(
    ("version", "client", "fault"),
    [
        (4, "outside", "closed"),
        (6, "host", "closed"),
        with_iptables(6, "container", "REJECT"),
        (4, "host", "REJECT"),
        (6, "outside", "DROP"),
    ],
)
def test_a_nudged_client_does_not_wait_for_its_timer(site: Site, version: int, client: str, fault: str) -> None:
    with site.stateful_firewall(CLIENTS[client], version):
        until(lambda: site.rescues_at_once(version, CLIENTS[client], fault), "a client repeats its SYN early")


@pytest.mark.parametrize(
    ("version", "client", "fault"), [with_iptables(4, "host", "closed"), (6, "outside", "closed"), (4, "container", "DROP")]
)
def test_a_nudge_comes_from_a_low_port_and_passes_a_stateful_firewall(
    site: Site, version: int, client: str, fault: str
) -> None:
    status = Path(f"/proc/{site.cluster.pid(HOST)}/status").read_text()
    (capabilities,) = re.findall(r"CapPrm:\s+(\w+)", status)
    assert not int(capabilities, 16) & 1 << Capability.NET_BIND_SERVICE
    with site.stateful_firewall(CLIENTS[client], version):
        until(lambda: site.nudge_arrives(version, CLIENTS[client], fault, next(LOW_PORTS)), "a client gets a nudge")


@versions
@again_if_stalled
def test_a_client_that_ignores_its_nudge_is_rescued_by_its_next_syn(site: Site, version: int) -> None:
    port, (first, _) = site.vip(version)
    first.close()
    deaf = f"INPUT -p tcp --sport {port} --tcp-flags RST RST -j DROP"  # its firewall has seen the nudge, but its TCP has not
    with site.stateful_firewall(OUTSIDE, version), site.firewall(OUTSIDE, version, deaf):
        assert site.who_rescues(version, port, (OUTSIDE, OUTSIDE)) == RESCUED


@again_if_stalled
def test_a_nudged_client_whose_second_backend_refuses_too_gets_the_third(site: Site) -> None:
    port, (own, first, _) = site.vip(4, (HOST, FIRST, SECOND))
    own.close()
    first.close()
    for _ in range(3):
        assert site.who_rescues(4, port, (CONTAINER,)) == ["n2"]


def test_a_nudge_that_comes_too_late_does_not_harm_the_connection(site: Site) -> None:
    port, _ = site.vip(4)
    with site.stateful_firewall(OUTSIDE, 4), site.socket(OUTSIDE, 4) as client:
        client.connect((VIPS[4], port))
        with site.cluster.namespaces.inside(SECOND), socket.socket(FAMILIES[4], socket.SOCK_RAW, socket.IPPROTO_RAW) as raw:
            raw.sendto(packet_of(Nudge((VIPS[4], port), client.getsockname())), (site.address(OUTSIDE, 4), 0))
        for _ in range(2):
            client.sendall(b"who")
            assert client.recv(99).decode() in BOTH


@pytest.mark.parametrize(("version", "client"), combinations(["host", "container"]))
@again_if_stalled
def test_a_backend_on_this_host_is_replaced_too(site: Site, version: int, client: str) -> None:
    port, (own, _) = site.vip(version, (HOST, SECOND))
    own.close()
    assert site.who_rescues(version, port, (CLIENTS[client],) * 2) == RESCUED


@pytest.mark.parametrize(
    "setting", ['scheduler = "mh"', 'scheduler = "sh"', 'scheduler = "dh"', "persistence = { timeout = 300 }"]
)
@again_if_stalled
def test_a_client_that_is_tied_to_a_backend_gets_another(site: Site, setting: str) -> None:
    port = site.new_port()
    servers = {server.name: server for server in (site.serve(node, 4, port) for node in (FIRST, SECOND))}
    site.claim(4, port, (FIRST, SECOND), setting)
    until(lambda: site.is_reported(port))
    (name,) = site.who(4, port, (HOST,))
    servers.pop(name).close()
    assert site.who_rescues(4, port, (HOST,)) == list(servers)


@versions
def test_a_path_that_this_host_blocks_is_avoided(site: Site, version: int) -> None:
    port, _ = site.vip(version)
    with site.firewall(HOST, version, f"OUTPUT -d {site.address(FIRST, version)} -p tcp --dport {port} -j DROP"):
        assert site.who_rescues(version, port) == RESCUED


@pytest.mark.parametrize(("version", "backends"), combinations([1, 2]))
def test_a_client_is_refused_when_all_backends_refuse(site: Site, version: int, backends: int) -> None:
    port, servers = site.vip(version, (FIRST, SECOND)[:backends])
    for server in servers:
        server.close()
    before = site.counters()["second_chance_retried_total"]
    for _ in range(2):  # before and after the backends are known to be bad
        assert site.who(version, port, tuple(CLIENTS.values())) == [REFUSED] * 3
    assert site.counters()["second_chance_retried_total"] == before  # so no client had to repeat its SYN
    until(lambda: site.who(version, port) and not site.is_reported(port), "its refusals no longer pass through the daemon")
    site.serve(FIRST, version, port)
    until(lambda: site.who(version, port) == ["n1", "n1"], "the one that is back gets all")
    until(lambda: site.is_reported(port), "it has its second chance again")


@versions
@pytest.mark.iptables
def test_good_connections_and_their_resets_are_not_reported(site: Site, version: int) -> None:
    port, _ = site.vip(version)
    assert site.who(version, port) == BOTH  # iptables remembers SYNs that earlier tests dropped, until one gets through
    before = site.counters()
    for node in CLIENTS.values():
        assert site.who(version, port, (node, node)) == BOTH
        with site.socket(node, version) as client:
            client.connect((VIPS[version], port))
            client.sendall(b"reset")
            with pytest.raises(ConnectionResetError):
                client.recv(99)
    after = site.counters()
    del before["probes_total"], after["probes_total"]  # other tests have left backends that are out
    del before[MISSED], after[MISSED]  # and connections, which are counted with the next report or decision
    assert after == before


@pytest.mark.iptables
def test_a_client_that_repeats_its_syn_gets_no_backend_ejected(site: Site) -> None:
    port, _ = site.vip(4)
    before = site.counters()["second_chance_repeated_syns_total"]
    with site.firewall(OUTSIDE, 4, f"INPUT -p tcp --sport {port} -j DROP"), contextlib.ExitStack() as stack:
        clients = [stack.enter_context(site.socket(OUTSIDE, 4)) for _ in range(20)]
        for client in clients:
            client.setblocking(False)
            client.connect_ex((VIPS[4], port))
        clients[0].settimeout(3.5)
        with pytest.raises(TimeoutError):
            clients[0].recv(1)
    assert [site.backend(port, node)["ejections"] for node in (FIRST, SECOND)] == [0, 0]
    assert site.counters()["second_chance_repeated_syns_total"] == before  # the backends have answered these
    assert site.who(4, port) == BOTH


def test_refusals_that_only_one_client_meets_get_no_backend_ejected_and_end_in_an_error(site: Site) -> None:
    port, _ = site.vip(4)
    before = int(float(site.counters()["second_chance_refusals_total"]))
    with contextlib.ExitStack() as stack:
        for node in (FIRST, SECOND):  # masquerade keeps the client's port, and probes come from higher ones
            stack.enter_context(site.firewall(node, 4, "INPUT -p tcp --sport 2000:2099 -j REJECT --reject-with tcp-reset"))
        clients = [stack.enter_context(site.socket(OUTSIDE, 4)) for _ in range(20)]
        for source_port, client in enumerate(clients, 2000):
            client.bind(("", source_port))
            client.setblocking(False)
            client.connect_ex((VIPS[4], port))
        for client in clients:
            client.settimeout(PATIENCE_SECONDS)
            with pytest.raises(ConnectionRefusedError):
                client.recv(1)
    assert float(site.counters()["second_chance_refusals_total"]) >= before + len(clients)
    assert [site.backend(port, node)["ejections"] for node in (FIRST, SECOND)] == [0, 0]
    assert site.who(4, port) == BOTH


def test_a_routed_backend_is_ejected_by_probes_alone(site: Site) -> None:
    port = site.new_port()
    with contextlib.ExitStack() as stack:
        for node in (FIRST, SECOND):
            site.run(node, "ip", "address", "add", f"{VIPS[4]}/32", "dev", "lo")
            stack.callback(site.run, node, "ip", "address", "del", f"{VIPS[4]}/32", "dev", "lo")
        first, _ = (site.serve(node, 4, port, "0.0.0.0") for node in (FIRST, SECOND))  # noqa: S104 - its own address and the VIP
        site.claim(4, port, (FIRST, SECOND), 'scheduler = "rr"\nforward = "route"')
        until(lambda: site.who(4, port, (OUTSIDE, OUTSIDE)) == BOTH, "both serve")
        # A server does not see a probe, but its host does: one that was answered ends with a reset to the backend's own
        # address.
        with site.cluster.namespaces.inside(FIRST):
            packets = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP))
        packets.bind((site.address(FIRST, 4), 0))
        packets.settimeout(60)
        for _ in range(2):
            while (packet := packets.recv(99))[22:24] != port.to_bytes(2, "big") or not packet[33] & 0x04:
                pass
        first.close()
        until(lambda: site.backend(port)["cause"] == "ejected", "no client has met it, and it is ejected")
        until(lambda: site.who(4, port, (OUTSIDE, OUTSIDE)) == RESCUED, "the kernel has that")


@pytest.mark.iptables
def test_an_sctp_association_outlasts_a_drain_and_ends_with_a_cut(site: Site) -> None:
    port = site.new_port()

    def sctp(node: int) -> socket.socket:
        with site.cluster.namespaces.inside(node):
            return socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_SCTP)

    def who(client: socket.socket) -> str:
        try:
            client.sendall(b"who")
            return client.recv(99).decode()
        except OSError:
            return ""

    def connect() -> socket.socket:
        client = stack.enter_context(sctp(CONTAINER))
        client.settimeout(PATIENCE_SECONDS)
        client.connect((VIPS[4], port))
        return client

    with contextlib.ExitStack() as stack:
        for node in (FIRST, SECOND):
            listener = sctp(node)
            listener.bind((site.address(node, 4), port))
            listener.listen()
            stack.callback(Server(listener, f"n{node}").close)
        site.claim(4, port, (FIRST, SECOND), protocol="sctp")
        site.vip(4)  # a later one is in the rules by now
        old = connect()
        node = int(who(old)[1])
        backend = f"{site.address(node, 4)}:{port}"
        site.cluster.post(HOST, "/v1/drain", {"backend": backend})
        until(lambda: sum(site.weights(port)) == 1, "the kernel has the drain")
        assert who(old) == f"n{node}"
        site.cluster.post(HOST, "/v1/drain", {"backend": backend, "cut": True})
        old.settimeout(3)
        until(lambda: not who(old), "the association no longer reaches it")
        assert who(connect()) == f"n{FIRST + SECOND - node}"


@pytest.mark.iptables
def test_it_can_be_switched_off_for_a_vip(site: Site) -> None:
    port = site.new_port()
    site.serve(SECOND, 4, port)
    site.claim(4, port, (FIRST, SECOND), 'scheduler = "rr"\nsecond_chance = false')
    site.vip(4)  # a later one is in the rules by now
    assert site.who(4, port) == [REFUSED, "n2"]


@versions
@pytest.mark.iptables
def test_a_frozen_daemon_does_not_make_clients_hang(site: Site, version: int) -> None:
    port, (first, _) = site.vip(version)
    first.close()
    site.cluster.signal(HOST, signal.SIGSTOP)
    try:
        until(lambda: "T (stopped)" in Path(f"/proc/{site.cluster.pid(HOST)}/status").read_text())
        for node in CLIENTS.values():
            assert set(site.who(version, port, (node, node))) <= {REFUSED, "n2"}
        with site.firewall(FIRST, version, f"INPUT -p tcp --dport {port} -j REJECT"):
            assert set(site.who(version, port)) <= {REFUSED, "n2"}
    finally:
        site.cluster.signal(HOST, signal.SIGCONT)
    until(lambda: site.who(version, port) == RESCUED, "it works again")


class Echo(threading.Thread):
    """Answers each datagram with its node's name."""

    def __init__(self, site: Site, node: int, version: int, port: int) -> None:
        super().__init__(name=f"n{node}", daemon=True)
        self.socket = site.socket(node, version, socket.SOCK_DGRAM)
        self.socket.bind((site.address(node, version), port))
        self.socket.settimeout(0.2)
        self.start()

    def run(self) -> None:
        while self.socket.fileno() >= 0:
            with contextlib.suppress(OSError):
                self.socket.sendto(self.name.encode(), self.socket.recvfrom(99)[1])


@versions
@pytest.mark.iptables
def test_a_udp_flow_that_is_older_than_its_vip_is_served_and_leaves_a_backend_that_is_out(site: Site, version: int) -> None:
    port = site.new_port()
    site.vip(version)  # so the address is the host's already
    with contextlib.ExitStack() as stack:
        for node in (FIRST, SECOND):
            stack.enter_context(Echo(site, node, version, port).socket)
        client = stack.enter_context(site.socket(CONTAINER, version, socket.SOCK_DGRAM))
        client.settimeout(0.5)

        def who() -> str:
            client.sendto(b"who", (VIPS[version], port))
            with contextlib.suppress(TimeoutError):
                return client.recv(99).decode()
            return ""

        assert not who()
        site.claim(version, port, (FIRST, SECOND), protocol="udp")
        names: list[str] = []
        until(lambda: names.append(who()) or names[-1], "the flow is served")
        node = int(names[-1][1])
        address = site.address(node, version)
        site.cluster.post(HOST, "/v1/drain", {"backend": f"{address}:{port}" if version == 4 else f"[{address}]:{port}"})
        until(lambda: who() == f"n{FIRST + SECOND - node}", "the flow has moved")


@pytest.mark.iptables
def test_rules_that_another_program_removes_come_back_and_those_of_a_killed_daemon_let_all_pass(idle_site: Site) -> None:
    site, cluster = idle_site, idle_site.cluster
    cluster._settings["ipvs.audit_seconds"] = "2"
    cluster.start([HOST])
    port, (first, _) = site.vip(4)
    flush = "nft flush table inet minuteman_retry" if site.engine == "nft" else "iptables -w 60 -t mangle -F"
    site.run(HOST, *flush.split())
    until(lambda: site.is_reported(port) and "61420" in site.rules(), "the rules are back")
    cluster.signal(HOST, signal.SIGKILL)
    cluster.wait_ended(HOST)
    first.close()
    assert site.who(4, port) == [REFUSED, "n2"]
    assert remove_leftovers(cluster.netns(HOST))
    assert "retry" not in site.rules().lower()


@pytest.mark.iptables
def test_a_director_that_does_not_masquerade_is_told_what_it_needs(idle_site: Site) -> None:
    site, cluster = idle_site, idle_site.cluster
    cluster._settings |= {"host.masquerade": "none", "ipvs.audit_seconds": "2"}
    cluster.start([HOST])
    port = site.new_port()
    for node in (FIRST, SECOND):
        site.serve(node, 4, port)
        site.run(node, "ip", "route", "add", "default", "via", site.address(HOST, 4))
    site.claim(4, port, (FIRST, SECOND))
    cluster.wait_until(
        lambda: "sysctl -w net.ipv4.vs.conntrack=1" in str(cluster.ask(HOST, "/v1/status")["host"]), "it says so"
    )
    with cluster.namespaces.inside(HOST):
        write_sysctl("net.ipv4.vs.conntrack", "1")
    until(lambda: site.is_reported(port))
    site.assert_rescues(CONTAINER)


def test_vips_work_when_the_kernel_gives_no_queue_and_status_and_doctor_say_so(idle_site: Site) -> None:
    site, cluster = idle_site, idle_site.cluster
    with contextlib.ExitStack() as stack:
        for slot in SLOTS:
            stack.callback(Listener(cluster.netns(HOST), [slot]).close)
        cluster.start([HOST])
        port = site.new_port()
        for node in (FIRST, SECOND):
            site.serve(node, 4, port)
        site.claim(4, port, (FIRST, SECOND))
        cluster.wait_until(lambda: "netfilter queues" in str(cluster.ask(HOST, "/v1/status")["problems"]), "it says so", 120)
        until(lambda: site.who(4, port) == BOTH, "both serve")
        finding = check_second_chance("auto", cluster.netns(HOST))
    assert (finding.severity, "netfilter queues" in finding.what) == (Severity.WARNING, True)
    until(lambda: site.is_reported(port), "it begins by itself once there is a queue")


def test_a_namespace_with_a_table_of_its_own_gets_second_chances(idle_site: Site, tmp_path: Path) -> None:
    site, cluster, entries = idle_site, idle_site.cluster, tmp_path / "namespaces"
    entries.mkdir(mode=0o755)
    (entries / "one").write_text(cluster.netns(OUTSIDE))
    cluster._settings["namespaces.directory"] = str(entries)
    cluster.start([HOST])
    port, _ = site.vip(4)
    until(lambda: site.is_reported(port, OUTSIDE))
    site.run(OUTSIDE, "ip", "route", "del", VIPS[4], "via", site.address(HOST, 4))
    site.assert_rescues(OUTSIDE, balancer=OUTSIDE)


@pytest.mark.iptables
def test_vips_apply_watch_gives_second_chances_and_takes_its_rules_with_it(idle_site: Site) -> None:
    site, cluster = idle_site, idle_site.cluster
    port = site.new_port()
    first, _ = (site.serve(node, 4, port) for node in (FIRST, SECOND))
    site.claim(4, port, (FIRST, SECOND))
    with cluster.namespaces.inside(HOST), HostSetup(HostSettings()) as setup:
        setup.set_up()
        setup.before_ipvs([VIPS[4]], [ServiceKey.tcp(VIPS[4], port)])
        setup.after_ipvs([VIPS[4]], [ServiceKey.tcp(VIPS[4], port)])
        command = [sys.executable, "-c", f"{LONG_HOLD}; from pyminuteman.cli import main; raise SystemExit(main())"]
        with subprocess.Popen(
            [*command, "vips", "apply", "--watch", "--source", f"file:{cluster.directory(HOST)}/vips.toml"]
        ) as watch:
            try:
                until(lambda: watch.poll() is not None or site.is_reported(port))
                assert site.who(4, port) == BOTH
                first.close()
                assert site.who_rescues(4, port) == RESCUED
                report = subprocess.run([*command, "doctor", "-o", "json"], capture_output=True, check=False).stdout
            finally:
                watch.terminate()
        assert "retry" not in site.rules().lower()
    assert {finding["id"]: finding["severity"] for finding in json.loads(report)["findings"]}["host.second_chance"] == "ok"
