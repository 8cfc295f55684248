"""Slow checks do not hold up quick ones, and an interim response is not the answer."""

from types import SimpleNamespace

import pytest
import trio

from pyminuteman.health.checks import HTTPCheck
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Target, open_monitor
from pyminuteman.health.running.attempts import attempt
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import PATIENCE_SECONDS

HINTS, ANSWER = b"HTTP/1.1 103 Early Hints\r\nLink: <a>\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nup"


@pytest.mark.parametrize(("theirs", "seconds"), [(60, 8), (2, 20)])
@on_virtual_clock
async def test_all_the_checks_that_one_container_may_have_do_not_hide_a_backend_that_hangs(theirs, seconds) -> None:
    hangs = SimpleNamespace(run=trio.sleep_forever)
    crowd = dict.fromkeys(range(100), Target(hangs, CheckPolicy(timeout_seconds=theirs)))
    async with open_monitor() as monitor:
        monitor.watch(crowd)
        await trio.sleep(70)
        monitor.watch(crowd | {"web": Target(hangs)})
        await trio.sleep(seconds)
        assert not monitor.health("web").healthy


@pytest.mark.trio
@pytest.mark.parametrize(
    ("reply", "reason"),
    [
        (HINTS * 2 + ANSWER, ""),
        (HINTS.replace(b"<a>", b"a" * 9000) + ANSWER, ""),
        (HINTS + ANSWER.replace(b"200", b"503"), "answered 503"),
        (HINTS[:-2], "the interim response 103 does not end"),
        (HINTS * 20, "there is no answer after 16 interim responses"),
    ],
    ids=range(5),
)
async def test_interim_responses_are_skipped(reply, reason) -> None:
    async def answer():
        async with await listener.accept() as stream:
            await stream.receive_some()
            await stream.send_all(reply)

    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener, trio.open_nursery() as nursery:
        nursery.start_soon(answer)
        check = HTTPCheck(address="127.0.0.1", port=listener.socket.getsockname()[1], expect=b"up")
        assert (await attempt(check, PATIENCE_SECONDS)).reason.rpartition(": ")[2] == reason
