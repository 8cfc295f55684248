"""Knocks on this machine's kernel, for connections that their host has forgotten."""

import socket
import subprocess
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from pyminuteman.addresses import address_family
from pyminuteman.controller.kernel.resets import Resets
from pyminuteman.host.connections.knocks import ANSWER_SECONDS, UNANSWERED, knock_at_clients, knock_at_servers
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import find_flows, open_netfilter
from pyminuteman.ipvs.connections import Connection
from tests.support.host_namespaces import own_namespace
from tests.support.tools import missing, tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.quiet

TCP_REPAIR, ESTABLISHED, PORT = 19, 1, 8000
HERE = "127.0.0.1"
FAMILIES = pytest.mark.parametrize("address", [HERE, "::1"])
RULES = """
table inet test {
    chain translate { type nat hook postrouting priority 100; tcp dport 1 masquerade; }
    chain filter { type filter hook input priority 0; }
}
"""
"""The kernel tracks and translates only in a namespace whose rules need that."""


def nft(text):
    subprocess.run([tool("nft", "nftables"), "-f", "-"], input=text, text=True, check=True)


def is_open(end):
    return end.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == ESTABLISHED


def set_sysctl(name, value):
    path = Path("/proc/sys/net/ipv4", name)
    if not path.exists():
        missing(f"a kernel that has {name} for each namespace")
    path.write_text(value)


class Server:
    def __init__(self, stack, address=HERE, port=PORT):
        self.stack, self.place = stack, (address, port)
        self.listener = stack.enter_context(socket.create_server(self.place, family=address_family(address)))
        self.listener.settimeout(PATIENCE_SECONDS)

    def connect(self, port=0, source=""):
        client = self.stack.enter_context(socket.socket(self.listener.family))
        client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        client.bind((source or self.place[0], port))
        client.connect(self.place)
        return client, self.stack.enter_context(self.listener.accept()[0])

    def forgotten(self, port, source=""):
        """A cut connection and its session. Make it before the rules, so that conntrack has no entry for it."""
        client, session = self.connect(port, source)
        seen_as = client.getsockname()[:2]
        client.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)  # it then closes without a word
        client.close()
        return Connection("TCP", *seen_as, self.place[0], self.place[1] + 1000, *self.place, "", 0, seen_as=seen_as), session


@pytest.fixture
def stack():
    with own_namespace(), ExitStack() as entered:
        yield entered


def missed(knocks):
    if knocks.awaits_answers:
        time.sleep(ANSWER_SECONDS)
        knocks.collect()
    return knocks.missed


@FAMILIES
def test_one_round_ends_every_session_even_from_a_single_local_port(stack, address):
    servers = Server(stack, address), Server(stack, address, PORT + 1)
    sources = [HERE, "127.0.0.2"] if address == HERE else [address]
    cut = dict(server.forgotten(port, source) for server in servers for source in sources for port in range(20_000, 20_020))
    nft(RULES)
    stack.enter_context(socket.create_server((address, 20_000), family=address_family(address)))  # it has a client's port
    set_sysctl("ip_local_port_range", "40000 40000")
    knock_at_servers(cut)
    assert not any(map(is_open, cut.values()))


@FAMILIES
def test_a_connection_that_has_taken_the_clients_port_is_left_alone(stack, address):
    server = Server(stack, address)
    connection, session = server.forgotten(20_000)
    nft(RULES)
    assert missed(knock_at_servers([connection])) == {}
    assert not is_open(session)
    time.sleep(1.1)
    pair = server.connect(20_000)
    assert missed(knock_at_servers([connection])) == {connection: "another connection has the client's port"}
    assert all(map(is_open, pair))


def test_a_connection_from_the_port_of_a_knock_is_not_translated(stack):
    server = Server(stack)
    connection = Connection("TCP", "10.0.0.9", 4711, "11.0.0.1", 80, *server.place, "", 0, seen_as=(HERE, 20_000))
    nft(RULES + "add rule inet test filter tcp sport 20000 drop")
    set_sysctl("ip_local_port_range", "40000 40000")
    knock_at_servers([connection])
    nft("flush chain inet test filter")
    client, session = server.connect(40_000)
    assert session.getpeername() == client.getsockname()


def entries_to(target):
    return find_flows(address_family(target[0]), socket.IPPROTO_TCP, bool, [target], unanswered=False)


STRICT = """
table inet test {
    chain filter { type filter hook input priority 0; ct state invalid drop; }
    chain strict { type filter hook output priority 0; ct state invalid drop; }
}
"""
EXEMPT = f"add chain inet test raw {{ type filter hook output priority -300; tcp sport {PORT} notrack; }}\n"
HOSTS = {"NAT": RULES + STRICT, "no NAT": STRICT, "an exempt port": RULES + EXEMPT, "no rules": ""}


def waiting_client(server):
    """The client of a cut connection, and that connection."""
    client, session = server.connect(20_000)
    session.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    session.close()
    return client, Connection("TCP", server.place[0], 20_000, *server.place, *server.place, "", 0)


@FAMILIES
@pytest.mark.parametrize("host", HOSTS)
def test_the_first_knock_resets_a_client_whatever_the_host_tracks(stack, address, host):
    client, connection = waiting_client(Server(stack, address))
    nft(HOSTS[host])
    knocks = knock_at_clients([connection])
    assert not is_open(client)
    knocks.collect()
    assert knocks.missed == {}
    assert knocks.reset == ({connection} if "NAT" in host else set())


@FAMILIES
def test_a_decoy_is_free_again_after_its_knock(stack, address, monkeypatch):
    monkeypatch.setattr("pyminuteman.host.connections.knocks._UNUSED_PORTS", range(7, 8))
    client, connection = waiting_client(Server(stack, address))
    nft(HOSTS["NAT"])
    knock_at_clients([connection])
    assert not is_open(client)
    assert not entries_to(("::1" if ":" in address else "127.0.0.1", 7))


@FAMILIES
@pytest.mark.parametrize("host", ["NAT", "no NAT"])
@pytest.mark.parametrize("is_silent", [False, True])
def test_the_next_connection_from_a_cut_port_gets_an_entry_of_its_own(stack, address, host, is_silent):
    server = Server(stack, address)
    client, connection = waiting_client(server)
    nft(HOSTS[host] + "add rule inet test filter tcp dport 20000 tcp flags == syn drop" * is_silent)
    for _ in range(2):
        knocks = knock_at_clients([connection])
        knocks.collect()
        assert knocks.missed == ({connection: UNANSWERED} if is_silent else {})
    if is_silent:
        client.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)  # as if its machine had lost power
    client.close()
    server.connect(20_000)
    (flow,) = entries_to(server.place)
    with open_netfilter(None) as netfilter:
        assert nfnetlink.tcp_entry_of(*netlink.ask(netfilter, nfnetlink.get_flow(flow))).state is nfnetlink.TCPState.ESTABLISHED


@FAMILIES
def test_a_knock_deletes_no_entry_of_the_clients_own_connection(stack, address):
    """Conntrack sees a connection to a routed VIP like this direct one."""
    server = Server(stack, address)
    nft(RULES)
    pair = server.connect(20_000)
    before = [flow._replace(seconds_left=0) for flow in entries_to(server.place)]
    missed(knock_at_clients([Connection("TCP", address, 20_000, *server.place, *server.place, "", 0)]))
    assert [flow._replace(seconds_left=0) for flow in entries_to(server.place)] == before != []
    assert all(map(is_open, pair))


def test_each_connection_that_is_missed_has_its_cause(stack):
    server = Server(stack)
    (reset, _), (silent, _) = server.forgotten(20_000), server.forgotten(20_001)
    closed = replace(reset, client_port=2, destination_port=PORT + 1)
    routed, far = replace(reset, client_port=3, seen_as=None), replace(reset, client_port=4, destination="192.0.2.1")
    nft(RULES + "add rule inet test filter tcp sport 20001 drop\nadd rule inet test filter tcp dport 20001 drop")
    causes = missed(knock_at_servers([reset, silent, closed, routed, far]))
    assert "routed or tunnelled" in causes.pop(routed)
    assert causes == {silent: UNANSWERED, far: "192.0.2.1:8000: Network is unreachable"}
    gone = replace(reset, virtual="192.0.2.1")
    causes = missed(knock_at_clients([reset, silent, gone]))
    assert causes == {silent: UNANSWERED, gone: "192.0.2.1:9000: Cannot assign requested address"}


@pytest.mark.trio
async def test_a_server_that_answers_few_knocks_a_second_loses_all_its_sessions():
    with own_namespace(), ExitStack() as stack:
        server = Server(stack)
        cut = dict(server.forgotten(port) for port in range(20_000, 20_100))
        nft(RULES)
        set_sysctl("tcp_challenge_ack_limit", "20")
        resets = Resets(print)
        resets.reset(list(cut))
        with trio.fail_after(3 * PATIENCE_SECONDS):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(resets.run)
                while any(map(is_open, cut.values())):  # noqa: ASYNC110 - the kernel has no event for it
                    await trio.sleep(0.1)
                nursery.cancel_scope.cancel()


def test_a_knock_that_stalls_opens_no_connection(stack, monkeypatch):
    class Slow(socket.socket):
        def __exit__(self, *_):
            time.sleep(0.5 * (self.type == socket.SOCK_STREAM))  # longer than the kernel delays an acknowledgement
            self.close()

    server = Server(stack)
    nft(RULES)
    closed = Connection("TCP", "10.0.0.9", 4711, "11.0.0.1", 80, *server.place, "", 0, seen_as=(HERE, 4711))
    monkeypatch.setattr(socket, "socket", Slow)
    assert knock_at_servers([closed]).missed == {}
    monkeypatch.undo()
    server.listener.setblocking(False)
    with pytest.raises(BlockingIOError):
        server.listener.accept()


@pytest.mark.parametrize(
    ("kernel", "former_port", "is_knocked"), [((5, 9), PORT, False), ((5, 8), PORT + 1, False), ((5, 8), PORT, True)]
)
def test_a_translated_connection_gets_a_knock_only_if_it_may_be_the_cut_one(
    stack, monkeypatch, kernel, former_port, is_knocked
):
    monkeypatch.setattr("pyminuteman.host.connections.knocks.kernel_version", lambda: kernel)
    Server(stack)
    nft(
        RULES
        + f"add chain inet test vip {{ type nat hook output priority -100; tcp dport 80 redirect to {PORT}; }}\n"
        + "add rule inet test filter tcp dport 20000 tcp flags & (syn | ack) == syn counter"
    )
    stack.enter_context(socket.create_connection((HERE, 80), source_address=(HERE, 20_000)))
    missed(knock_at_clients([Connection("TCP", HERE, 20_000, HERE, 80, HERE, former_port, "", 0)]))
    rules = subprocess.check_output([tool("nft", "nftables"), "list", "chain", "inet", "test", "filter"], text=True)
    assert ("packets 0" not in rules) == is_knocked


@pytest.mark.parametrize("entry", ["of a lost knock", "of a routed connection"])
def test_an_entry_that_is_not_translated_keeps_no_client_from_its_reset(stack, entry):
    server = Server(stack)
    if entry == "of a routed connection":
        nft(RULES)
    client, session = server.connect(20_000)
    session.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    session.close()
    connection = Connection("TCP", HERE, 20_000, *server.place, *server.place, "", 0)
    if entry == "of a lost knock":
        nft(RULES + "add rule inet test filter tcp dport 20000 drop")
        assert missed(knock_at_clients([connection])) == {connection: UNANSWERED}
        nft("flush chain inet test filter")
    missed(knock_at_clients([connection]))
    assert not is_open(client)
