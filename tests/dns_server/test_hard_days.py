"""The DNS server with a faulty resolv.conf, silent resolvers, a greedy client, and before it knows its names."""

import socket
from math import inf

import dns.flags
import dns.message
import pytest
import trio

from pyminuteman.dns_server import server as dns_server
from pyminuteman.dns_server.forwarder import Forwarder
from pyminuteman.dns_server.resolv_conf import ResolverSettings, read_resolv_conf
from tests.support.dns.forwarding import CONTAINER, ask, forwarding
from tests.support.dns.serving import FOO, serving
from tests.support.waiting import PATIENCE_SECONDS, until_async

pytestmark = pytest.mark.trio
OUTSIDE = "www.shop.example"
QUERY = dns.message.make_query(OUTSIDE, "A").to_wire()


async def test_resolv_conf_is_read_as_glibc_reads_it(tmp_path):
    path = tmp_path / "resolv.conf"
    assert read_resolv_conf(path) == ResolverSettings(("127.0.0.1",), (), 5, 2, rotates=False, uses_tcp=False)
    servers = ["1..2", "", "\0", "é", "x" * 99, ":::", "127.2 # short", "fe80::1%lo", "127.0.0.3", "127.0.0.4"]
    rest = f"domain old\nsearch a.test b.test\noptions timeout:{'9' * 5000} rotate\noptions attempts:1 attempts:x use-vc\n"
    path.write_text("".join(f"nameserver {server}\n" for server in servers) + rest, encoding="utf-8")
    expected = ("127.0.0.2", "fe80::1%lo", "127.0.0.3")
    assert read_resolv_conf(path) == ResolverSettings(expected, ("a.test", "b.test"), 30, 1, rotates=True, uses_tcp=True)


@pytest.mark.parametrize("options", ["rotate", "use-vc"])
async def test_unusable_servers_are_passed_over(tmp_path, options):
    async with forwarding(tmp_path, "1..2", f"::1%{'x' * 99}", f"127.0.0.9\noptions {options}") as server:
        assert [await ask(server, OUTSIDE) for _ in range(2)] == [["192.0.2.80"]] * 2


async def test_a_slow_server_is_awaited_and_a_silent_one_remembered(tmp_path, monkeypatch, autojump_clock):  # noqa: ARG001 - trio takes its clock from the arguments
    delays = {"127.0.0.8": 4.0, "127.0.0.9": 0.0}
    (tmp_path / "conf").write_text("".join(f"nameserver {delay}\n" for delay in delays))
    forwarder = Forwarder(tmp_path / "conf")

    async def exchange(server, query, **_):
        await trio.sleep(delays[server])
        return query

    async def seconds():
        began = trio.current_time()
        assert await forwarder.ask(QUERY, stream=False)
        return trio.current_time() - began

    monkeypatch.setattr(forwarder, "_exchange", exchange)
    assert await seconds() == 4
    delays["127.0.0.8"] = inf
    assert [await seconds(), await seconds()] == [5, 0]
    delays["127.0.0.8"] = 1
    await trio.sleep(31)
    assert [await seconds(), await seconds()] == [1, 1]


async def test_a_client_with_all_places_gives_one_up(tmp_path, monkeypatch):
    monkeypatch.setattr(dns_server, "_FORWARDING_MAX", 4)
    async with forwarding(tmp_path, "127.0.0.9") as server:
        real = server.forwarder.ask
        monkeypatch.setattr(
            server.forwarder, "ask", lambda query, **how: trio.Event().wait() if b"lost" in query else real(query, **how)
        )
        with socket.socket(type=socket.SOCK_DGRAM) as greedy:
            greedy.bind(("127.0.0.6", 0))
            for _ in range(6):
                greedy.sendto(dns.message.make_query("lost.example", "A").to_wire(), ("127.0.0.1", server.endpoints[0].port))
            await until_async(lambda: server.forwarding["forwarding_failed"] == 2)
            assert await ask(server, OUTSIDE) == ["192.0.2.80"]
            assert server.forwarding["forwarding_failed"] == 3


async def test_an_unforeseen_error_costs_one_query(tmp_path, monkeypatch):
    async with forwarding(tmp_path, "127.0.0.9") as server:
        monkeypatch.setattr(server.forwarder, "ask", lambda *_, **__: 1 / 0)
        assert await ask(server, OUTSIDE) == "SERVFAIL"
        assert await ask(server, FOO) == ["11.0.0.35"]


async def test_recursion_is_offered_to_those_who_get_it(tmp_path):
    async with forwarding(tmp_path, "127.0.0.9") as server:
        for source in (CONTAINER, "127.0.0.1"):
            with trio.socket.socket(type=socket.SOCK_DGRAM) as client, trio.fail_after(PATIENCE_SECONDS):
                await client.bind((source, 0))
                await client.sendto(dns.message.make_query(FOO, "A").to_wire(), ("127.0.0.1", server.endpoints[0].port))
                assert bool(dns.message.from_wire(await client.recv(512)).flags & dns.flags.RA) == (source == CONTAINER)


@pytest.mark.parametrize("tcp", [False, True])
async def test_a_starting_server_lets_queries_wait_and_then_fails_them(tcp):
    async with serving() as server, trio.open_nursery() as nursery:
        has_names = trio.Event()

        async def publish():
            await until_async(lambda: server.counters["messages" if tcp else "datagrams"] == 3)
            has_names.set()

        server.hold_until(has_names, 0)
        assert await ask(server, f"no.{FOO}", tcp=tcp) == "SERVFAIL"
        server.hold_until(has_names, inf)
        assert await ask(server, OUTSIDE, tcp=tcp) == "REFUSED"
        nursery.start_soon(publish)
        assert await ask(server, FOO, tcp=tcp) == ["11.0.0.35"]
