"""The DNS server over real sockets, asked by dnspython and by clients that misbehave."""

import socket
import subprocess
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import dns.flags
import dns.message
import dns.query
import dns.rcode
import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.dns_server.responder import DEFAULT_ZONE, Responder
from pyminuteman.dns_server.server import DNSServer, ServerLimits
from pyminuteman.errors import ConfigurationError
from pyminuteman.testing.network_namespace import fresh_network_namespace
from pyminuteman.vips.table.desired import NameRecord
from tests.support.dns.serving import FOO, HERE, SECONDS, serving
from tests.support.tools import needs, root, tool
from tests.support.waiting import until, until_async

MANY = f"_vip._tcp.many.ports.{DEFAULT_ZONE}"
pytestmark = pytest.mark.trio


async def connect(server: DNSServer) -> trio.SocketStream:
    return await trio.open_tcp_stream(*server.endpoints[0])


def framed(query: dns.message.Message) -> bytes:
    return query.to_wire(prepend_length=True)


async def read_answer(stream: trio.SocketStream) -> dns.message.Message:
    found = b""
    while len(found) < 2 or len(found) < 2 + int.from_bytes(found[:2], "big"):
        chunk = await stream.receive_some()
        assert chunk
        found += chunk
    return dns.message.from_wire(found[2:])


async def until_broken(stream: trio.SocketStream, data: bytes) -> None:
    """Send, and read nothing, until the other end has had enough."""
    with trio.fail_after(SECONDS):
        while True:
            try:
                await stream.send_all(data)
            except trio.BrokenResourceError:
                return


async def is_closed(stream: trio.SocketStream) -> bool:
    try:
        return await stream.receive_some() == b""
    except trio.BrokenResourceError:
        return True


async def asked_by(ask: Callable[..., Any], *words: Any, **options: Any) -> Any:
    """What a client without a loop is answered: dnspython's own one for trio takes a newer trio than the server does."""
    return await trio.to_thread.run_sync(partial(ask, *words, **options))


# -- as a resolver asks ------------------------------------------------------------------------------------------------


async def test_a_name_is_found_by_datagram_and_by_stream() -> None:
    async with serving() as server:
        where, port = server.endpoints[0]
        asked = dns.message.make_query(FOO, "A")
        for answer in (
            await asked_by(dns.query.udp, asked, where, port=port, timeout=SECONDS),
            await asked_by(dns.query.tcp, asked, where, port=port, timeout=SECONDS),
        ):
            assert str(answer.answer[0][0]) == "11.0.0.35"
        assert (server.counters["datagrams"], server.counters["messages"]) == (1, 1)
        await until_async(lambda: server.connections == 0)


async def test_an_answer_truncated_over_udp_is_complete_over_tcp() -> None:
    async with serving() as server:
        where, port = server.endpoints[0]
        asked = dns.message.make_query(MANY, "SRV")
        short = await asked_by(dns.query.udp, asked, where, port=port, timeout=SECONDS)
        assert short.flags & dns.flags.TC
        answer, over_tcp = await asked_by(dns.query.udp_with_fallback, asked, where, port=port, timeout=SECONDS)
        assert over_tcp
        assert len(answer.answer[0]) == 100


async def test_ipv6_and_several_endpoints_are_served() -> None:
    async with serving(HERE, Endpoint("::1", 0)) as server:
        for where, port in server.endpoints:
            answer = await asked_by(dns.query.udp, dns.message.make_query(FOO, "AAAA"), where, port=port, timeout=SECONDS)
            assert str(answer.answer[0][0]) == "fd01:c::35"


async def test_a_stream_carries_several_queries_even_at_once() -> None:
    async with serving() as server, await connect(server) as stream:
        queries = [dns.message.make_query(FOO, "A") for _ in range(20)]
        await stream.send_all(b"".join(map(framed, queries[:-1])))
        found = b""
        while found.count(b"\x0b\0\0\x23") < 19:
            found += await stream.receive_some()
        await stream.send_all(framed(queries[-1]))
        assert (await read_answer(stream)).id == queries[-1].id


async def test_new_names_are_served_at_once() -> None:
    async with serving() as server:
        where, port = server.endpoints[0]
        asked = dns.message.make_query(f"new.marathon.{DEFAULT_ZONE}", "A")
        assert (await asked_by(dns.query.udp, asked, where, port=port, timeout=SECONDS)).rcode() == dns.rcode.NXDOMAIN
        server._responder.publish({"new.marathon": NameRecord(("11.0.0.1",))})
        assert (await asked_by(dns.query.udp, asked, where, port=port, timeout=SECONDS)).rcode() == dns.rcode.NOERROR


# -- as nobody should --------------------------------------------------------------------------------------------------


async def test_junk_is_not_answered_and_ends_nothing() -> None:
    async with serving() as server:
        with trio.socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            answer = dns.message.make_response(dns.message.make_query(FOO, "A")).to_wire()
            for junk in (b"", b"x", answer, b"\0\1" + bytes(5000)):
                await client.sendto(junk, server.endpoints[0])
            await client.sendto(dns.message.make_query(FOO, "A", id=5).to_wire(), server.endpoints[0])
            with trio.fail_after(SECONDS):
                assert dns.message.from_wire(await client.recv(4096)).id == 5
        assert server.counters["oversized"] == 1
        assert server._responder.counters["ignored"] == 3


async def test_an_answer_that_cannot_be_sent_is_counted() -> None:
    async with serving() as server:

        class Deaf:
            """Two datagrams: one that the system fails to hand over, one whose answer it does not take."""

            def __init__(self) -> None:
                self.results: list[object] = [
                    OSError("down"),
                    (dns.message.make_query(FOO, "A").to_wire(), [], 0, ("127.0.0.1", 0)),
                ]

            async def recvmsg(self, *_sizes: int) -> object:
                if not self.results:
                    await trio.sleep_forever()
                result = self.results.pop(0)
                if isinstance(result, OSError):
                    raise result
                return result

            async def sendmsg(self, *_: object) -> None:
                raise OSError("a port of 0")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(server._answer_datagrams, Deaf(), nursery)  # type: ignore[arg-type]
            await until_async(lambda: server.counters["unsent"] == 1)
            nursery.cancel_scope.cancel()
        assert server.counters["receive_errors"] == 1


@pytest.mark.parametrize("sent", [b"", b"\0", b"\0\x20\0"])
async def test_a_client_that_does_not_finish_its_message_is_cut_off(sent: bytes) -> None:
    async with serving(limits=ServerLimits(idle_seconds=0.1)) as server, await connect(server) as stream:
        await stream.send_all(sent)
        assert await is_closed(stream)
        await until_async(lambda: server.counters["connections_timed_out"] == 1 and server.connections == 0)


async def test_trickling_bytes_does_not_reset_the_idle_timeout() -> None:
    async with serving(limits=ServerLimits(idle_seconds=0.2)) as server, await connect(server) as stream:
        query = framed(dns.message.make_query(FOO, "A"))
        try:
            for at in range(len(query)):
                await stream.send_all(query[at : at + 1])
                await trio.sleep(0.05)
        except trio.BrokenResourceError:
            pass
        assert await is_closed(stream)
        await until_async(lambda: server.counters["connections_timed_out"] == 1)
        assert server.counters["messages"] == 0, "it was cut off before the message was complete"


async def test_a_client_that_does_not_read_is_cut_off() -> None:
    async with serving(limits=ServerLimits(idle_seconds=0.2)) as server, await connect(server) as stream:
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)  # or megabytes of answers fit into the kernel's buffers
        query = framed(dns.message.make_query(MANY, "SRV")) * 500
        await until_broken(stream, query)
        assert server.counters["connections_timed_out"] == 1


@pytest.mark.parametrize("sent", [b"\0\0", b"\x10\x01" + bytes(4097), b"\0\x0c" + b"\0\0\x80" + bytes(9)])
async def test_a_message_that_is_invalid_ends_its_connection(sent: bytes) -> None:
    """Of no bytes; of more than are looked at; an answer."""
    async with serving() as server, await connect(server) as stream:
        await stream.send_all(sent)
        assert await is_closed(stream)
        await until_async(lambda: server.connections == 0)
        assert server.counters["oversized"] == (sent[0] == 0x10)


async def test_a_client_that_leaves_in_the_middle_leaves_nothing_behind() -> None:
    async with serving() as server:
        for sent in (b"", b"\0", b"\0\x20\0"):
            async with await connect(server) as stream:
                await stream.send_all(sent)
        await until_async(lambda: server.counters["connections"] == 3 and server.connections == 0)
        with socket.socket() as rude:
            rude.connect(server.endpoints[0])
            await until_async(lambda: server.connections == 1)
            rude.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        await until_async(lambda: server.counters["connections_broken"] == 1 and server.connections == 0)


@pytest.mark.parametrize("limits", [ServerLimits(connections_max=2), ServerLimits(connections_per_source_max=2)])
async def test_connections_beyond_the_limit_are_closed_at_once_and_others_are_served(limits: ServerLimits) -> None:
    async with serving(limits=limits) as server, await connect(server), await connect(server) as second:
        await until_async(lambda: server.connections == 2)
        async with await connect(server) as third:
            assert await is_closed(third)
        assert server.counters["connections_refused"] == 1
        await second.send_all(framed(dns.message.make_query(FOO, "A")))
        assert (await read_answer(second)).rcode() == dns.rcode.NOERROR


async def test_a_client_that_is_gone_before_it_is_looked_at_is_counted() -> None:
    async with serving() as server:
        stream, other = trio.testing.memory_stream_pair()

        class Gone:
            def getpeername(self) -> object:
                raise OSError("not connected")

        stream.socket = Gone()  # type: ignore[attr-defined]
        await server._answer_stream(stream)  # type: ignore[arg-type]
        assert server.counters["connections_broken"] == 1
        assert await other.receive_some() == b""


# -- what it needs -----------------------------------------------------------------------------------------------------


async def run(*endpoints: Endpoint) -> None:
    with trio.fail_after(SECONDS):
        await DNSServer(Responder(), endpoints).run()


async def test_a_busy_endpoint_is_reported_and_nothing_stays_bound() -> None:
    async with serving() as server:
        taken = server.endpoints[0]
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            first = Endpoint("127.0.0.1", free.getsockname()[1])
        with pytest.raises(ConfigurationError, match=f"{taken} cannot be bound for TCP: Address already in use"):
            await run(first, taken)
        with socket.socket() as again:
            again.bind(first)


async def test_a_busy_udp_port_is_reported() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.53.0.1", 0))  # where no other test has the port for TCP
        with pytest.raises(ConfigurationError, match="cannot be bound for UDP"):
            await run(Endpoint("127.53.0.1", taken.getsockname()[1]))


async def test_another_port_is_chosen_if_udp_is_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    from pyminuteman.dns_server import server as dns_server  # noqa: PLC0415 - to be patched

    bind, refusals = dns_server._bind_one, [2]

    async def picky(endpoint: Endpoint, kind: socket.SocketKind) -> trio.socket.SocketType:
        if kind == socket.SOCK_DGRAM and refusals[0]:
            refusals[0] -= 1
            raise ConfigurationError(None, "dns.listen", "taken")
        return await bind(endpoint, kind)

    monkeypatch.setattr(dns_server, "_bind_one", picky)
    async with serving() as server:
        assert server.endpoints[0].port
    assert refusals == [0]
    refusals[0] = 1000
    with pytest.raises(ConfigurationError, match="taken"):
        await run(HERE)
    assert refusals == [1000 - 32]


async def test_an_endpoint_has_an_address() -> None:
    with pytest.raises(ConfigurationError, match="'web' is not an IP address"):
        await run(Endpoint("web", 53))
    with pytest.raises(ConfigurationError, match="expected at least one ADDRESS:PORT"):
        DNSServer(Responder(), [])


@pytest.mark.parametrize("name", ["connections_max", "connections_per_source_max", "idle_seconds", "query_max_bytes"])
@pytest.mark.parametrize("value", [0, -1, float("inf"), float("nan"), True, "1"])
async def test_a_limit_is_above_0(name: str, value: object) -> None:
    with pytest.raises(ConfigurationError, match=f"dns.{name}: .* is not a number above 0"):
        ServerLimits(**{name: value})  # type: ignore[arg-type]


@needs(root())  # loopback has only one IPv6 address, so this needs a network of its own
async def test_a_server_on_all_ipv6_addresses_answers_from_the_one_that_was_asked() -> None:
    async def sender_of_answer() -> str:
        async with serving(Endpoint("::", 53)):
            with trio.socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as client:
                await client.bind(("::1", 0))
                await client.sendto(dns.message.make_query(FOO, "A").to_wire(), ("fd00::53", 53))
                return (await client.recvfrom(512))[1][0]

    def in_own_network() -> str:
        fresh_network_namespace()
        subprocess.run([tool("ip"), "address", "add", "fd00::53", "dev", "lo", "nodad"], check=True)
        until(lambda: "fd00::53" in subprocess.check_output([tool("ip"), "-6", "route", "show", "table", "local"], text=True))
        return trio.run(sender_of_answer)

    with ThreadPoolExecutor(1) as thread:
        assert await trio.to_thread.run_sync(thread.submit(in_own_network).result) == "fd00::53"
