"""HTTP checks, and TCP checks that send or expect a text, as the C thread makes them. Trio must come to the same results."""

# ruff: noqa: S311 - dice that a seed replays
import socket
import struct
import time
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from random import Random

import pytest
import trio
from trio.testing import MockClock

from pyminuteman.health._native import lib
from pyminuteman.health.checks import CheckFailed, HTTPCheck
from pyminuteman.health.dialogue import (
    REPLY_MAX_BYTES,
    REST_BYTES_PER_SECOND,
    REST_MAX_BYTES,
    REST_PAUSE_SECONDS,
    REST_SECONDS,
    read_the_rest,
)
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.kinds.exchanges import StreamCheck
from pyminuteman.health.monitor import Monitor, Target, open_monitor
from pyminuteman.health.results import Result
from pyminuteman.health.running import turns
from pyminuteman.health.running.attempts import attempt
from tests.support.hanging_checks import Slow
from tests.support.waiting import PATIENCE_SECONDS, until_async

OFTEN = CheckPolicy(interval_seconds=0.05, timeout_seconds=PATIENCE_SECONDS, rise=2, fall=2)
OK, CHUNKED = b"HTTP/1.1 200 OK\r\n", b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
HINTS = b"HTTP/1.1 103 Early Hints\r\n\r\n"
HEAD = OK + b"Content-Length: 9\r\n\r\n"
GOOD, BUSY = HEAD + b"state ace", b"HTTP/1.1 503 Busy\r\n\r\n"
STAYS, RESETS = object(), object()
KINDS = {
    "http": lambda address, port: HTTPCheck(address=address, port=port),
    "http-expect": lambda address, port: HTTPCheck(address=address, port=port, expect=b"ace"),
    "tcp-expect": lambda address, port: StreamCheck(address, port, b"ping", b"ace"),
}


class Server:
    """Takes the steps of ``answer`` for each message: it sends bytes, waits for the client to close, or resets."""

    def __init__(self, *answer) -> None:
        self.answer, self.messages, self.broken = answer, [], 0

    async def serve(self, stream) -> None:
        try:
            self.messages.append(await stream.receive_some())
            for step in self.answer:
                if step is STAYS:
                    await stream.receive_some()
                elif step is RESETS:
                    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                else:
                    await stream.send_all(step() if callable(step) else step)
                    await trio.sleep(0.002)
        except trio.BrokenResourceError:
            self.broken += 1


@asynccontextmanager
async def serving(serve, address="127.0.0.1"):
    (listener,) = await trio.open_tcp_listeners(0, host=address)
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.serve_listeners, serve, [listener])
        yield address, listener.socket.getsockname()[1]
        nursery.cancel_scope.cancel()


async def more(monitor, count: int) -> None:
    goal = monitor.metrics()["checks_total"] + count
    await until_async(lambda: monitor.metrics()["checks_total"] >= goal, lambda: str(monitor.metrics()))


async def settled(monitor, targets) -> None:
    monitor.watch(targets)
    await until_async(lambda: not monitor.metrics()["unconfirmed"], lambda: str(monitor.known()))
    await more(monitor, 2 * len(targets))


def test_trio_and_c_read_the_same_part_of_a_reply() -> None:
    assert lib.PMM_REPLY_MAX == REPLY_MAX_BYTES
    assert lib.PMM_REST_MAX == REST_MAX_BYTES
    assert lib.PMM_REST_BYTES_PER_MILLISECOND * 1000 == REST_BYTES_PER_SECOND
    assert (lib.PMM_REST_MILLISECONDS / 1000, lib.PMM_REST_PAUSE_MILLISECONDS / 1000) == (REST_SECONDS, REST_PAUSE_SECONDS)


@pytest.mark.trio
@pytest.mark.parametrize(
    ("first", "later", "passes"),  # for each of KINDS
    [
        pytest.param([GOOD], [BUSY + b"ace"], [False, False, True], id="503"),
        pytest.param([GOOD], [b"HTTP/1.0 203 Fine\r\n\r\nace"], [True, True, True], id="another good status"),
        pytest.param([GOOD], [HEAD + b"status no", STAYS], [True, False, None], id="another body"),
        pytest.param([GOOD], [OK + b"X: ace\r\n\r\nno"], [True, False, True], id="the text in a header"),
        pytest.param([GOOD], [OK + b"Content-Length: 2\r\n\r\nstate ace"], [True, False, True], id="the text after the body"),
        pytest.param([GOOD], [CHUNKED + b"ace\r\n" + b"x" * 0xACE + b"\r\n0\r\n\r\n"], [True, False, True], id="in a size"),
        pytest.param([GOOD], [CHUNKED + b"1\r\na\r\n2\r\nce\r\n0\r\n\r\n"], [True, True, False], id="split by chunks"),
        pytest.param([GOOD], [b"HTT", GOOD[3:14], GOOD[14:-1], b"e", STAYS], [True, True, True], id="in pieces"),
        pytest.param([GOOD], [OK + b"\r\n" + b"x" * 130_000 + b"ace"], [True, True, True], id="the text late"),
        pytest.param([GOOD], [OK + b"\r\n" + b"x" * 132_000 + b"ace", STAYS], [True, False, False], id="the text too late"),
        pytest.param([GOOD], [b"SSH-2.0-ace\r\n", STAYS], [False, False, True], id="not HTTP"),
        pytest.param([GOOD], [], [False, False, False], id="closes"),
        pytest.param([GOOD], [RESETS], [False, False, False], id="resets"),
        pytest.param([GOOD], [GOOD, RESETS], [True, True, True], id="answers and resets"),
        pytest.param([HINTS, GOOD], [HINTS, BUSY], [False, False, False], id="503 after an interim response"),
        pytest.param([BUSY], [GOOD], [True, True, True], id="recovers from 503"),
        pytest.param([BUSY], [b"HTTP/1.1 500 Oops\r\n\r\n"], [False, False, False], id="another bad status"),
        pytest.param([], [b"HTTP/1.1 2"], [False, False, False], id="closes later than before"),
        pytest.param([RESETS], [GOOD], [True, True, True], id="recovers from resets"),
    ],
)
async def test_a_settled_check_follows_its_server_and_agrees_with_trio(first, later, passes) -> None:
    server = Server(*first)
    async with serving(server.serve) as place, open_monitor() as monitor:
        expected = {kind: wanted for kind, wanted in zip(KINDS, passes, strict=True) if wanted is not None}
        targets = {kind: Target(KINDS[kind](*place), OFTEN) for kind in expected}
        await settled(monitor, targets)
        server.answer, changed_at = later, trio.current_time()
        in_trio = {kind: await attempt(target.check, PATIENCE_SECONDS) for kind, target in targets.items()}
        assert {kind: last.result is Result.PASSED for kind, last in in_trio.items()} == expected

        def agrees(kind) -> bool:
            health, last = monitor.health(kind), in_trio[kind]
            is_fresh = health.checked_at - health.took_seconds > changed_at
            return is_fresh and (health.healthy, health.reason, health.obstacle) == (expected[kind], last.reason, last.obstacle)

        await until_async(lambda: all(map(agrees, targets)), lambda: f"{monitor.known()} != {in_trio}")


@pytest.mark.trio
@pytest.mark.parametrize(
    ("kind", "answer", "reason"),
    [
        ("http", [], "no answer"),
        ("http", [b"HTTP/1.1 2"], "no answer"),
        ("http-expect", [HEAD], "answered 200, but without 'ace'"),
        ("tcp-expect", [b"-NOAUTH"], "the reply begins with '-NOAUTH', and does not contain 'ace'"),
    ],
)
async def test_a_reply_that_stops_halfway_times_out_and_its_server_can_return(kind, answer, reason) -> None:
    server = Server(*answer, STAYS)
    async with serving(server.serve) as place, open_monitor() as monitor:
        await settled(monitor, {"web": Target(KINDS[kind](*place), replace(OFTEN, timeout_seconds=0.1))})
        await until_async(lambda: monitor.health("web").reason.endswith(f"{reason} within 0.1 s"), lambda: str(monitor.known()))
        assert (monitor.health("web").healthy, monitor.health("web").failure) == (False, Result.SILENT)
        server.answer = [GOOD]
        await until_async(lambda: monitor.health("web").healthy)


@pytest.mark.trio
@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("status", [OK, BUSY[:-2]], ids=["200", "503"])
async def test_replies_that_change_nothing_are_no_news_even_if_their_bytes_vary(monkeypatch, address, kind, status) -> None:
    heard, record = [], Monitor._record
    monkeypatch.setattr(Monitor, "_record", lambda *given, **more: (heard.append(given), record(*given, **more)))
    monkeypatch.setattr("pyminuteman.health.monitor.delay_max", lambda _: PATIENCE_SECONDS)  # a late start is news
    server = Server(lambda: status + b"Date: %d\r\n\r\n" % time.time_ns(), lambda: b"%d ace" % time.time_ns())
    async with serving(server.serve, address) as place, open_monitor() as monitor:
        check = KINDS[kind](*place)
        await settled(monitor, dict.fromkeys(range(5), Target(check, OFTEN)))
        before, news = monitor.health(0), len(heard)
        await more(monitor, 25)
        await until_async(lambda: monitor.health(0).checked_at > before.checked_at)
        assert monitor.health(0).healthy is (status == OK or kind == "tcp-expect")
        assert len(heard) == news
    assert set(server.messages) - {b""} == {check.message()}


@pytest.mark.trio
@pytest.mark.parametrize("kind", KINDS)
async def test_a_reply_that_came_in_time_counts_however_late_the_loop_reads_it(kind) -> None:
    def answer_and_stall() -> socket.socket:
        client, _ = listener.accept()
        client.sendall(GOOD)
        time.sleep(1.2)
        return client

    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE_SECONDS)
        async with open_monitor() as monitor:
            policy = CheckPolicy(interval_seconds=60, undecided_interval_seconds=0.05, timeout_seconds=1, rise=1)
            monitor.watch({"web": Target(KINDS[kind](*listener.getsockname()), policy)})
            with answer_and_stall():
                await until_async(lambda: monitor.health("web").checked_at)
            assert (monitor.health("web").reason, monitor.health("web").took_seconds < 1) == ("", True)


@pytest.mark.trio
async def test_a_message_that_needs_many_writes_arrives_whole() -> None:
    message, received = Random(1).randbytes(8_000_000), []

    async def read(stream) -> None:
        received.append(b"".join([piece async for piece in stream]))

    async with serving(read) as place, open_monitor() as monitor:
        monitor.watch({"web": Target(StreamCheck(*place, message, None), OFTEN)})
        await until_async(lambda: received and monitor.health("web").confirmed)
        assert (monitor.health("web").healthy, received[0] == message) == (True, True)


@pytest.mark.trio
@pytest.mark.parametrize("status", [OK, BUSY[:-2]], ids=["200", "503"])
async def test_a_server_that_writes_a_large_page_is_never_reset(status) -> None:
    server = Server(status + b"\r\nace" + b"x" * 400_000, STAYS)  # closing with bytes unread would reset it
    async with serving(server.serve) as place, open_monitor() as monitor:
        checks = [KINDS[kind](*place) for kind in ("http", "http-expect")]
        await settled(monitor, {check: Target(check, OFTEN) for check in checks})
        for check in checks:
            assert ((await attempt(check, PATIENCE_SECONDS)).result is Result.PASSED) is (status == OK)
        assert server.broken == 0


@pytest.mark.trio
@pytest.mark.parametrize("piece", [b"x", b"x" * 500_000], ids=["slow", "fast"])
async def test_an_endless_page_passes_and_is_closed(piece) -> None:
    async def serve(stream) -> None:
        await stream.receive_some()
        with suppress(trio.BrokenResourceError):
            await stream.send_all(OK + b"\r\n")
            while True:
                await stream.send_all(piece)
                await trio.sleep(0.01)
        ended.append(stream)

    ended = []
    async with serving(serve) as place, open_monitor() as monitor:
        check = KINDS["http"](*place)
        monitor.watch({"web": Target(check, replace(OFTEN, interval_seconds=60, rise=1))})
        assert (await attempt(check, REST_SECONDS * 0.8)).result is Result.PASSED
        await until_async(lambda: len(ended) == 2 and not monitor.metrics()["running"])
        assert monitor.health("web").has_passed


@pytest.mark.parametrize(("size", "seconds"), [(1, 0.1), (20_000, 0.5), (500_000, 0.05)], ids=["trickles", "flows", "huge"])
def test_the_rest_of_a_page_is_read_only_while_it_comes_quickly(size, seconds) -> None:
    class Page:
        async def receive_some(self) -> bytes:
            await trio.sleep(0.01)
            return bytes(size)

    async def spent() -> float:
        began = trio.current_time()
        await read_the_rest(Page(), None)
        return trio.current_time() - began

    assert trio.run(spent, clock=MockClock(autojump_threshold=0)) == pytest.approx(seconds, abs=0.005)


@pytest.mark.trio
@pytest.mark.parametrize("kind", ["http-expect", "tcp-expect"])
async def test_a_check_with_a_text_acknowledges_the_first_line_at_once(kind) -> None:
    """Otherwise a server with Nagle's algorithm keeps the next lines, and loses them if it closes with the message unread."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(PATIENCE_SECONDS)
        async with open_monitor() as monitor:
            policy = replace(OFTEN, interval_seconds=60, rise=1)
            monitor.watch({"web": Target(KINDS[kind](*listener.getsockname()), policy)})
            with listener.accept()[0] as client:
                client.recv(1, socket.MSG_PEEK)
                for line in GOOD.splitlines(keepends=True):
                    client.sendall(line)
            await until_async(lambda: monitor.health("web").checked_at)
            assert monitor.health("web").reason == ""


@pytest.mark.parametrize(
    ("reply", "words"),
    [
        (b"\0\0\6\4\0\0\0\0\0", "speaks only HTTP/2"),
        (OK + b"Content-Encoding: gzip\r\n\r\n\x1f\x8b", "the body is compressed (gzip)"),
        ((OK + b"\r\n").ljust(REPLY_MAX_BYTES), "too long; the first 128 KiB do not contain 'ace'"),
        (HEAD.ljust(REPLY_MAX_BYTES), "the body does not contain 'ace'"),
    ],
    ids=range(4),
)
def test_a_reason_names_the_cause_that_the_reply_shows(reply, words) -> None:
    assert words in verdict(KINDS["http-expect"]("127.0.0.1", 80), reply, has_ended=True)[1]


@pytest.mark.trio
@pytest.mark.parametrize("closes_first", [True, False])
@pytest.mark.parametrize("are_many", [True, False])
async def test_only_many_checks_reset_and_only_what_the_server_has_closed(monkeypatch, are_many, closes_first) -> None:
    async def serve(stream) -> None:
        await stream.receive_some()
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, closes_first)  # the answer and the FIN are one packet
        await stream.send_all(GOOD)
        if closes_first:
            await stream.send_eof()
        try:
            endings.append(await stream.receive_some())
        except trio.BrokenResourceError:
            endings.append(RESETS)

    endings = []
    if are_many:
        monkeypatch.setattr(turns, "_MANY_AN_HOUR", 1)
    async with serving(serve) as place, open_monitor() as monitor:
        monitor.watch({kind: Target(make(*place), OFTEN) for kind, make in KINDS.items()})
        await until_async(lambda: len(endings) >= 15)
        assert set(endings) == {RESETS if are_many and closes_first else b""}


@pytest.mark.trio
@pytest.mark.parametrize("in_tasks", [0, 40])
@pytest.mark.parametrize("kind", KINDS)
async def test_no_more_checks_start_than_there_are_places_and_other_kinds_keep_theirs(monkeypatch, kind, in_tasks) -> None:
    monkeypatch.setattr(turns, "PLACE_SECONDS", PATIENCE_SECONDS)
    server = Server(STAYS)
    async with serving(server.serve) as place, open_monitor(concurrency=8) as monitor:
        others = {f"task {number}": Target(Slow(f"host{number}", 80), OFTEN) for number in range(in_tasks)}
        monitor.watch(dict.fromkeys(range(40), Target(KINDS[kind](*place), OFTEN)) | others)
        await until_async(lambda: monitor.metrics()["waiting"] == (64 if in_tasks else 32), lambda: str(monitor.metrics()))
        await until_async(lambda: len(server.messages) == 8)
        assert monitor.metrics()["running"] == (16 if in_tasks else 8)


@pytest.mark.trio
async def test_many_new_checks_begin_in_waves_and_a_later_one_does_not_wait_for_them(monkeypatch) -> None:
    monkeypatch.setattr(turns, "_WAVE_CHECKS", 3)
    monkeypatch.setattr(turns, "_WAVE_SECONDS", 3600)
    async with serving(Server(GOOD).serve) as place, open_monitor() as monitor:
        many = dict.fromkeys(range(10), Target(KINDS["http"](*place), OFTEN))
        monitor.watch(many)
        monitor.watch(many | {"later": many[0]})
        await more(monitor, 20)
        assert {key for key, health in monitor.known().items() if health.confirmed} == {0, 1, 2, "later"}


@pytest.mark.trio
@pytest.mark.parametrize("kind", ["http", "http-expect"])
async def test_a_check_that_has_its_usual_reply_gives_up_its_place_although_the_server_stays(monkeypatch, kind) -> None:
    monkeypatch.setattr(turns, "PLACE_SECONDS", PATIENCE_SECONDS)
    monkeypatch.setattr("pyminuteman.health.monitor.delay_max", lambda _: PATIENCE_SECONDS)
    async with serving(Server(GOOD, STAYS).serve) as place, open_monitor(concurrency=1) as monitor:
        await settled(monitor, dict.fromkeys(range(30), Target(KINDS[kind](*place), replace(OFTEN, interval_seconds=0.3))))
        await until_async(lambda: monitor.metrics()["running"] > 1)


@pytest.mark.trio
async def test_a_long_page_is_not_read_beyond_its_text(monkeypatch) -> None:
    sizes, judge = [], HTTPCheck.passes
    monkeypatch.setattr(
        HTTPCheck, "passes", lambda check, reply, **more: sizes.append(len(reply)) or judge(check, reply, **more)
    )
    monkeypatch.setattr("pyminuteman.health.monitor.delay_max", lambda _: PATIENCE_SECONDS)
    server = Server(OK + b"\r\nace", *[b"x" * 5000] * 40)
    async with serving(server.serve) as place, open_monitor() as monitor:
        await settled(monitor, {"web": Target(KINDS["http-expect"](*place), replace(OFTEN, interval_seconds=0.5))})
        sizes.clear()
        await more(monitor, 3)
    assert min(sizes) < 30_000, "on a busy machine, some are judged late"


@pytest.mark.trio
async def test_a_check_that_hangs_gives_up_its_place() -> None:
    frozen, good = Server(STAYS), Server(GOOD)
    async with serving(frozen.serve) as there, serving(good.serve) as here, open_monitor(concurrency=1) as monitor:
        crowd = dict.fromkeys(range(5), Target(KINDS["http"](*there), OFTEN))
        monitor.watch(crowd | {"good": Target(KINDS["http"](*here), OFTEN)})
        await until_async(lambda: monitor.health("good").confirmed and len(frozen.messages) == 5)
        assert monitor.metrics()["failed_total"] == 0


@pytest.mark.trio
async def test_replies_that_wait_for_a_stalled_loop_are_limited() -> None:
    reply = OK + b"\r\n" + b"x" * 100_000 + b"ace"
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener:
        async with open_monitor(concurrency=1) as monitor:
            policy = replace(OFTEN, interval_seconds=60, undecided_interval_seconds=0.05, rise=1)
            monitor.watch(dict.fromkeys(range(400), Target(KINDS["http-expect"](*listener.getsockname()), policy)))

            def answer_until_nobody_comes() -> int:
                listener.settimeout(1)
                answered = 0
                with suppress(TimeoutError):
                    while True:
                        with listener.accept()[0] as client:
                            client.recv(1024)
                            client.sendall(reply)
                        answered += 1
                return answered

            assert answer_until_nobody_comes() < 300
            while monitor.metrics()["unconfirmed"]:
                await trio.to_thread.run_sync(answer_until_nobody_comes)
            assert monitor.metrics()["passed_total"] == 400


def verdict(check, reply: bytes, *, has_ended: bool):
    try:
        return check.passes(reply, has_ended=has_ended) or None
    except CheckFailed as error:
        return type(error), str(error)


@pytest.mark.parametrize("kind", KINDS)
def test_a_verdict_depends_neither_on_later_bytes_nor_on_more_than_the_known_texts(kind) -> None:
    """C and trio get a reply in different pieces, and C does not ask about one that has the known texts."""
    pieces = [OK, BUSY, HINTS, HEAD, CHUNKED, b"ace", b"a", b"ce", b"\r\n", b"\n", b"1\r\n", b"0\r\n", b"HTTP/1.1 200", b"?"]
    dice, check, known = Random(kind), KINDS[kind]("127.0.0.1", 80), {}
    replies = [b"".join(dice.choices(pieces, k=dice.randrange(7))) for _ in range(600)]
    judge = partial(verdict, check)
    for reply in replies:
        final = judge(reply, has_ended=True)
        assert final is not None
        assert {judge(reply[:size], has_ended=False) for size in range(len(reply) + 1)} <= {None, final}, reply
        if (texts := check.known_texts(reply)).are_proof:
            known[texts] = final
    assert known
    for (start, part, _), final in known.items():
        assert {judge(reply, has_ended=False) for reply in replies if reply.startswith(start) and part in reply} == {final}
