"""When resets are sent, and which of their failures are reported."""

from collections.abc import Iterable
from dataclasses import replace
from functools import partial

import pytest
import trio

from pyminuteman.controller.kernel import resets
from pyminuteman.host.connections.knocks import UNANSWERED, Knocks
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.connections import Connection
from tests.support.virtual_time import on_virtual_clock, running

CUT = Connection("TCP", "10.0.0.9", 4711, "11.0.0.1", 80, "10.0.0.5", 8080, "ESTABLISHED", 900)


@pytest.fixture(autouse=True)
def _every_knock_is_answered(monkeypatch: pytest.MonkeyPatch) -> None:
    for end in "clients", "servers":
        monkeypatch.setattr(resets, f"knock_at_{end}", lambda _: Knocks())


async def told_of(connections: list[Connection]) -> list[str]:
    told: list[str] = []
    sender = resets.Resets(told.append)
    async with running(sender.run):
        sender.reset(connections)
        await trio.sleep(60)
    return told


@pytest.mark.parametrize(
    ("errors", "reported"),
    [(["", "gone", "gone"], []), (["denied", "gone", ""], []), (["denied", "gone", "gone"], ["denied (1)"])],
)
@on_virtual_clock
async def test_only_a_connection_that_every_round_has_missed_is_reported(
    monkeypatch: pytest.MonkeyPatch, errors: list[str], reported: list[str]
) -> None:
    left = list(errors)
    monkeypatch.setattr(resets, "knock_at_clients", lambda _: Knocks({CUT: error} if (error := left.pop(0)) else {}))
    assert [text.rpartition(": ")[2] for text in await told_of([CUT])] == reported
    assert not left


@on_virtual_clock
async def test_rounds_go_on_while_they_bring_answers_and_the_rest_is_counted_by_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    cut = [replace(CUT, client_port=port) for port in range(10)]
    causes = dict(zip(cut, ["no route", "silent", "silent", *["later"] * 7], strict=True))

    def knock(_connections: Iterable[Connection]) -> Knocks:
        if "later" in causes.values():
            causes.popitem()
        return Knocks(dict(causes))

    monkeypatch.setattr(resets, "knock_at_servers", knock)
    assert await told_of(cut) == [
        "3 of 10 connections that were cut got no reset at the server, which may keep the session: silent (2); no route (1)"
    ]


@on_virtual_clock
async def test_a_first_round_does_not_wait_for_the_rounds_of_earlier_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    times: list[float] = []

    def knock(_connections: Iterable[Connection]) -> Knocks:
        times.append(trio.current_time())
        return Knocks()

    monkeypatch.setattr(resets, "knock_at_clients", knock)
    sender = resets.Resets(pytest.fail)
    async with running(sender.run):
        for _ in range(2):
            sender.note([CUT], is_complete=True)
            sender.send()
            await trio.sleep(0.25)
        assert times == pytest.approx([0.05, 0.3])


@on_virtual_clock
async def test_a_client_that_has_got_its_reset_is_left_out_of_the_second_round(monkeypatch):
    other, rounds = replace(CUT, client_port=4712), []

    def knock(connections):
        rounds.append(list(connections))
        knocks = Knocks()
        knocks.reset.add(CUT)
        return knocks

    monkeypatch.setattr(resets, "knock_at_clients", knock)
    assert await told_of([CUT, other]) == []
    assert rounds == [[CUT, other], [other], [CUT, other]]


def test_an_incomplete_search_is_reported_once() -> None:
    told: list[str] = []
    sender = resets.Resets(told.append)
    sender.note([], is_complete=False)
    sender.send()
    sender.send()
    assert len(told) == 1


@on_virtual_clock
async def test_a_later_sync_learns_of_the_services_whose_resets_are_under_way() -> None:
    """That sync may withdraw the address from which they are sent."""
    sender = resets.Resets(pytest.fail)
    released = []
    async with running(partial(sender.run, lambda: released.append(sender.needed_services()))):
        sender.note([CUT], is_complete=True)
        sender.send()
        for _ in range(2):
            assert sender.needed_services() == {ServiceKey.tcp("11.0.0.1", 80)}
            await trio.sleep(0.15)
        assert released == [frozenset()]


@on_virtual_clock
async def test_a_connection_that_was_opening_is_reset_only_in_the_last_round(monkeypatch):
    opening, knocked = replace(CUT, client_port=4712, state="SYN_RECV"), []
    for end in "clients", "servers":
        monkeypatch.setattr(resets, f"knock_at_{end}", lambda some, end=end: knocked.append((end, len(list(some)))) or Knocks())
    sender = resets.Resets(pytest.fail)
    async with running(sender.run):
        sender.note([CUT, opening], is_complete=True)
        sender.send()
        await trio.sleep(10)
    assert knocked == [("clients", 1), ("servers", 1)] * 2 + [("clients", 2), ("servers", 2)]
    assert [tally.connections for tally in sender.tallies] == [1]


def answered(connections):
    knocks = Knocks()
    knocks.reset.update(connections)
    return knocks


@pytest.mark.parametrize(
    ("state", "cause", "times"),
    [
        pytest.param("ESTABLISHED", "", [0.05], id="answered"),
        pytest.param("ESTABLISHED", UNANSWERED, [0.05, 0.65], id="a silent server"),
        pytest.param("ESTABLISHED", "it is routed", [0.05], id="no round can help"),
        pytest.param("SYN_RECV", "", [2.05], id="opening"),
    ],
)
@on_virtual_clock
async def test_an_exit_waits_for_the_rounds_that_can_help(monkeypatch, state, cause, times):
    knocked_at, told = [], []

    def knock(connections):
        knocked_at.extend(trio.current_time() for _ in connections)
        return Knocks({CUT: cause} if cause else {})

    monkeypatch.setattr(resets, "knock_at_clients", answered)
    monkeypatch.setattr(resets, "knock_at_servers", knock)
    sender = resets.Resets(told.append)
    async with running(sender.run):
        sender.note([replace(CUT, state=state)], is_complete=True)
    assert knocked_at == pytest.approx(times)
    assert trio.current_time() == pytest.approx(times[-1])
    assert [text.rpartition(": ")[2] for text in told] == [f"{cause} (1)"] * bool(cause)


@on_virtual_clock
async def test_an_exit_has_a_deadline_and_tells_what_was_left():
    told = []
    sender = resets.Resets(told.append)
    sender._in_thread = lambda _work: trio.Event().wait()
    async with running(sender.run):
        sender.reset([CUT])
        await trio.sleep(1)
    assert trio.current_time() == pytest.approx(1 + resets.EXIT_SECONDS)
    assert [text.rpartition(": ")[2] for text in told] == ["this process ended before it saw an answer (1)"] * 2
