"""A backend that has long failed its check while another passed is no last resort, on any host and after any restart."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.checks.roles import is_primary
from pyminuteman.controller.backends.checks.verdicts import fitting
from pyminuteman.controller.backends.evidence.shared_results import LONG_FAILURE, VIPVerdict, key_of_result
from pyminuteman.health.checks import CheckFailed, HTTPCheck, TCPCheck
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import Backend, BackendKey
from pyminuteman.vips.resolution import NO_LAST_RESORT
from tests.controller.backends.checks.databases import OTHER, PRIMARY, database, used
from tests.controller.fleet import complaints, open_fleet
from tests.controller.kernel_rig import API, WEB, vip
from tests.support.controller.watcher import Watcher
from tests.support.virtual_time import on_virtual_clock


def marks(node):
    return [key for key in node.runner.store.own() if LONG_FAILURE in key]


@pytest.fixture
def hosts(monkeypatch, tmp_path):
    """Opens two hosts, of which the first defines these VIPs. Server 11 passes ``/primary``, and the others ``/replica``."""

    @asynccontextmanager
    async def opened(*vips, seconds=70):
        async def run(check):
            await fleet.cluster.answer(TCPCheck(address=check.address, port=check.port))
            if int(check.address.rpartition(".")[2]) not in fleet.passing.get(check.path, ()):
                raise CheckFailed("answered 503")

        monkeypatch.setattr(HTTPCheck, "run", run)
        async with open_fleet(tmp_path) as (fleet, one, two):
            fleet.passing = {"/primary": {11}, "/replica": {12, 13}}
            one.source.push(list(vips) or [database()])
            two.source.push([])
            await trio.sleep(seconds)
            yield fleet, one, two

    return opened


async def stop_primary(fleet):
    fleet.cluster.refusing.add(11)
    await trio.sleep(8)


async def reboot(fleet, node, *vips, after=0):
    """Start a host anew, with an empty kernel. Fail if it uses a replica at any time."""
    await fleet.end(node, "crash")
    await trio.sleep(after)
    return await watched(fleet.start(node.number, *vips, is_new=False))


async def watched(starting):
    node = await starting
    assert not [event.text for event in node.events.since(0) if event.kind == "backend_in" and ".11:" not in event.text]
    return node


@on_virtual_clock
async def test_replicas_stay_out_on_every_host_whoever_reboots_or_joins(hosts):
    async with hosts() as (fleet, *nodes):
        one, two = nodes
        one = await reboot(fleet, one, database())
        await stop_primary(fleet)
        assert used(one, two) == {11}
        two = await reboot(fleet, two, OTHER)
        one = await reboot(fleet, one, database())
        three, four = await watched(fleet.start(3, OTHER)), await watched(fleet.start(4, database()))
        await trio.sleep(5)
        assert used(one, two, three, four) == {11}
        await fleet.end(one, "leave")
        await trio.sleep(10)
        assert used(two, three, four) == {11}


@on_virtual_clock
async def test_the_only_host_remembers_across_a_reboot(hosts):
    async with hosts() as (fleet, *nodes):
        one, two = nodes
        await fleet.end(two, "leave")
        await stop_primary(fleet)
        for _ in range(2):
            one = await reboot(fleet, one, database())
            await trio.sleep(5)
            assert used(one) == {11}


@on_virtual_clock
async def test_the_marks_outlast_the_host_that_runs_the_check(hosts):
    async with hosts() as (fleet, one, two):
        await stop_primary(fleet)
        await fleet.end(one, "shutdown")
        await trio.sleep(10)
        fleet.cluster.nodes = [two]  # the contact
        three = await watched(fleet.start(3, OTHER))
        await trio.sleep(90)  # the lease ends
        four = await watched(fleet.start(4, OTHER))
        assert len(marks(two)) == 2
        assert used(two, three, four) == {11}


@on_virtual_clock
@pytest.mark.parametrize("how", ["drained", "removed", "dead"])
async def test_replicas_stay_out_whatever_becomes_of_the_primary(hosts, how):
    async with hosts() as (fleet, one, two):
        if how == "drained":
            await one.commands.drain((None, BackendKey("10.0.0.11", 80)), by="root", reason="")
        elif how == "removed":
            one.source.push([database(12, 13)])
        else:
            fleet.cluster.silent.add(11)
        await trio.sleep(30)
        assert used(one, two) == ({11} if how == "dead" else set())
        for node in (one, two):
            states = node.runner.controller.states
            assert all(states.is_ruled_out(database(), backend) for backend in database(12, 13).backends)
            assert not list(states.usable(database(12, 13), 2)), "no second chance leads to them"
            (shown,) = backends_view(await node.status.observe()).vips
            assert all(NO_LAST_RESORT in row.detail for row in shown.backends if row.address != "10.0.0.11")


@on_virtual_clock
async def test_a_pass_ends_the_mark_and_the_former_primary_gets_one(hosts):
    async with hosts() as (fleet, one, two):
        fleet.passing["/primary"] = {12}
        await trio.sleep(70)
        assert used(one, two) == {12}
        fleet.passing["/primary"] = set()
        await trio.sleep(8)
        assert used(one, two) == {12}
        assert "It still sends its clients to those that have not failed for long" in str(await complaints(two))


@on_virtual_clock
@pytest.mark.parametrize("check", [replace(PRIMARY, path="/primary?key=2"), HealthCheck(""), None])
async def test_a_change_of_the_check_ends_the_marks(hosts, check):
    async with hosts() as (_, one, two):
        one.source.push([database(check=check)])
        await trio.sleep(10)
        assert used(one, two) == {11, 12, 13}
        assert not marks(one)


@on_virtual_clock
@pytest.mark.parametrize("passing", [set(), {11, 12, 13}], ids=["never", "together"])
async def test_the_vip_fails_open_if_none_has_passed_beside_a_failure(hosts, passing):
    async with hosts(seconds=0) as (fleet, one, two):
        for fleet.passing["/primary"], seconds in ((passing, 10), (passing - {13}, 30), (set(), 70)):
            await trio.sleep(seconds)
        assert used(one, two) == {11, 12, 13}
        assert not marks(one)


@on_virtual_clock
async def test_a_backup_stays_a_last_resort(hosts):
    sorry = Backend("10.0.0.14", 80, backup=True)
    async with hosts(database().with_backends([*database().backends, sorry])) as (fleet, one, two):
        await stop_primary(fleet)
        assert used(one, two) == {14}


@on_virtual_clock
async def test_the_primary_takes_the_reads_when_all_replicas_fail(hosts):
    reads = database(check=HealthCheck("http", path="/replica"), key=API)
    async with hosts(database(when_all_fail="refuse"), reads) as (fleet, one, two):
        fleet.cluster.refusing |= {12, 13}
        await trio.sleep(8)
        assert used(one, two, key=API) == {11}


@on_virtual_clock
@pytest.mark.parametrize("check", [None, HealthCheck("syn")])
async def test_a_check_that_only_connects_marks_nothing(hosts, check):
    async with hosts(database(check=check), seconds=0) as (fleet, one, _):
        fleet.cluster.refusing.add(12)
        await trio.sleep(70)
        assert not marks(one)


@on_virtual_clock
@pytest.mark.parametrize("primary", [1, 11])
async def test_a_default_check_marks_too_also_if_the_backends_own_host_runs_it(hosts, primary):
    listed = vip(WEB, 1, 2) if primary == 1 else database(11, 12, check=None)
    async with hosts(listed, seconds=0) as (fleet, one, two):
        fleet.passing["/primary"] = {primary}
        health = SourceHealthConfig(check="http:/primary")
        for node in (one, two):
            node.configure(health={"web": health}, policy=health)
        await trio.sleep(70)
        fleet.cluster.refusing.add(primary)
        await trio.sleep(8)
        three = await fleet.start(3, OTHER)
        assert used(one, two, three) == {primary}


@on_virtual_clock
async def test_a_mark_from_a_node_that_has_nothing_to_do_with_the_vip_is_ignored(hosts):
    async with hosts(seconds=10) as (fleet, one, two):
        two.runner.controller.steering.long_failures.resume({f"verdict/0{LONG_FAILURE}nonsense": b"xx"}, trio.current_time())
        fleet.passing["/primary"] = set()
        three = await fleet.start(3, OTHER)
        await trio.sleep(8)
        key = key_of_result((database().key, BackendKey("10.0.0.12", 80)), LONG_FAILURE)
        await two.runner.store.put_own(key, b"xx")
        await trio.sleep(0.5)
        assert used(one, three) == {11, 12, 13}


def test_marks_give_way_to_results_in_a_full_store():
    results = {f"verdict/0{LONG_FAILURE}10.0.0.1:80": b"xx", "verdict/0/10.0.0.1:80": b"503", "verdict/0/10.0.0.2:80": b""}
    assert list(fitting(results, 2)[0]) == list(results)[1:]


@on_virtual_clock
async def test_a_server_that_was_only_down_gets_no_mark_until_it_answers_wrongly(hosts):
    async with hosts(database(11, 12), seconds=0) as (fleet, one, _):
        fleet.cluster.refusing.add(12)
        await trio.sleep(200)
        assert not marks(one)
        fleet.cluster.refusing.discard(12)
        await trio.sleep(65)
        assert len(marks(one)) == 1


def test_the_mark_of_a_backend_that_no_source_lists_after_a_restart_is_kept_for_five_minutes():
    host = Watcher(database())
    long_failures = host.steering.long_failures
    stored = {key_of_result((database().key, BackendKey("10.0.0.14", 80)), LONG_FAILURE): b"mark"}
    long_failures.resume(stored, host.now)
    for seconds, kept in (299, stored), (2, {}):
        host.now += seconds
        host.decide()
        assert long_failures.entries_beside({}) == kept


@pytest.mark.parametrize(
    ("when_all_fail", "passing", "expected"), [("refuse", [11], True), ("refuse", [11, 12], False), (None, [11], False)]
)
def test_a_primary_is_the_only_backend_that_passes_behind_a_vip_that_refuses(when_all_fail, passing, expected):
    listed = database(when_all_fail=when_all_fail) if when_all_fail else database()
    verdicts = {(listed.key, BackendKey(f"10.0.0.{host}", 80)): VIPVerdict(Verdict.GOOD) for host in passing}
    assert is_primary(BackendKey("10.0.0.11", 80), verdicts, Watcher(listed).table) is expected
