"""Which address a host name of a backend or an agent gets, and for how long."""

import socket
from typing import Any

import pytest
import trio

from pyminuteman.sources.host_names import address_cache
from pyminuteman.sources.host_names.address_cache import Answer, HostAddresses
from pyminuteman.sources.host_names.name_changes import NameChanges
from tests.sources.support import Resolver
from tests.support.virtual_time import on_virtual_clock, running


@pytest.fixture
def records(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The addresses that the resolver gives for every name."""
    addresses: list[str] = []

    def resolve(_host: object, port: object, family: int = 0, type: int = 0, proto: int = 0, flags: int = 0) -> list[Any]:  # noqa: A002
        del family
        if not addresses or flags & socket.AI_NUMERICHOST:
            raise socket.gaierror(socket.EAI_NONAME, "unknown")
        return [
            (socket.AF_INET6 if ":" in address else socket.AF_INET, type, proto, "", (address, port or 0))
            for address in addresses
        ]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    return addresses


@on_virtual_clock
async def test_an_agent_gets_its_lowest_address_and_keeps_it_while_lookups_fail(records: list[str]) -> None:
    hosts = HostAddresses()
    for wait, answer, address in (
        (0, [], None),
        (4, ["10.0.0.7"], None),
        (2, ["fd00::1", "10.0.0.10", "10.0.0.9"], "10.0.0.9"),
        (24, ["10.0.0.7"], "10.0.0.9"),
        (2, [], "10.0.0.9"),
        (6, ["10.0.0.7"], "10.0.0.7"),
        (26, ["10.0.0.1", "10.0.0.7"], "10.0.0.7"),
    ):
        await trio.sleep(wait)
        records[:] = answer
        assert (await hosts.look_up(["agent.invalid"])).get("agent.invalid") == address


@on_virtual_clock
async def test_only_another_answer_or_a_failure_is_news(records: list[str]) -> None:
    hosts, news, both = HostAddresses(), [], ("10.0.0.1", "10.0.0.5")
    hosts.want(["db.invalid"])
    async with running(lambda: hosts.keep_fresh(lambda: news.append(hosts.answer("db.invalid")))):
        for answer in (both, both[::-1], (), (), ("::", "fe80::1"), both[:1]):
            records[:] = answer
            await trio.sleep(30)
    assert news == [Answer(both), Answer(both, "unknown"), Answer(both, "no server can be at ::"), Answer(both[:1])]


@on_virtual_clock
async def test_a_slow_lookup_is_reported_and_its_answer_still_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def resolve(name, *_):
        await trio.sleep(15 if name == "slow" else 0)
        return ["10.0.0.1"]

    monkeypatch.setattr(address_cache, "resolve", resolve)
    hosts, found = HostAddresses(), Answer(("10.0.0.1",))
    hosts.want(["slow", "quick"])
    async with running(lambda: hosts.keep_fresh(list)):
        for seconds, slow in ((1, Answer(is_pending=True)), (7, Answer((), "the name server does not answer")), (8, found)):
            await trio.sleep(seconds)
            assert (hosts.answer("slow"), hosts.answer("quick")) == (slow, found)


@pytest.mark.parametrize(("errno", "kept"), [(socket.EAI_AGAIN, ("10.0.0.1", "fd00::1")), (socket.EAI_NONAME, ("fd00::1",))])
@on_virtual_clock
async def test_a_family_whose_query_fails_keeps_its_addresses(monkeypatch: pytest.MonkeyPatch, errno, kept) -> None:
    answers = [["10.0.0.1", "fd00::1"], ["fd00::1"]]

    async def resolve(_name, family, _threads):
        if family == socket.AF_INET:
            raise socket.gaierror(errno, "no")
        return answers.pop(0)

    monkeypatch.setattr(address_cache, "resolve", resolve)
    hosts = HostAddresses()
    while answers:
        await hosts.look_up(["db"])
        await trio.sleep(30)
    assert hosts.answer("db").addresses == kept


@on_virtual_clock
async def test_a_name_is_followed_within_seconds(monkeypatch: pytest.MonkeyPatch) -> None:
    hosts, resolver = HostAddresses(), Resolver(monkeypatch, {})
    hosts.want(["db", "silent"])
    async with running(lambda: hosts.keep_fresh(list)):
        for number in range(1, 20):
            resolver.names["db"] = [f"10.0.0.{number}"]
            await trio.sleep(5.7)
            assert hosts.answer("db").addresses == (f"10.0.0.{number}",)


@on_virtual_clock
async def test_many_names_take_turns_and_a_new_one_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    names = {f"n{number}": ["10.0.0.1"] * (number % 2) for number in range(1000)}
    hosts, resolver = HostAddresses(), Resolver(monkeypatch, names)
    hosts.want(names)
    async with running(lambda: hosts.keep_fresh(list)):
        await trio.sleep(10)
        resolver.asked.clear()
        await trio.sleep(22)
        assert set(resolver.asked) == set(names)
        assert len(resolver.asked) <= 22 * 50 + 1
        hosts.want([*names, "new"])
        await trio.sleep(0.2)
        assert "new" in resolver.asked


@pytest.mark.parametrize("addresses", [["10.0.0.1"], []], ids=["known", "unknown"])
@pytest.mark.parametrize(("count", "lookups_min"), [(25, 11), (50, 5), (100, 2)])
@on_virtual_clock
async def test_up_to_a_hundred_names_cause_about_600_queries_a_minute(monkeypatch, count, lookups_min, addresses) -> None:
    names = {f"n{number}": addresses for number in range(count)}
    hosts, resolver = HostAddresses(), Resolver(monkeypatch, names)
    hosts.want(names)
    async with running(lambda: hosts.keep_fresh(list)):
        await trio.sleep(9)
        resolver.asked.clear()
        await trio.sleep(60)
    assert 2 * len(resolver.asked) <= 600  # a lookup asks for A and for AAAA
    assert min(map(resolver.asked.count, names)) >= lookups_min


def test_rotating_answers_neither_flood_the_log_nor_hide_another_name() -> None:
    changes = NameChanges()
    lines = [line for at in range(100) for line in changes.lines({"pool": (f"10.0.0.{at}",), "db": ("10.1.0.1",)}, at * 5)]
    assert ["changes often" in line for line in lines] == [False] * 4 + [True]
    moved = {"pool": ("10.0.0.99",), "db": ("10.1.0.2",)}
    assert changes.lines(moved, 600) == ["the host name db has changed from 10.1.0.1 to 10.1.0.2"]
    assert changes.lines(moved, 3600) == ["the host name pool has changed from 10.0.0.5 to 10.0.0.99"]


def test_many_changing_names_do_not_flood_the_log() -> None:
    changes = NameChanges()
    lines = [line for at in range(3) for line in changes.lines({f"n{n}": (f"10.0.0.{at}",) for n in range(1000)}, at)]
    assert (len(lines), "no more are logged" in lines[-1]) == (200, True)
