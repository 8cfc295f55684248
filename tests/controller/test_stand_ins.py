"""Which failures count when a host makes another host's check."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from pyminuteman.controller.backends.stand_ins import StandIns
from pyminuteman.health.attempts import attempt
from pyminuteman.health.checks import CommandCheck, HTTPCheck
from pyminuteman.health.monitor import Health, Target
from pyminuteman.health.results import Result, is_answer
from pyminuteman.vips.model import BackendKey
from tests.support.virtual_time import running

KEY = BackendKey("127.0.0.1", 80)


def counts(check, **health):
    stand_ins = StandIns()
    stand_ins.plan({KEY: Target(check)})
    return KEY in stand_ins.counting({KEY: Health(healthy=False, confirmed=True, since=0, **health)})


@pytest.mark.parametrize("has_passed", [False, True])
def test_a_failed_command_counts_only_if_it_has_passed_before(has_passed):
    assert counts(CommandCheck(("/bin/false",)), failure=Result.FAILED, has_passed=has_passed) == has_passed


@pytest.mark.trio
@pytest.mark.parametrize("reply", [b"HTTP/1.0 503 x\r\n\r\n", b"HTTP/1.0 403 x\r\n\r\n", b"", None])
async def test_a_server_that_turns_this_host_away_says_nothing_about_its_health(reply):
    async def serve(stream):
        await stream.receive_some(1 if reply is None else None)  # unread bytes cause a reset
        await stream.send_all(reply or b"")

    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    check = HTTPCheck(address="127.0.0.1", port=listeners[0].socket.getsockname()[1])
    async with running(partial(trio.serve_listeners, serve, listeners)):
        last = await attempt(check, 30)
    assert counts(check, failure=last.result, obstacle=last.obstacle) == ("answered 503" in last.reason)
    assert is_answer(last.result, last.obstacle), "it still shows that the host is reachable"
