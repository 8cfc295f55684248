"""Which replies pass a check that sends a message. The servers answer at once, so these tests wait for nothing."""

import socket
from collections.abc import Callable

import dns.flags
import dns.message
import dns.rcode
import dns.rrset
import pytest
import trio

from pyminuteman.health.checks import Check
from pyminuteman.health.kinds.exchanges import DatagramCheck, DNSCheck, StreamCheck
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import attempt
from tests.support.virtual_time import running
from tests.support.waiting import PATIENCE_SECONDS

HERE = "127.0.0.1"


def result_of(make: Callable[[int], Check], answer: Callable[[bytes], bytes], *, over_tcp: bool) -> Result | None:
    """Run the check of a port against a server that answers one message, and then ends its side of a connection."""

    async def serve(sock: trio.socket.SocketType) -> None:
        if not over_tcp:
            message, peer = await sock.recvfrom(1024)
            await sock.sendto(answer(message), peer)
            return
        with (await sock.accept())[0] as connection:
            await connection.send(answer(await connection.recv(1024)))

    async def main() -> Result | None:
        with trio.socket.socket(type=socket.SOCK_STREAM if over_tcp else socket.SOCK_DGRAM) as sock:
            await sock.bind((HERE, 0))
            if over_tcp:
                sock.listen()
            async with running(lambda: serve(sock)):
                return (await attempt(make(sock.getsockname()[1]), PATIENCE_SECONDS)).result

    return trio.run(main)


@pytest.mark.parametrize("over_tcp", [True, False])
@pytest.mark.parametrize(("expect", "result"), [(b"got ping", Result.PASSED), (b"", Result.PASSED), (b"pong", Result.FAILED)])
def test_the_reply_must_contain_the_expected_text(over_tcp: bool, expect: bytes, result: Result) -> None:
    def make(port: int) -> Check:
        return StreamCheck(HERE, port, b"ping", expect) if over_tcp else DatagramCheck(HERE, port, b"ping", expect, 1)

    assert result_of(make, lambda message: b"I got " + message + b".", over_tcp=over_tcp) is result


def test_an_empty_expectation_still_needs_some_reply() -> None:
    assert result_of(lambda port: StreamCheck(HERE, port, b"ping", b""), lambda _: b"", over_tcp=True) is Result.FAILED


def test_a_closed_udp_port_is_a_refusal() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as taken:
        taken.bind((HERE, 0))
        taken.connect(taken.getsockname())  # it keeps the port, and the kernel refuses all other senders
        check = DatagramCheck(HERE, taken.getsockname()[1], b"ping", None, PATIENCE_SECONDS)
        assert trio.run(attempt, check, PATIENCE_SECONDS).result is Result.REFUSED


@pytest.mark.parametrize("over_tcp", [True, False])
@pytest.mark.parametrize("how", ["record", "truncated", "no record", "error", "other id", "no response"])
def test_a_dns_check_needs_a_record_in_the_answer_to_its_own_query(over_tcp: bool, how: str) -> None:
    def answer(message: bytes) -> bytes:
        query = dns.message.from_wire(message[2 * over_tcp :])
        assert (query.question[0].to_text(), query.flags) == ("db.test. IN AAAA", dns.flags.RD)
        response = dns.message.make_response(query)
        if how not in {"truncated", "no record"}:
            response.answer.append(dns.rrset.from_text("db.test.", 5, "IN", "AAAA", "fd00::1"))
        response.set_rcode(dns.rcode.SERVFAIL if how == "error" else dns.rcode.NOERROR)
        response.flags ^= {"truncated": dns.flags.TC, "no response": dns.flags.QR}.get(how, 0)
        response.id ^= how == "other id"
        return response.to_wire(prepend_length=over_tcp)

    result = result_of(lambda port: DNSCheck(HERE, port, "db.test.", "AAAA", over_tcp), answer, over_tcp=over_tcp)
    assert result is (Result.PASSED if how in {"record", "truncated"} else Result.FAILED)
