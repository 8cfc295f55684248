"""Which failures count when a host makes another host's check."""

from functools import partial

import pytest
import trio

from pyminuteman.controller.backends.checks.fallbacks import FallbackChecks
from pyminuteman.health.checks import CommandCheck, HTTPCheck
from pyminuteman.health.kinds.exchanges import DNSCheck, StreamCheck
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.results import Result, is_answer
from pyminuteman.health.running.attempts import attempt
from pyminuteman.vips.model import BackendKey
from tests.support.virtual_time import running

KEY = BackendKey("127.0.0.1", 80)


def counts(check, **health):
    fallbacks = FallbackChecks()
    fallbacks.plan({KEY: Target(check)})
    return KEY in fallbacks.counting({KEY: Health(healthy=False, confirmed=True, since=0, **health)})


@pytest.mark.parametrize("has_passed", [False, True])
def test_a_failed_command_counts_only_if_it_has_passed_before(has_passed):
    assert counts(CommandCheck(("/bin/false",)), failure=Result.FAILED, has_passed=has_passed) == has_passed


def http(port):
    return HTTPCheck(address="127.0.0.1", port=port, expect=b"ok")


def tcp(port):
    return StreamCheck("127.0.0.1", port, b"role?", b"primary")


def dns(port):
    return DNSCheck("127.0.0.1", port, "example.org", "A", over_tcp=True)


def dns_answer(code):
    return lambda query: b"\0\x0c" + query[2:4] + bytes([0x80, code]) + bytes(8)


@pytest.mark.trio
@pytest.mark.parametrize(
    ("make_check", "reply", "does_count"),
    [
        (http, b"HTTP/1.0 503 x\r\n\r\n", True),
        *((http, b"HTTP/1.0 %d x\r\n\r\nlog in" % status, False) for status in (200, 302, 401, 403, 404)),
        (http, b"go away\n", False),
        (tcp, b"replica", True),
        (dns, dns_answer(2), True),
        (dns, dns_answer(5), False),
        *((make_check, reply, False) for make_check in (http, tcp, dns) for reply in (b"", None)),
    ],
)
async def test_a_server_that_turns_this_host_away_says_nothing_about_its_health(make_check, reply, does_count):
    async def serve(stream):
        request = await stream.receive_some(1 if reply is None else None)  # unread bytes cause a reset
        await stream.send_all(reply(request) if callable(reply) else reply or b"")

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    check = make_check(listeners[0].socket.getsockname()[1])
    async with running(partial(trio.serve_listeners, serve, listeners)):
        last = await attempt(check, 30)
    assert counts(check, failure=last.result, obstacle=last.obstacle) == does_count
    assert counts(check, failure=last.result, obstacle=last.obstacle, has_passed=True)
    assert is_answer(last.result, last.obstacle), "it still shows that the host is reachable"
