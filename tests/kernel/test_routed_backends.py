"""The bad days of backends with direct routing and with a tunnel, as a client outside the director meets them.

The director sees no replies. So there is no second chance and no comparison of backends, and only probes and checks find a
fault. That is why the expectations differ from those of test_grey_failures.py, test_failed_connections.py and test_unknown.py.
"""

import contextlib
import signal
import socket
import time
from collections.abc import Iterator

import pytest

from pyminuteman.vips.resolution import Reason
from tests.support.balanced_host import FAMILIES, FIRST, HOST, OUTSIDE, SECOND, SIZE, VIPS
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.forwarding import ROUTE, TUNNEL, prepare_real_server
from tests.support.sites.grey_backends import ROUND_ROBIN, Collector, MoodyServer, Site
from tests.support.waiting import until

# The daemon decides alike for both methods, so most scenarios save time and run with only one.
pytestmark = [pytest.mark.kernel, pytest.mark.forwards(TUNNEL)]

BOTH = (FIRST, SECOND)
ANY_ADDRESS = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - in a namespace of the test
WATCH_SECONDS = 5
"""How long a test looks on when nothing should happen. The default check has failed by then, and so have two probes."""


class Pool:
    """A new routed VIP with two backends. Those of ``running`` have a server, which listens on all addresses by default."""

    def __init__(
        self, site: Site, forward: str, version: int = 4, *, running: tuple[int, ...] = BOTH, address: str = "", more: str = ""
    ) -> None:
        self.site, self.version, self.port = site, version, site.new_port()
        self._address = address or ANY_ADDRESS[version]
        self.servers = {node: self.serve(node) for node in running}
        site.claim(version, self.port, BOTH, f'{ROUND_ROBIN}\nforward = "{forward}"\n{more}')
        # All backends of a new VIP are in use until their checks have results.
        until(lambda: len(site.rows(self.port)) == len(BOTH), site.log)
        until(lambda: all(self.shown(node).get("last_check") for node in BOTH), site.log)
        until(lambda: self.keeps(*running, seconds=1.5), site.log)
        self.wait_until_served_by(*running)

    def serve(self, node: int) -> MoodyServer:
        with self.site.cluster.namespaces.inside(node):
            server = MoodyServer(socket.create_server((self._address, self.port), family=FAMILIES[self.version]), f"n{node}")
        self.site.close_later(server.close)
        return server

    def answers(self) -> list[str]:
        """The names of the servers or the errors that four new connections meet."""
        return self.site.who(self.version, self.port, (OUTSIDE,) * 4)

    def uses(self, *nodes: int) -> bool:
        return self.site.in_use(self.port) == {self.site.address(node, self.version) for node in nodes}

    def wait_until_served_by(self, *nodes: int) -> None:
        """No client connects before the kernel has the right backends, and none may fail after that."""
        until(lambda: self.uses(*nodes), self.site.log)
        until(lambda: VIPS[self.version] in self.site.run(HOST, "ip", "address"), "the address follows its service")
        assert self.answers() == sorted(f"n{node}" for node in nodes * (4 // len(nodes))), self.site.log()

    def keeps(self, *nodes: int, seconds: float = WATCH_SECONDS) -> bool:
        end = time.perf_counter() + seconds
        while self.uses(*nodes):
            if time.perf_counter() > end:
                return True
            time.sleep(0.1)
        return False

    @contextlib.contextmanager
    def connections(self) -> Iterator[dict[str, socket.socket]]:
        """An open connection to each server, by the server's name."""
        with contextlib.ExitStack() as stack:
            opened = [stack.enter_context(self.site.request(OUTSIDE, self.version, self.port)) for _ in BOTH]
            yield {connection.recv(99).decode(): connection for connection in opened}

    def shown(self, node: int) -> dict:
        """Empty if the API does not list it yet. The answer is cached for a moment, so it may lag behind the kernel."""
        rows = [row for vip in self.site.cluster.ask(HOST, "/v1/backends")["vips"] for row in vip["backends"]]
        place = self.site.address(node, self.version), self.port
        return next((row for row in rows if (row["address"], row["port"]) == place), {})


def answer_on(connection: socket.socket) -> str:
    connection.sendall(b"who")
    return connection.recv(99).decode()


def start_daemon(cluster: DaemonCluster) -> None:
    cluster.start([HOST])
    cluster.wait_until(lambda: cluster.ask(HOST, "/v1/status")["state"] != "waiting", "the daemon runs", 120)


@pytest.fixture(scope="module")
def site(forward: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    settings = {"ipvs.managed": "11.0.0.0/8,fd01::/16"}
    with (
        DaemonCluster(SIZE, tmp_path_factory.mktemp("site"), settings=settings, ipv6=True) as cluster,
        contextlib.ExitStack() as stack,
    ):
        made = Site(cluster, stack)
        for node in BOTH:
            with cluster.namespaces.inside(node):
                prepare_real_server(forward, VIPS.values())
        start_daemon(cluster)
        yield made


@pytest.mark.forwards(ROUTE, TUNNEL, in_ci=ROUTE)
def test_a_server_that_has_never_answered_is_out_beside_one_that_does(site: Site, forward: str) -> None:
    on_the_vip_alone = Pool(site, forward, address=VIPS[4])
    pool = Pool(site, forward, running=(SECOND,))
    assert Reason.NEVER_ANSWERED in pool.shown(FIRST)["reason"]
    pool.serve(FIRST)
    pool.wait_until_served_by(*BOTH)
    assert on_the_vip_alone.keeps(*BOTH, seconds=2), site.log()
    assert (on_the_vip_alone.answers(), site.reasons(on_the_vip_alone.port)) == (["n1", "n1", "n2", "n2"], [])


def test_a_stopped_server_is_out_and_stays_out_through_a_restart_of_the_daemon(site: Site, forward: str) -> None:
    pool = Pool(site, forward, 6)
    with pool.connections() as connections:
        pool.servers[FIRST].close()
        pool.wait_until_served_by(SECOND)
        site.cluster.signal(HOST, signal.SIGTERM)
        site.cluster.wait_ended(HOST)
        start_daemon(site.cluster)
        assert pool.keeps(SECOND), site.log()
        assert all(answer_on(connection) == name for name, connection in connections.items())
    pool.serve(FIRST)
    pool.wait_until_served_by(*BOTH)


def test_a_silent_port_gets_no_new_connections_and_keeps_its_open_ones(site: Site, forward: str) -> None:
    pool = Pool(site, forward)
    with pool.connections() as connections, site.firewall(FIRST, 4, f"INPUT -p tcp --syn --dport {pool.port} -j DROP"):
        pool.wait_until_served_by(SECOND)
        assert pool.keeps(SECOND, seconds=13), site.log()  # a host counts as dead after ten seconds without a sign of life
        assert answer_on(connections["n1"]) == "n1"
    pool.wait_until_served_by(*BOTH)


def test_the_connections_to_a_dark_host_are_reset_and_counted(site: Site, forward: str) -> None:
    pool = Pool(site, forward)
    with pool.connections() as connections:
        site.cluster.namespaces.take_down([FIRST])
        try:
            pool.wait_until_served_by(SECOND)
            with pytest.raises(ConnectionResetError):
                answer_on(connections["n1"])
            assert answer_on(connections["n2"]) == "n2"
            until(lambda: (pool.shown(FIRST)["outcomes"] or {}).get("failed") == 1, lambda: str(pool.shown(FIRST)))
        finally:
            site.cluster.namespaces.bring_up([FIRST])
    pool.wait_until_served_by(*BOTH)


def test_only_a_check_finds_a_server_that_closes_at_once(site: Site, forward: str) -> None:
    unchecked = Pool(site, forward)
    checked = Pool(site, forward, more='check = { kind = "tcp", send = "who", expect = "n" }')
    for pool in (unchecked, checked):
        pool.servers[FIRST].closes = True
    until(lambda: unchecked.answers() and checked.uses(SECOND), site.log)
    assert (unchecked.answers(), checked.answers()) == (["", "", "n2", "n2"], ["n2"] * 4)
    checked.servers[FIRST].closes = False
    checked.wait_until_served_by(*BOTH)


def test_a_dead_udp_server_loses_its_flow_by_a_check(site: Site, forward: str) -> None:
    """The server's ICMP errors go straight to the client."""
    port = site.new_port()
    collectors = {node: Collector(site, node, 4, port, answers=False, address=ANY_ADDRESS[4]) for node in BOTH}
    for collector in collectors.values():
        site.close_later(collector.close)
    site.claim(4, port, BOTH, f'forward = "{forward}"\ncheck = "udp"', "udp")
    # The first backend to pass twice gets all flows until the other has too. By the third check, both have.
    until(lambda: all(collector.checks >= 3 for collector in collectors.values()), site.log)
    until(lambda: len(site.in_use(port)) == 2, site.log)
    with site.socket(OUTSIDE, 4, socket.SOCK_DGRAM) as sender:

        def reaches(*nodes: int) -> bool:
            sender.sendto(b"who", (VIPS[4], port))
            return any(collectors[node].received for node in nodes)

        until(lambda: reaches(*BOTH), site.log)
        other, chosen = sorted(BOTH, key=lambda node: len(collectors[node].received))
        for _ in range(12):  # both pass their check meanwhile
            assert not reaches(other)
            time.sleep(0.2)
        collectors[chosen].close()
        until(lambda: reaches(other), site.log)
    assert collectors[other].last_sender == site.address(OUTSIDE, 4)
