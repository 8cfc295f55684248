"""A VIP's check goes on while no node lists its backends: their hosts are away, or their removal is held back."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from pyminuteman.controller.backends.checks.stand_ins import StandIns
from pyminuteman.controller.backends.decision import CheckDecision, Decision
from pyminuteman.controller.backends.evidence.shared_results import LONG_FAILURE, STAND_IN, key_of_result
from pyminuteman.health.checks import HTTPCheck, TCPCheck
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.results import blames_the_check
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import Backend, BackendKey
from tests.controller.backends.checks.databases import OTHER, database, used
from tests.controller.fleet import complaints, open_fleet
from tests.controller.kernel_rig import WEB, vip
from tests.controller.virtual_cluster import HOST, open_cluster
from tests.support.controller.removals import Registry, confirm, read, say
from tests.support.controller.watcher import Watcher
from tests.support.virtual_time import on_virtual_clock

PLAIN = HealthCheck("http", path="/health")
SECRET = HealthCheck("http", path="/health?key=secret")


class Pages:
    """The health pages of all servers. ``asked`` has each node and server between which a check has gone."""

    def __init__(self):
        self.cluster = None
        self.statuses, self.turned_away, self.walled, self.asked = {}, set(), set(), set()

    async def run(self, check):
        node, server = HOST.get(), int(check.address.rpartition(".")[2])
        self.asked.add((node, server))
        await self.cluster.answer(TCPCheck(address=check.address, port=check.port))
        if server in self.walled and node != server:
            await trio.sleep_forever()
        status = 403 if (node, server) in self.turned_away else self.statuses.get(server, 200)
        check.passes(b"HTTP/1.1 %d \r\n\r\n" % status, has_ended=True)

    async def askers(self, server):
        self.asked.clear()
        await trio.sleep(5)
        return {node for node, asked in self.asked if asked == server}


@pytest.fixture
def pages(monkeypatch):
    made = Pages()
    monkeypatch.setattr(HTTPCheck, "run", lambda check: made.run(check))  # noqa: PLW0108 - it must become a method
    return made


@pytest.fixture
def hosts(pages, tmp_path):
    """Opens hosts, of which the first defines a VIP."""

    @asynccontextmanager
    async def opened(listed, count=2):
        async with open_fleet(tmp_path) as (fleet, one, two):
            pages.cluster = fleet.cluster
            one.source.push([listed])
            two.source.push([])
            more = [await fleet.start(number, OTHER) for number in range(3, count + 1)]
            await trio.sleep(5)
            yield fleet, one, two, *more

    return opened


@pytest.mark.parametrize("check", [HealthCheck("syn"), HealthCheck("tcp"), HealthCheck("http"), PLAIN])
def test_nodes_repeat_a_check_without_further_keys(check):
    assert Claim(database(check=check)).repeatable_check == check


@pytest.mark.parametrize(
    "check",
    [
        None,
        SECRET,
        replace(PLAIN, port=22),
        replace(PLAIN, rise=20),
        replace(PLAIN, headers={"Authorization": "secret"}),
        HealthCheck("https"),
        HealthCheck("tcp", send=b"secret"),
        HealthCheck("udp"),
        HealthCheck("exec", command=("/bin/true",)),
    ],
)
def test_they_repeat_no_other(check):
    assert Claim(database(check=check)).repeatable_check is None


@pytest.mark.parametrize("text", ["", "7", '{"kind": "http", "path": "/ HTTP/1.1\\r\\nHost: x"}'])
def test_they_repeat_none_whose_text_is_missing_or_invalid(text):
    assert Claim(database(check=None), check_kind="http", check_text=text).repeatable_check is None


@pytest.mark.parametrize(
    ("status", "expected"), [(204, False), (301, True), (304, True), (400, True), (404, True), (429, False), (503, False)]
)
@pytest.mark.parametrize("name", ["", "web.example.org"])
def test_which_answers_blame_the_check(status, expected, name):
    check = HTTPCheck(address="fd00::1", port=80, statuses=frozenset({200}), backend_name=name)
    with pytest.raises(Exception, match="answered") as failure:
        check.passes(b"HTTP/1.1 %d \r\n\r\n" % status, has_ended=True)
    assert blames_the_check(str(failure.value)) is expected


@on_virtual_clock
async def test_the_backends_host_or_three_nodes_stand_in_until_the_claimant_is_back(hosts, pages):
    async with hosts(database(2, 11, check=PLAIN), count=5) as (fleet, one, *others):
        assert await pages.askers(11) == {1}
        assert not backends_view(await one.status.observe(), node="n1").checked_only_there
        await fleet.end(one, "stop")
        await trio.sleep(10)
        assert (await pages.askers(2), len(await pages.askers(11))) == ({2}, 3)
        pages.statuses[11] = 503
        await trio.sleep(5)
        assert used(*others) == {2}
        assert not any("health checks of" in text for text in await complaints(others[0]))
        await fleet.start(1, database(2, 11, check=PLAIN), is_new=False)
        await trio.sleep(20)
        assert (await pages.askers(2), await pages.askers(11)) == ({1}, {1})
        assert not [key for node in others for key in node.runner.store.own() if STAND_IN in key]


@on_virtual_clock
async def test_a_server_that_only_its_own_host_can_reach_stays_out_until_another_reaches_it(hosts, pages):
    pages.walled.add(2)
    async with hosts(database(2, 3, check=PLAIN), count=3) as (fleet, one, two, three):
        await trio.sleep(10)
        await fleet.end(one, "stop")
        await trio.sleep(90)
        assert used(two, three) == {3}
        pages.walled.clear()
        await trio.sleep(8)
        assert used(two, three) == {2, 3}


@on_virtual_clock
@pytest.mark.parametrize(("is_walled", "expected"), [(False, {2, 11}), (True, {11})])
async def test_the_only_node_finds_its_server_started_but_cannot_judge_a_firewall(hosts, pages, is_walled, expected):
    async with hosts(database(2, 11, check=PLAIN)) as (fleet, one, two):
        (pages.walled if is_walled else fleet.cluster.refusing).add(2)
        await trio.sleep(15)
        await fleet.end(one, "stop")
        fleet.cluster.refusing.clear()
        await trio.sleep(15)
        assert used(two) == expected


@on_virtual_clock
async def test_the_status_names_a_stand_in_that_is_turned_away(hosts, pages):
    async with hosts(database(11, 12, check=PLAIN)) as (fleet, one, two):
        pages.turned_away.add((2, 12))
        await fleet.end(one, "crash")
        await trio.sleep(20)
        assert used(two) == {11, 12}
        assert any("allow list" in text for text in await complaints(two))


@on_virtual_clock
async def test_a_dead_host_is_checked_only_by_a_stand_in_that_has_a_result(hosts, pages):
    async with hosts(database(1, 3, 11, check=PLAIN), count=4) as (fleet, one, _, three, four):
        await fleet.end(one, "crash")
        await trio.sleep(20)
        await fleet.end(three, "stop")
        await trio.sleep(10)
        fleet.cluster.silent.add(3)
        await trio.sleep(20)
        assert (await pages.askers(1), await pages.askers(3), used(four)) == (set(), {2, 4}, {11})


@on_virtual_clock
@pytest.mark.parametrize(("check", "how"), [(PLAIN, None), (SECRET, "crash")])
async def test_a_stand_in_counts_only_for_a_vacant_check_that_nodes_repeat(hosts, pages, check, how):
    async with hosts(database(11, 12, check=check), count=3) as (fleet, one, two, three):
        if how:
            await fleet.end(one, how)
        await trio.sleep(10)
        assert await pages.askers(11) <= {1}
        await two.runner.store.put_own(key_of_result((database().key, BackendKey("10.0.0.11", 80)), STAND_IN), b"no")
        await trio.sleep(0.5)
        assert used(three) == {11, 12}


@on_virtual_clock
async def test_a_mark_that_nobody_checks_counts_only_while_an_unmarked_backend_lives(hosts, pages):
    pages.statuses[12] = 503
    async with hosts(database(3, 12, check=SECRET), count=3) as (fleet, one, two, three):
        await trio.sleep(70)
        await fleet.end(one, "stop")
        await three.commands.drain((None, BackendKey("10.0.0.3", 80)), by="root", reason="")
        await trio.sleep(30)
        assert used(two) == set()
        await fleet.end(three, "crash")
        await trio.sleep(25)
        assert used(two) == {12}
        await fleet.start(1, database(3, 12, check=SECRET), is_new=False)
        assert used(two) == set()


@on_virtual_clock
@pytest.mark.parametrize("left", [[], [11]], ids=["an empty answer", "scaled down"])
async def test_a_held_backend_keeps_its_check(pages, left):
    async with open_cluster() as pages.cluster:
        reader, other = await pages.cluster.start(read(Registry())), await pages.cluster.start()
        await say(reader, vip(WEB, 11, 12, 13, 14, check=SECRET))
        await trio.sleep(5)
        await say(reader, *[vip(WEB, host, check=SECRET) for host in left])
        await trio.sleep(100)
        assert used(reader, other) == {11, 12, 13, 14}
        for status, in_use in (503, {11, 13, 14}), (200, {11, 12, 13, 14}):
            pages.statuses[12] = status
            await trio.sleep(5)
            assert used(reader, other) == in_use
        await confirm(reader)
        await trio.sleep(40)
        assert await pages.askers(12) == set()
        assert not [key for key in reader.runner.store.own() if STAND_IN in key]


@on_virtual_clock
async def test_a_check_does_not_follow_the_held_backends_of_another_node(pages):
    async with open_cluster() as pages.cluster:
        one, two = [await pages.cluster.start(read(Registry())) for _ in range(2)]
        await say(one, vip(WEB, 11, check=SECRET))
        await say(two, vip(WEB, check=SECRET).with_backends(Backend(f"10.0.0.{host}", 80) for host in (12, 13, 14)))
        await trio.sleep(5)
        await say(two)
        assert (await pages.askers(12), used(one)) == ({2}, {11, 12, 13, 14})


@on_virtual_clock
async def test_a_stand_in_ends_the_mark_of_a_standby_and_marks_the_server_that_it_has_replaced(hosts, pages):
    pages.statuses[2] = 503
    async with hosts(database(2, 3, check=PLAIN), count=4) as (fleet, one, two, three, four):
        await trio.sleep(70)
        await fleet.end(one, "crash")
        await trio.sleep(15)
        pages.statuses = {3: 503}
        await trio.sleep(70)
        pages.statuses[2] = 503
        await trio.sleep(10)
        assert used(two, three, four) == {2}


@on_virtual_clock
async def test_a_mark_that_stand_ins_have_given_outlasts_one_of_them(hosts, pages):
    async with hosts(database(11, 12, check=PLAIN), count=3) as (fleet, one, two, three):
        await fleet.end(one, "crash")
        await trio.sleep(15)
        pages.statuses[12] = 503
        await trio.sleep(70)
        pages.statuses[11] = 503
        await fleet.end(two, "stop")
        await trio.sleep(20)
        assert used(three) == {11}


@on_virtual_clock
async def test_a_mark_of_a_default_check_does_not_count_while_nobody_checks_and_all_others_are_dead(hosts, pages):
    pages.statuses[12] = 503
    async with hosts(database(1, 12, check=None)) as (fleet, one, two):
        health = SourceHealthConfig(check="http:/health?key=secret")
        one.configure(health={"web": health}, policy=health)
        await trio.sleep(70)
        assert used(two) == {1}
        await fleet.end(one, "crash")
        await trio.sleep(30)
        assert used(two) == {12}


def test_a_backend_that_has_gone_since_the_decision_is_not_checked():
    gone = database().key, BackendKey("10.0.0.99", 80)
    stand_ins = StandIns(Watcher(database()).table, lambda _key: None)
    stand_ins.plan(Decision(checks=CheckDecision(standing_in={gone: PLAIN})), CheckPolicy(), ())
    assert not stand_ins.targets


@on_virtual_clock
async def test_the_marks_of_a_check_that_all_backends_turn_away_do_not_count(hosts, pages):
    pages.statuses |= {12: 404, 13: 301}
    async with hosts(database(check=PLAIN)) as (_, one, two):
        await trio.sleep(70)
        for listed, expected in ((12, 13), {12, 13}), ((11, 12, 13), {11}):
            one.source.push([database(*listed, check=PLAIN)])
            await trio.sleep(5)
            assert used(one, two) == expected
            pages.statuses[11] = 503


@on_virtual_clock
async def test_the_result_of_a_dead_stand_in_gives_way_to_a_claimant_that_starts(hosts, pages):
    async with hosts(database(2, 11, check=PLAIN), count=3) as (fleet, one, two, three):
        await fleet.end(one, "stop")
        await trio.sleep(10)
        pages.statuses[2] = 503
        await trio.sleep(5)
        await fleet.end(two, "stop")
        pages.statuses.clear()
        pages.turned_away.add((3, 2))
        await trio.sleep(10)
        assert used(three) == {11}
        await fleet.start(1, database(2, 11, check=PLAIN), is_new=False)
        await trio.sleep(5)
        assert used(three) == {2, 11}


@on_virtual_clock
async def test_a_stand_ins_mark_counts_before_it_repeats_any_claim(hosts, pages):
    async with hosts(database(11, 12, check=PLAIN), count=3) as (fleet, one, two, three):
        pages.turned_away |= {(3, 11), (3, 12)}
        await fleet.end(one, "stop")
        await trio.sleep(10)
        pages.statuses |= {11: 503, 12: 503}
        await trio.sleep(10)
        pair = database().key, BackendKey("10.0.0.12", 80)
        await two.runner.store.put_own(key_of_result(pair, LONG_FAILURE), b"xx")
        await trio.sleep(0.5)
        assert used(three) == {11}
