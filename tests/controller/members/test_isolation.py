"""When a node is held to be alone, and what it says then."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.members.isolation import GRACE_SECONDS, RESTART_SECONDS, isolation
from pyminuteman.controller.members.roster import Roster
from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.controller.status.snapshot import StoreSummary
from pyminuteman.kv import open_store
from pyminuteman.membership import Key, Keyring, Member, Membership, MemberStatus, open_membership
from pyminuteman.node.tasks.isolation_watch import watch_isolation
from pyminuteman.views.problems import problems
from tests.api.double import observation, record
from tests.support.waiting import until_async

ME = record(NodeId(b"\1" * 16), "web1", "10.0.0.1")
CONTACT = Endpoint("10.0.0.2", 61420)


def member(number: int, status: MemberStatus, since: float = 0.0) -> Member:
    return Member(record(NodeId(bytes([number]) * 16), f"web{number}", f"10.0.0.{number}"), status, since)


def told(*members: Member, contacts: tuple[Endpoint, ...] = (), now: float = 100.0, **metrics: float) -> str:
    return isolation(ME, members, contacts, metrics, started_at=0.0, now=now)


def test_a_node_is_alone_when_there_should_be_others() -> None:
    assert told() == told(contacts=(ME.endpoint,)) == "", "the first node of a cluster"
    assert told(contacts=(CONTACT,), now=GRACE_SECONDS - 0.1) == "", "it has just begun"
    assert told(contacts=(CONTACT, ME.endpoint, CONTACT)).startswith(
        f"no other node answers; contacts that were tried: {CONTACT}; nothing has arrived"
    )
    for status, alone in (("alive", False), ("suspect", False), ("unheard", True), ("down", True), ("left", False)):
        assert bool(told(member(2, MemberStatus(status)))) is alone, status
    gone = member(2, MemberStatus.LEFT)
    assert told(gone, contacts=(gone.record.endpoint,)) == "", "it said goodbye"


def test_isolation_names_lost_members_after_the_grace_period() -> None:
    lost = [member(number, MemberStatus.UNHEARD, 98.0) for number in range(2, 9)]
    assert told(*lost) == ""
    text = told(*lost, now=105.0)
    assert text.startswith("no other member answers (lost: web2, web3, web4, web5, web6 and 2 more); nothing has arrived")


def test_a_member_that_has_announced_its_restart_is_waited_for() -> None:
    other = member(2, MemberStatus.UNHEARD, 100.0)
    early, late = (
        isolation(ME, [other], (), {}, started_at=0.0, now=now, restarting={other.record.id})
        for now in (99 + RESTART_SECONDS, 100 + RESTART_SECONDS)
    )
    assert early == ""
    assert "the daemon on web2 was stopped" in late
    assert isolation(ME, [other], (), {}, started_at=99.0, now=110.0, restarting={other.record.id}), "it was never heard"


@pytest.mark.parametrize(
    ("count", "clue"),
    [
        ("unknown_key", "a key that this node does not have"),
        ("cluster", "belonged to another cluster"),
        ("forged", "could not be decrypted"),
    ],
)
def test_refused_datagrams_are_a_clue_to_isolation(count: str, clue: str) -> None:
    text = told(contacts=(CONTACT,), **{f"refused_{count}_total": 3})
    assert "; 3 received datagrams " in text
    assert clue in text
    assert "nothing has arrived" not in text


def test_another_format_names_old_releases_and_rules_out_no_firewall() -> None:
    text = told(contacts=(CONTACT,), refused_format_total=3)
    assert "do all run 0.11.0 or later?" in text
    assert "check addresses, ports and firewalls" in text
    assert "firewalls" not in told(contacts=(CONTACT,), refused_format_total=3, refused_forged_total=3)


def test_isolation_is_a_membership_problem_and_not_a_store_problem() -> None:
    store = StoreSummary("gossip", ready=True, problem="no neighbour is reachable")
    for why, kinds in (("", {"store"}), ("web2 is not heard", {"isolated"})):
        assert {problem.kind for problem in problems(observation(isolation=why, store=store))} & {"store", "isolated"} == kinds
    disk = StoreSummary("gossip", ready=True, problem="the disk is full")
    assert {"store", "isolated"} <= {problem.kind for problem in problems(observation(isolation="no", store=disk))}


def alone(membership: Membership, contacts: list[Endpoint]) -> str:
    now = trio.current_time()
    members, metrics = membership.members().values(), membership.metrics()
    return isolation(membership.me, members, contacts, metrics, started_at=now - 60, now=now)


@pytest.mark.trio
async def test_nodes_with_different_keys_report_the_mismatch() -> None:
    bind = Endpoint("127.0.0.1", 0)
    async with open_membership(name="one", bind=bind, keyring=Keyring([Key.generate()], cluster="a")) as one:
        contacts = [one.me.endpoint]
        async with (
            open_membership(name="two", bind=bind, contacts=contacts, keyring=Keyring([Key.generate()], cluster="a")) as two,
            open_store(two, alone_seconds=3600) as store,
        ):
            await until_async(lambda: one.metrics()["refused_unknown_key_total"])
            assert alone(one, []) == "", "it has no contacts"
            assert f"tried: {contacts[0]}" in alone(two, contacts)
            assert "encrypted with a key" in alone(one, [two.me.endpoint])
            seen = StoreSummary("gossip", ready=False, problem=store.problem)
            assert "store" not in {problem.kind for problem in problems(observation(isolation="no", store=seen))}


@pytest.mark.trio
async def test_isolation_is_reported_once_per_occurrence(autojump_clock: MockClock) -> None:
    autojump_clock.jump(1000)  # the members have been unheard for a long time
    events, members = EventLog(), [member(2, MemberStatus.UNHEARD)]
    membership = SimpleNamespace(me=ME, contacts=(), metrics=dict)
    departures = SimpleNamespace(roster=lambda: Roster(listed={member.record.id: member for member in members}))
    store = SimpleNamespace(get_all=lambda _key: {})
    node: Any = SimpleNamespace(membership=membership, departures=departures, store=store, started_at=0.0)
    status = StatusReader(runner=node, cluster="", engine="", zone="")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch_isolation, status.isolation, events)
        await trio.sleep(2.5)
        assert [(event.kind, "web2" in event.text) for event in events.since(0)] == [("isolated", True)]
        members[0] = member(2, MemberStatus.ALIVE)
        await trio.sleep(1.2)
        members[0] = member(2, MemberStatus.UNHEARD)
        await trio.sleep(1.2)
        assert events.counts["isolated"] == 2
        nursery.cancel_scope.cancel()


def test_a_node_that_once_ran_with_a_clock_far_ahead_is_told_so() -> None:
    me = replace(ME, epoch=1_000_000)
    texts = [
        isolation(me, (), (CONTACT,), {}, started_at=0.0, now=100.0, wall=me.epoch - behind) for behind in (86_400, 86_401)
    ]
    assert ["remove identity.json" in text for text in texts] == [False, True]


def test_a_start_that_seems_to_lie_ahead_does_not_hide_the_isolation() -> None:
    text = isolation(ME, (), (CONTACT,), {"datagrams_epoch_ahead_total": 3}, started_at=200_000.0, now=100.0)
    assert "If they agree, another daemon was started with a wrong clock, so restart it" in text
