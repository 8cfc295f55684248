"""Servers on the nodes see the addresses of a floating address's clients, whatever happens to their hosts."""

import json
import signal
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.lan import CLIENTS, DEVICE, Lan, place
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel

DEFAULT, KEEP, PLAIN, CONTAINER = 80, 81, 82, 83
SERVER_PORT = 8090


class Site:
    """A holder, and a second node that has the servers."""

    def __init__(self, lan: Lan) -> None:
        self.lan = lan
        self.holder, self.other = 0, 1
        self.server = lan.address(self.other)
        self.family = socket.AF_INET6 if lan.ipv6 else socket.AF_INET
        self.ip = "ip -6" if lan.ipv6 else "ip"
        own, plain = place(self.server, SERVER_PORT), place(lan.backends[0], 8080)
        self.vips = self.vip(DEFAULT, [own]) + self.vip(DEFAULT, [own], protocol="udp") + self.vip(PLAIN, [plain])
        self.vips += self.vip(KEEP, [own, plain]) + 'client_address = "keep"\n'
        lan.say(self.vips)
        for node in lan.nodes:
            lan.configure(node, f'host.floating = ["{lan.floating}"]')
        lan.cluster.start([self.holder])
        lan.until(lambda: lan.answerers() == {self.holder}, "the first node holds the address")
        lan.cluster.start([self.other])

    def vip(self, port: int, backends: list[str], protocol: str = "tcp") -> str:
        return f'[[vip]]\nlisten = "{protocol}://{place(self.lan.floating, port)}"\nbackend = {json.dumps(backends)}\n'

    def seen(self, client: str | int, port: int = DEFAULT) -> list[str]:
        return self.lan.greeting(client, port=port, seconds=2)[1:]

    def wait_until_kept(self, ports: tuple[int, ...] = (DEFAULT, KEEP)) -> None:
        for port in ports:
            self.lan.until(
                lambda port=port: self.seen("far", port) == [self.lan.address("far")], f"port {port} keeps addresses"
            )

    def wait_until_masqueraded(self) -> None:
        self.lan.until(lambda: self.seen("far") == [self.lan.address(self.holder)], "the default masquerades")
        self.lan.until(lambda: self.rows(KEEP)[self.server]["cause"] == "masqueraded", "keep leaves the server out")
        assert self.seen("far", KEEP) == []

    def rows(self, port: int) -> dict[str, dict]:
        vips = self.lan.cluster.ask(self.holder, "/v1/backends")["vips"]
        return {
            row["address"]: row for vip in vips if (vip["protocol"], vip["port"]) == ("tcp", port) for row in vip["backends"]
        }

    @contextmanager
    def open_connections(self) -> Iterator[list[socket.socket]]:
        """They must survive the block."""
        with ExitStack() as stack:
            ends = [stack.enter_context(self.lan.connect(client, port=port)) for client in CLIENTS for port in (DEFAULT, KEEP)]
            assert all(end.recv(100) for end in ends)
            yield ends
            assert_echo(ends)

    def command(self, node: int, words: str) -> str:
        return self.lan.run(node, f"{sys.executable} -m pyminuteman {words}")


def assert_echo(ends: list[socket.socket]) -> None:
    for end in ends:
        end.sendall(b"?")
        assert end.recv(1) == b"?"


@pytest.fixture(scope="module", params=[4, 6], ids=["ipv4", "ipv6"])
def started(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with Lan(tmp_path_factory.mktemp("lan"), 2, ipv6=request.param == 6) as lan, lan.serving([1], SERVER_PORT):
        for node in lan.nodes:
            lan.sysctl(node, "ipv4/conf/all/rp_filter", 1)
        # So the address never moves to the servers' host, which does not need to forward for them.
        lan.sysctl(1, "ipv6/conf/all/forwarding" if lan.ipv6 else "ipv4/ip_forward", 0)
        yield Site(lan)


@pytest.fixture
def site(started: Site) -> Site:
    started.wait_until_kept()
    return started


def test_each_server_sees_what_the_status_says(site: Site) -> None:
    lan = site.lan
    for client in (*CLIENTS, "router"):
        assert [site.seen(client, port) for port in (DEFAULT, KEEP, KEEP)] == 3 * [[lan.address(client)]]
        assert site.seen(client, PLAIN) == [lan.address(site.holder)]
    assert site.seen(site.holder) == [lan.address(site.holder)]
    lan.until(lambda: site.seen(site.other, KEEP), "the server's own host reaches it")
    assert [row["sees"] for port in (DEFAULT, PLAIN) for row in site.rows(port).values()] == ["client", "holder"]
    assert site.rows(KEEP)[lan.backends[0]]["cause"] == "masqueraded"
    assert "no node of 0.12.0 or later" in str(lan.status(site.holder)["problems"])


def test_datagrams_keep_their_source_and_pass_a_small_mtu(site: Site) -> None:
    lan, route = site.lan, f"{site.lan.address('far')} dev wan"
    with lan.inside(site.other):
        server = socket.socket(site.family, socket.SOCK_DGRAM)
    with lan.inside("far"):
        client = socket.socket(site.family, socket.SOCK_DGRAM)

    def is_answered(target: tuple[str, int], size: int) -> bool:
        try:
            client.sendto(b"?", target)
            _, source = server.recvfrom(9)
            assert source[0] == lan.address("far")
            server.sendto(bytes(size), source)
            answer, sender = client.recvfrom(2000)
        except TimeoutError:
            return False
        return (len(answer), sender[:2]) == (size, target)

    with server, client, lan.changed("router", f"{site.ip} route add {route} mtu lock 1300", f"{site.ip} route del {route}"):
        server.bind(("", SERVER_PORT))
        server.settimeout(1)
        client.settimeout(1)
        lan.until(lambda: is_answered((lan.floating, DEFAULT), 1400), "a large answer arrives")
        assert is_answered((site.server, SERVER_PORT), 1)  # the same socket, directly
        with lan.connect("far") as connection:
            assert connection.recv(100)
            connection.sendall(bytes(20_000))
            assert connection.makefile("rb").read(20_000) == bytes(20_000)


def test_a_connection_that_the_holder_only_routes_keeps_its_way(site: Site) -> None:
    lan, route = site.lan, f"{site.server} via {site.lan.address(site.holder)}"
    wall = f"table inet wall {{ chain c {{ type filter hook forward priority 0; ct original proto-dst {SERVER_PORT} "
    wall = wall.replace("ct original", "meta l4proto tcp ct direction reply ct original") + "drop; }; }"
    with (
        lan.changed("router", f"{site.ip} route add {route}", f"{site.ip} route del {route}"),
        lan.changed(site.holder, f"nft '{wall}'", "nft delete table inet wall"),
    ):
        assert lan.greeting("far", site.server, SERVER_PORT, PATIENCE_SECONDS)[1:] == [lan.address("far")]


def test_a_reload_of_the_firewall_and_a_new_vpn_break_nothing(site: Site, tmp_path: Path) -> None:
    lan = site.lan
    # A strict filter would drop all outside clients of a host whose default route is a tunnel.
    loose, strict = (f"sysctl -w net.ipv4.conf.all.rp_filter={value}; " for value in (0, 1))
    vpn = f"{loose}{site.ip} route add blackhole default table 51820; {site.ip} rule add not fwmark 51820 table 51820; "
    vpn += f"{site.ip} rule add table main suppress_prefixlength 0"
    no_vpn = f"{strict}{site.ip} rule del table 51820; {site.ip} rule del table main suppress_prefixlength 0"
    with site.open_connections() as ends:
        lan.run(
            site.other, f"nft list ruleset > {tmp_path}/saved; nft flush ruleset; nft -f {tmp_path}/saved; nft flush ruleset"
        )
        assert_echo(ends)
        site.wait_until_kept()
        with lan.changed(site.other, vpn, no_vpn):
            lan.until(lambda: "fwmark 0x80000000" in lan.run(site.other, f"{site.ip} rule").splitlines()[1], "our rules lead")
            assert_echo(ends)


def test_a_stopped_daemon_changes_nothing_until_its_host_loses_the_rules(site: Site) -> None:
    lan = site.lan
    with site.open_connections():
        lan.stop(site.other, signal.SIGKILL)
        time.sleep(15)
        site.wait_until_kept()
        lan.run(site.other, "nft flush ruleset")
        site.wait_until_masqueraded()
        lan.cluster.start([site.other])
        site.wait_until_kept()


def test_a_switch_that_drops_foreign_sources_is_noticed(site: Site) -> None:
    lan, (protocol, match) = site.lan, ("ipv6", "ip6") if site.lan.ipv6 else ("ip", "ip")
    port, outside = (
        f"dev port-{site.other}",
        ["2001:db8:1::/48", "2001:db8:ffff::/48"] if lan.ipv6 else ["203.0.113.0/24", "198.51.100.0/24"],
    )
    drops = (
        f"tc filter add {port} egress protocol {protocol} u32 match {match} src {network} action drop" for network in outside
    )
    with lan.changed("switch", "; ".join([f"tc qdisc add {port} clsact", *drops]), f"tc qdisc del {port} clsact"):
        site.wait_until_masqueraded()


def test_the_holder_may_get_another_mac_address(site: Site) -> None:
    lan = site.lan
    with site.open_connections():
        lan.ip(site.holder, f"link set {DEVICE} address {lan.new_mac(site.holder)}")
        for host in ("router", "near", "servers", site.other):
            lan.ip(host, f"neighbour flush dev {DEVICE}")
        site.wait_until_kept()


def test_a_cut_resets_both_ends(site: Site) -> None:
    lan = site.lan
    with lan.connect("far") as client:
        assert client.recv(100)
        order = {"backend": place(site.server, SERVER_PORT)}
        lan.cluster.post(site.holder, "/v1/drain", order | {"cut": True})
        try:
            with pytest.raises(ConnectionResetError):
                client.recv(100)
            session = f"ss -Htn state established dport = :{client.getsockname()[1]}"
            lan.until(lambda: not lan.run(site.other, session), "the server has got its reset")
        finally:
            lan.cluster.post(site.holder, "/v1/undrain", order)


def test_doctor_takes_everything_back(site: Site) -> None:
    lan = site.lan
    lan.stop(site.other)
    try:
        site.command(site.other, f"doctor --undo --config {lan.cluster.directory(site.other)}/config.toml")
        left = lan.run(site.other, f"{site.ip} rule; {site.ip} route show table all; nft list tables")
        assert [word for word in ("fwmark", "table 77", "minuteman") if word in left] == []
        assert lan.sysctl(site.other, "ipv4/tcp_fwmark_accept") == "0"
    finally:
        lan.cluster.start([site.other])
