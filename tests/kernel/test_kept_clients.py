"""Servers on the nodes see the addresses of a floating address's clients. test_every_change.py changes their hosts."""

import signal
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.support.cluster.owned_namespaces import run_lines
from tests.support.lan import CLIENTS, place
from tests.support.sites.kept_clients import CONTAINER, DEFAULT, KEEP, PLAIN, SERVER_PORT, TwoNodes, two_nodes
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel

PUBLISHED_PORT = 8091


@pytest.fixture(scope="module", params=[4, 6], ids=["ipv4", "ipv6"])
def started(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[TwoNodes]:
    with two_nodes(tmp_path_factory.mktemp("lan"), ipv6=request.param == 6) as site:
        yield site


@pytest.fixture
def site(started: TwoNodes) -> TwoNodes:
    started.wait_until_ready()
    return started


def test_each_server_sees_what_the_status_says(site: TwoNodes) -> None:
    lan = site.lan
    for client in (*CLIENTS, "router"):
        assert [site.seen(client, port) for port in (DEFAULT, KEEP, KEEP)] == 3 * [[lan.address(client)]]
        assert site.seen(client, PLAIN) == [lan.address(site.holder)]
    assert site.seen(site.holder) == [lan.address(site.holder)]
    lan.until(lambda: site.seen(site.other, KEEP), "the server's own host reaches it")
    assert [row["sees"] for port in (DEFAULT, PLAIN) for row in site.rows(port).values()] == ["client", "holder"]
    assert site.rows(KEEP)[lan.backends[0]]["cause"] == "masqueraded"
    traced = site.command(site.holder, f"trace --socket {lan.cluster.socket(site.holder)} tcp://{place(lan.floating, DEFAULT)}")
    assert f"{place(site.server, SERVER_PORT)} sees the client's address" in traced
    assert "no node of 0.12.0 or later" in str(lan.status(site.holder)["problems"])


def test_datagrams_keep_their_source_and_pass_a_small_mtu(site: TwoNodes) -> None:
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


def test_a_connection_that_the_holder_only_routes_keeps_its_way(site: TwoNodes) -> None:
    lan, route = site.lan, f"{site.server} via {site.lan.address(site.holder)}"
    wall = f"table inet wall {{ chain c {{ type filter hook forward priority 0; ct original proto-dst {SERVER_PORT} "
    wall = wall.replace("ct original", "meta l4proto tcp ct direction reply ct original") + "drop; }; }"
    with (
        lan.changed("router", f"{site.ip} route add {route}", f"{site.ip} route del {route}"),
        lan.changed(site.holder, f"nft '{wall}'", "nft delete table inet wall"),
    ):
        assert lan.greeting("far", site.server, SERVER_PORT, PATIENCE_SECONDS)[1:] == [lan.address("far")]


def test_a_stopped_daemon_changes_nothing_until_its_host_loses_the_rules(site: TwoNodes) -> None:
    lan = site.lan
    with site.open_connections():
        lan.stop(site.other, signal.SIGKILL)
        time.sleep(15)
        site.wait_until_kept()
        lan.run(site.other, "nft flush ruleset")
        site.wait_until_masqueraded()
        lan.cluster.start([site.other])
        site.wait_until_kept()


def test_connections_that_a_boot_has_ended_get_their_reset_without_a_daemon(site: TwoNodes) -> None:
    lan = site.lan
    with lan.connect("far") as default, lan.connect("far", port=KEEP) as kept:
        assert default.recv(100)
        assert kept.recv(100)
        lan.stop(site.other, signal.SIGKILL)
        try:
            lan.run(site.other, f"nft flush ruleset; {site.ip} route flush table 7701")
            for end in (default, kept):
                end.sendall(b"?")
            for end in (default, kept):
                with pytest.raises(ConnectionResetError):
                    end.recv(1)
        finally:
            lan.cluster.start([site.other])


def test_a_client_that_the_servers_host_routes_elsewhere_is_served(site: TwoNodes) -> None:
    lan, network = site.lan, "2001:db8:1::/64" if site.lan.ipv6 else "203.0.113.0/24"
    second = f"ip link add office up type dummy; ip route add {network} dev office"
    with lan.changed(site.other, second, "ip link delete office"):
        lan.until(lambda: network in lan.run(site.holder, "nft list table inet minuteman_clients"), "the holder knows of it")
        # Only IPv4 has the strict filter, which would drop the client's own address.
        assert site.seen("far") == [lan.address("far" if lan.ipv6 else site.holder)]
        assert site.seen("near") == [lan.address("near")]


def test_a_switch_that_drops_foreign_sources_is_noticed(site: TwoNodes) -> None:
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


@contextmanager
def published_container(site: TwoNodes, node: int, number: int) -> Iterator[None]:
    """Its port is published as by Docker: with a rule, and with a proxy, for which a server of the host stands."""
    lan, family = site.lan, "ip6" if site.lan.ipv6 else "ip"
    inside, gateway = (f"fd17::{last}" if lan.ipv6 else f"172.17.0.{last}" for last in (number, 1))
    name, hooks = f"box{node}-{number}", ("prerouting", "output")
    run_lines([f"netns add {lan.namespace(name)}"])
    link = f"link add docker0 up type veth peer name eth0 netns {lan.namespace(name)}"
    lan.ip(node, link, f"address add {lan.with_prefix(gateway)} dev docker0")
    lan.ip(name, f"address add {lan.with_prefix(inside)} dev eth0", "link set eth0 up", f"route add default via {gateway}")
    rule = f"fib daddr type local tcp dport {PUBLISHED_PORT} dnat to {place(inside, 80)}"
    chains = "".join(f"chain {hook} {{ type nat hook {hook} priority -100; {rule}; }}; " for hook in hooks)
    engine = f"nft 'table {family} engine {{ {chains} }}'", f"nft delete table {family} engine; ip link delete docker0"
    with lan.serving([name], 80), lan.serving([node], PUBLISHED_PORT), lan.changed(node, *engine):
        yield


def test_the_holders_container_behind_a_published_port_sees_the_client_with_keep(site: TwoNodes) -> None:
    lan, client = site.lan, site.lan.address("far")
    vips = site.vips + site.vip(CONTAINER, [place(lan.address(site.holder), PUBLISHED_PORT)])
    vips += f'check = {{ kind = "tcp", port = {PUBLISHED_PORT + 1} }}\nwhen_all_fail = "refuse"\n'  # a port of the host

    def rows() -> list[tuple[str, str]]:
        return [(row["sees"], row["state"]) for row in site.rows(CONTAINER).values()]

    try:
        with lan.serving([site.holder], PUBLISHED_PORT + 1):
            with published_container(site, site.holder, 2):
                lan.say(vips)
                lan.until(lambda: rows() == [("holder", "in")], "the status says that the proxy hides the client")
                lan.until(lambda: lan.greeting("far", port=CONTAINER)[:1] == [str(site.holder)], "the proxy is used")
            lan.say(vips + 'client_address = "keep"\n')
            for number in (3, 4):  # the second one has another address
                with published_container(site, site.holder, number):
                    wanted = [f"box{site.holder}-{number}", client]
                    lan.until(lambda wanted=wanted: lan.greeting("far", port=CONTAINER) == wanted, "it sees the client")
                    time.sleep(8)
                    assert (lan.greeting("far", port=CONTAINER), rows()) == (wanted, [("client", "in")])
    finally:
        lan.say(site.vips)


def test_a_containers_replies_pass_a_reverse_path_filter_that_heeds_marks(site: TwoNodes) -> None:
    """It is that of firewalld. The rule before it is common on hosts with two uplinks."""
    lan = site.lan
    chain = "type filter hook prerouting priority 10; fib saddr . mark . iif oif missing drop;"
    restore = "type filter hook prerouting priority -150; meta mark set ct mark;"
    wall = f"nft 'table inet wall {{ chain restore {{ {restore} }}; chain rp {{ {chain} }}; }}'", "nft delete table inet wall"
    forwarding = "ipv6/conf/all/forwarding" if lan.ipv6 else "ipv4/ip_forward"
    wanted = [f"box{site.other}-5", lan.address("far")]
    try:
        with published_container(site, site.other, 5), lan.changed(site.other, *wall):
            lan.sysctl(site.other, forwarding, 1)
            lan.say(site.vips + site.vip(CONTAINER, [place(site.server, PUBLISHED_PORT)]))
            lan.until(lambda: lan.greeting("far", port=CONTAINER) == wanted, "it sees the client")
    finally:
        lan.sysctl(site.other, forwarding, 0)
        lan.say(site.vips)


def test_a_cut_resets_both_ends(site: TwoNodes) -> None:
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


def test_doctor_takes_everything_back(site: TwoNodes) -> None:
    lan = site.lan
    lan.stop(site.other)
    try:
        site.command(site.other, f"doctor --undo --config {lan.cluster.directory(site.other)}/config.toml")
        left = lan.run(site.other, f"{site.ip} rule; {site.ip} route show table all; nft list tables")
        assert [word for word in ("fwmark", "table 77", "minuteman") if word in left] == []
        assert lan.sysctl(site.other, "ipv4/tcp_fwmark_accept") == "0"
    finally:
        lan.cluster.start([site.other])
