"""Backends that pass the default check and still fail their clients, with each packet filter and default settings.

All cases share one daemon, and cover pairs of IP version, client and place of the backend. The case of a real container behind
docker-proxy is in test_docker_cluster.py.
"""

import contextlib
import os
import re
import socket
import struct
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from pyminuteman.api.client import DaemonClient
from pyminuteman.vips.resolution import Reason
from tests.support.balanced_host import CONTAINER, FAMILIES, FIRST, HOST, OUTSIDE, SECOND, SIZE, VIPS
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.packet_filters import with_iptables
from tests.support.packets import icmp_error, udp
from tests.support.sites.grey_backends import ROUND_ROBIN, Collector, Site
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

CLIENTS = {"host": HOST, "container": CONTAINER, "outside": OUTSIDE}
PLACES = {"local": HOST, "remote": FIRST}
UDP_SETTINGS = {"ops": 'flags = ["ops"]', "checked ops": 'flags = ["ops"]\ncheck = "udp"'}
REPEAT_SECONDS = 0.99
"""A client's own timer repeats no SYN sooner."""
TOTAL_RETRANSMISSIONS = struct.Struct("100xI")
"""``tcpi_total_retrans`` of ``struct tcp_info``."""


@pytest.fixture(scope="module")
def site(packet_filter: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    settings = {"ipvs.managed": "11.0.0.0/8,fd01::/16"}
    with (
        DaemonCluster(SIZE, tmp_path_factory.mktemp("site"), settings=settings, ipv6=True) as cluster,
        contextlib.ExitStack() as stack,
    ):
        made = Site(cluster, stack)
        made.engine = packet_filter
        saving = ("iptables-save -t mangle", "ip6tables-save -t mangle")
        made.listings = ("nft list ruleset",) if packet_filter == "nft" else saving
        cluster.start([HOST])
        cluster.wait_until(lambda: cluster.ask(HOST, "/v1/status"), "the daemon answers", 120)
        yield made


# TCP


@pytest.mark.parametrize(
    ("version", "client", "place"),
    [
        (4, "host", "local"),
        with_iptables(6, "host", "remote"),
        with_iptables(4, "container", "remote"),
        (6, "container", "local"),
        (4, "outside", "remote"),
        (6, "outside", "local"),
    ],
)
def test_a_backend_that_closes_at_once_is_passed_over_and_returns_by_itself(
    site: Site,
    version: int,
    client: str,
    place: str,
) -> None:
    node, sender = PLACES[place], CLIENTS[client]
    port, (bad, _) = site.vip(version, (node, SECOND), ROUND_ROBIN)
    bad.closes = True
    site.wait_until_passed_over(node, version, port, lambda: site.answers(sender, version, port))
    until(lambda: site.answers(sender, version, port) == ["n2"] * 6, "its sibling gets all")
    assert any(Reason.LAGGING in text for text in site.events(port)), site.events(port)
    bad.closes = False
    until(lambda: site.answers(sender, version, port).count(bad.name) == 3, "it has its share again")


@pytest.mark.parametrize(("version", "client", "place"), [(6, "outside", "remote"), with_iptables(4, "container", "local")])
def test_a_frozen_backend_is_passed_over_until_it_answers(site: Site, version: int, client: str, place: str) -> None:
    node, sender = PLACES[place], CLIENTS[client]
    port, (bad, _) = site.vip(version, (node, SECOND), ROUND_ROBIN)
    bad.awake.clear()
    with contextlib.ExitStack() as stack:
        stack.callback(bad.awake.set)
        waiting: list[socket.socket] = []

        def ask() -> None:
            waiting.extend(stack.enter_context(site.request(sender, version, port)) for _ in range(2))

        site.wait_until_passed_over(node, version, port, ask)
        assert any(Reason.LAGGING in reason for reason in site.reasons(port)), site.reasons(port)
        bad.awake.set()
        assert {connection.recv(99).decode() for connection in waiting} == {bad.name, "n2"}, "no connection was cut"
    until(lambda: site.answers(sender, version, port).count(bad.name) == 3, "it has its share again")


def test_a_trial_admits_exactly_one_connection(site: Site) -> None:
    """The daemon is stopped meanwhile, so the limit is the kernel's and does not depend on a quick reaction."""
    port, (bad, _) = site.vip(4, (FIRST, SECOND), ROUND_ROBIN)
    bad.closes = True
    names: list[str] = []

    def is_on_trial() -> bool:
        return any(row.upper_threshold for row in site.rows(port))

    def has_met_trial() -> bool:
        site.wait_until_passed_over(FIRST, 4, port, lambda: site.answers(HOST, 4, port, 2))
        until(lambda: all(row.weight for row in site.rows(port)), "its pause ends")
        with site.frozen_daemon():
            if is_on_trial():  # a busy machine may miss it
                names.extend(site.answers(HOST, 4, port, 20))
        return bool(names)

    until(has_met_trial, site.log)
    assert sorted(names) == [""] + ["n2"] * 19


def test_the_command_and_the_metric_say_why_a_backend_is_passed_over(site: Site) -> None:
    port, (bad, _) = site.vip(4, (FIRST, SECOND))
    site.answers(HOST, 4, port, 20)
    bad.closes = True

    def command() -> str:
        words = [sys.executable, "-m", "pyminuteman", "backends", f"{VIPS[4]}:{port}"]
        environment = os.environ | {"MINUTEMAN_SOCKET": str(site.cluster.socket(HOST))}
        return " ".join(subprocess.run(words, capture_output=True, text=True, check=True, env=environment).stdout.split())

    def metrics() -> str:
        with DaemonClient(site.cluster.socket(HOST), timeout_seconds=PATIENCE_SECONDS) as client:
            return client.text("/metrics")

    def says(read: Callable[[], str], pattern: str) -> bool:
        site.wait_until_passed_over(FIRST, 4, port, lambda: site.answers(HOST, 4, port))
        return re.search(pattern, read()) is not None

    until(lambda: says(command, Reason.LAGGING), command)
    until(lambda: says(metrics, r'minuteman_backends_excluded{reason="lagging"} [1-9]'), metrics)


def test_nothing_changes_without_the_second_chance_or_under_a_hashing_scheduler(site: Site) -> None:
    settings = f"{ROUND_ROBIN}\nsecond_chance = false", 'scheduler = "mh"\nflags = ["mh-port"]', ROUND_ROBIN
    vips = [site.vip(4, (FIRST, SECOND), more) for more in settings]
    *exempt, ordinary = (port for port, _ in vips)
    for _, (bad, _) in vips:
        bad.closes = True

    def traffic() -> None:
        for port in exempt:
            site.answers(HOST, 4, port, 12)
        site.answers(HOST, 4, ordinary, 2)

    site.wait_until_passed_over(FIRST, 4, ordinary, traffic)  # by now the others have failed far more connections
    for port in exempt:
        assert len(site.in_use(port)) == 2
        assert not any(Reason.LAGGING in text for text in site.events(port))


def test_a_hostile_client_gets_at_most_half_passed_over_and_cuts_no_connection(site: Site) -> None:
    nodes = (FIRST, SECOND, HOST, OUTSIDE)
    port, servers = site.vip(4, nodes, ROUND_ROBIN)
    names = [server.name for server in servers]
    with contextlib.ExitStack() as stack:
        held = [stack.enter_context(site.request(HOST, 4, port)) for _ in nodes]
        served_by = [connection.recv(99).decode() for connection in held]
        assert sorted(served_by) == sorted(names)

        def spoil(victims: list[str]) -> int:
            """Send requests that these servers fail, and return how many backends are passed over."""
            site.answers(CONTAINER, 4, port, 8, " ".join(victims).encode())
            passed_over = len(site.reasons(port))
            assert passed_over <= 2
            assert site.in_use(port)
            return passed_over

        until(lambda: spoil(names[:1]) == 1, "one is passed over")
        until(lambda: spoil(names[:2]) == 2, "two are passed over")
        for victims in (names[:3], names, names[2:], names[1:]):
            for _ in range(8):
                spoil(victims)
                time.sleep(0.05)  # the rules sample only so many connections in a second
            assert all(site.answers(HOST, 4, port))
        for connection in held:
            connection.sendall(b"who")
        assert [connection.recv(99).decode() for connection in held] == served_by


@pytest.mark.parametrize(("version", "client"), [(4, "host"), with_iptables(6, "container"), (4, "outside")])
def test_a_silent_port_is_rescued_before_the_client_repeats_its_syn(site: Site, version: int, client: str) -> None:
    """Only one connection meets the port, so no other client's repeated SYN can raise the alarm.

    A busy machine can spoil any one try, and an emulated one all of them.
    """

    def is_early(port: int) -> bool:
        with site.socket(CLIENTS[client], version) as connection:
            began = time.perf_counter()
            connection.connect((VIPS[version], port))
            seconds = time.perf_counter() - began
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TOTAL_RETRANSMISSIONS.size)
            connection.sendall(b"who")
            assert connection.recv(99) == b"n2"
        return TOTAL_RETRANSMISSIONS.unpack(info) == (1,) and seconds < REPEAT_SECONDS

    def rescues_early() -> bool:
        port, _ = site.vip(version, (FIRST, SECOND), ROUND_ROBIN)
        until(lambda: site.is_sampled(port), site.log)
        site.answers(CLIENTS[client], version, port)
        with site.firewall(FIRST, version, f"INPUT -p tcp --dport {port} -j DROP"), ThreadPoolExecutor(2) as pool:
            return any(list(pool.map(is_early, [port, port])))

    until(rescues_early, site.log)


# UDP


class Stream:
    """A new UDP VIP with two collectors, and a sender that keeps its port. ``chosen`` has had the first datagram."""

    def __init__(self, site: Site, version: int, client: int, nodes: tuple[int, int], kind: str = "one-way") -> None:
        self.port, self._version, self._sent = site.new_port(), version, 0
        self.sender = site.socket(client, version, socket.SOCK_DGRAM)
        self.collectors = {node: Collector(site, node, version, self.port, answers=kind == "two-way") for node in nodes}
        for collector in (self.sender, *self.collectors.values()):
            site.close_later(collector.close)
        site.claim(version, self.port, nodes, UDP_SETTINGS.get(kind, ""), "udp")
        until(lambda: len(site.in_use(self.port)) == 2, site.log)
        until(self._has_arrived, site.log)
        self.chosen, self.other = sorted(nodes, key=lambda node: not self.collectors[node].received)

    def _has_arrived(self) -> bool:
        with contextlib.suppress(OSError):  # the route to a new address follows its service
            self.send()
        return any(collector.received for collector in self.collectors.values())

    def send(self) -> int:
        self._sent += 1
        return self.sender.sendto(b"%d" % self._sent, (VIPS[self._version], self.port))

    def wait_until_some_reach(self, node: int, what: Callable[[], str]) -> None:
        until(lambda: self.send() and len(self.collectors[node].received) > 1, what)

    def wait_until_all_reach(self, node: int, what: Callable[[], str]) -> None:
        """Send until six new datagrams in a row have reached this collector."""
        first, received = self._sent + 1, self.collectors[node].received

        def have_arrived() -> bool:
            # IPVS drops a datagram whose flow still leads to a removed backend (ip_vs_in_hook), and a local sender hears of it.
            with contextlib.suppress(PermissionError):
                self.send()
            return any(all(b"%d" % (start + at) in received for at in range(6)) for start in range(first, self._sent))

        until(have_arrived, what)


@pytest.mark.parametrize(
    ("version", "client", "kind"),
    [
        with_iptables(4, "host", "one-way"),
        (6, "outside", "one-way"),
        (4, "container", "two-way"),
        with_iptables(6, "container", "two-way"),
    ],
)
def test_a_dead_udp_server_loses_its_flow(site: Site, version: int, client: str, kind: str) -> None:
    stream = Stream(site, version, CLIENTS[client], (FIRST, SECOND), kind)
    stream.collectors[stream.chosen].close()
    stream.wait_until_all_reach(stream.other, site.log)
    assert any(Reason.UNREACHABLE in text for text in site.events(stream.port)), site.events(stream.port)
    if kind == "two-way":
        until(lambda: stream.send() and stream.sender.recv(99) in stream.collectors[stream.other].received, "it answers")


@pytest.mark.parametrize(("version", "client"), [(6, "host"), (4, "outside")])
@pytest.mark.iptables
def test_with_ops_a_dead_udp_server_loses_its_share(site: Site, version: int, client: str) -> None:
    """iptables does not masquerade these datagrams, so their ICMP errors miss this host, and it takes a check."""
    is_masqueraded = site.engine == "nft"
    stream = Stream(site, version, CLIENTS[client], (FIRST, SECOND), "ops" if is_masqueraded else "checked ops")
    stream.wait_until_some_reach(stream.other, site.log)
    assert (stream.collectors[stream.other].last_sender == site.address(HOST, version)) == is_masqueraded
    stream.collectors[stream.chosen].close()
    stream.wait_until_all_reach(stream.other, site.log)


@pytest.mark.iptables
def test_with_ops_an_error_that_this_host_only_forwards_counts_too(site: Site) -> None:
    for node in (FIRST, SECOND):
        site.run(node, "ip", "route", "replace", "172.17.0.0/24", "via", site.address(HOST, 4))
    stream = Stream(site, 4, CONTAINER, (FIRST, SECOND), "ops")
    stream.collectors[stream.chosen].close()
    stream.wait_until_all_reach(stream.other, site.log)


@pytest.mark.parametrize(("version", "client"), [with_iptables(4, "container"), (6, "host")])
def test_a_dead_udp_server_on_this_host_loses_its_datagrams(site: Site, version: int, client: str) -> None:
    stream = Stream(site, version, CLIENTS[client], (HOST, SECOND), "ops")
    if stream.chosen != HOST:  # with nftables the flag is left out here, and the next flow gets the other backend
        stream.sender = site.socket(CLIENTS[client], version, socket.SOCK_DGRAM)
        site.close_later(stream.sender.close)
        stream.wait_until_some_reach(HOST, site.log)
    stream.collectors[HOST].close()
    stream.wait_until_all_reach(SECOND, site.log)


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.iptables
def test_an_icmp_error_from_a_third_host_moves_nothing(site: Site, version: int) -> None:
    def report(reporter: int, stream: Stream) -> None:
        host = site.address(HOST, version)
        quoted = udp((host, stream.sender.getsockname()[1]), (site.address(stream.chosen, version), stream.port))
        protocol = socket.IPPROTO_ICMP if version == 4 else socket.IPPROTO_ICMPV6
        with site.cluster.namespaces.inside(reporter), socket.socket(FAMILIES[version], socket.SOCK_RAW, protocol) as raw:
            raw.sendto(icmp_error(quoted), (host, 0))

    slandered, refused = (Stream(site, version, HOST, (FIRST, SECOND)) for _ in range(2))

    def report_both() -> None:
        report(OUTSIDE, slandered)
        report(refused.chosen, refused)

    # The same error from the backend's own host is believed, which shows that the daemon has read both.
    site.wait_until_passed_over(refused.chosen, version, refused.port, report_both)
    assert len(site.in_use(slandered.port)) == 2
    slandered.wait_until_all_reach(slandered.chosen, site.log)
    assert not slandered.collectors[slandered.other].received
