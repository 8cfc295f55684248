"""What must not grow with the number of failing backends or of nodes, and what a full store keeps."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from pyminuteman._util import time_slice
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.checks import verdicts
from pyminuteman.controller.backends.evidence import shared_results
from pyminuteman.controller.claims.entries import ClaimTable, encode
from pyminuteman.health.monitor import Health
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.results import Result
from pyminuteman.kv import StoreLimits
from pyminuteman.vips.claims import Claim, join
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, VIPKey
from pyminuteman.vips.policy import Networks, Policy, Rule
from tests.controller.kernel_rig import API, WEB, vip
from tests.controller.virtual_cluster import open_cluster
from tests.support.api.answers import texts
from tests.support.controller.call_counts import calls_of
from tests.support.controller.lone_controller import Node
from tests.support.controller.removals import Registry, read, say, seen_by
from tests.support.virtual_time import on_virtual_clock

KEY = VIPKey.tcp("11.0.0.1", 80)
SILENT = Health(healthy=False, confirmed=True, since=0, reason="no answer", failure=Result.SILENT)


def backends(size, agent=""):
    return [Backend(f"10.0.{1 + at // 250}.{1 + at % 250}", 80, agent=agent) for at in range(size)]


def failing(size, evidence):
    """A node with one large VIP, and the results of its own checks."""
    listed = backends(size, agent="10.0.0.1")
    entries = encode([Claim(VIP(KEY, listed), "file")])
    results = {}
    if evidence == "own checks":
        results = {vip.key: SILENT for vip in listed}
    else:
        entries |= {f"{evidence}{vip.key}": b"refused" for vip in listed[::2]}
    node = Node(entries)
    node.begin()
    return node, results


EVIDENCE = pytest.mark.parametrize("evidence", [shared_results.BAD, shared_results.UNHEALTHY, "own checks"])


@EVIDENCE
def test_failing_backends_cost_no_more_than_their_number(evidence):
    def cost(size):
        node, results = failing(size, evidence)
        work = node.controller.look([], results, 100.0)
        return calls_of(lambda: list(work))

    assert cost(400) < 5 * cost(100)


@EVIDENCE
def test_a_decision_on_many_failing_backends_pauses_often_and_shows_no_half_result(evidence):
    node, results = failing(400, evidence)
    steering = node.controller.steering
    results = {key: replace(health, has_passed=True, failure=Result.REFUSED) for key, health in results.items()}

    def shown():
        return dict(steering.decision.checks.failures), steering.states.decision.failing, steering.states.out_without_daemon()

    list(node.controller.look([], results, 100.0))
    before, work, pieces = shown(), node.controller.look([], results, 101.0), []
    assert any(before)
    while work.gi_frame is not None:
        pieces.append(calls_of(lambda: next(work, None)))
        assert len(pieces) % 50 or shown() == before
    assert max(pieces) < sum(pieces) / 4


def test_the_backends_that_are_out_are_not_searched_again_without_a_decision():
    node, results = failing(400, shared_results.BAD)
    list(node.controller.look([], results, 100.0))
    find = node.controller.states.out_without_daemon
    assert calls_of(find) > 200
    assert calls_of(find) < 5


def read_copies(vips):
    table = ClaimTable()
    for number, copy in enumerate(vips, 1):
        for key, value in encode([Claim(copy, "consul")]).items():
            table.update(NodeId(bytes([number]) * 16), key, value)
    return table.all()


def test_equal_claims_of_many_nodes_share_their_vip_and_make_one_conflict():
    old, new = VIP(KEY, [Backend("10.0.0.5", 80)]), VIP(KEY, [Backend("10.0.0.5", 80, 7)])
    claims = read_copies([old, new, old, new, new])
    assert [claim.vip for claim in claims] == [old, new, old, new, new]
    assert len({claim.node for claim in claims}) == 5
    assert len({id(claim.vip) for claim in claims}) == 2
    merged, conflicts = join(claims)
    assert (merged, len(conflicts)) == (old, 1)


def test_claims_with_the_same_backends_and_other_settings_are_no_copies():
    vips = [vip(WEB, 11), vip(WEB, 11, scheduler="rr"), vip(WEB, 11, prefer="host")]
    assert [claim.vip for claim in read_copies(vips)] == vips


def test_each_copy_of_a_claim_loses_its_refused_backend():
    policy = Policy((Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8")),))
    allowed, refused = Backend("10.0.0.5", 80), Backend("192.0.2.1", 80)
    for listed in ([allowed], [allowed, refused]):
        judgement = policy.judge(read_copies([VIP(KEY, listed)] * 3))
        assert [claim.vip.backends for claim in judgement.accepted] == [(allowed,)] * 3


@on_virtual_clock
async def test_a_change_that_every_node_reports_takes_a_few_refreshes(monkeypatch):
    async with open_cluster() as cluster:
        watcher, *readers = [await cluster.start() for _ in range(13)]
        for node in readers:
            node.source.push([vip(WEB, 21, 22)])
        await trio.sleep(30)
        refreshes, refresh = [], watcher.runner._refresh
        monkeypatch.setattr(watcher.runner, "_refresh", lambda since: refreshes.append(since) or refresh(since))
        for node in readers:
            node.source.push([vip(WEB, 21, 22, 23)])
            await trio.sleep(0.02)
            assert 23 in watcher.kernel.weights() or node is readers[0], "the first report counts at once"
        await trio.sleep(1)
        assert len(refreshes) <= 6
        assert len(watcher.runner.parts.builder.judgement.accepted) == len(readers)
        assert all(len(claim.vip.backends) == 3 for claim in watcher.runner.parts.builder.judgement.accepted), (
            "the last one is not lost"
        )


async def registry_readers(cluster, count, *vips):
    readers = [await cluster.start(read(Registry())) for _ in range(count)]
    for node in readers:
        node.configure(policy=SourceHealthConfig())
        node.source.push(vips)
    await trio.sleep(10)
    return readers


def publishers(nodes, prefix="vip/"):
    return [node for node in nodes if any(key.startswith(prefix) for key in node.runner.store.own())]


@on_virtual_clock
async def test_three_nodes_publish_a_registry_that_all_read():
    async with open_cluster() as cluster:
        watcher = await cluster.start()
        readers = await registry_readers(cluster, 6, vip(WEB, 21, 22))
        three = publishers(readers)
        assert len(three) == 3
        assert publishers(readers, shared_results.GOOD) == three
        for node in readers:  # as if they polled, each at another moment
            await say(node, vip(WEB, 21, 23), vip(API, 24))
            assert 23 in node.kernel.weights(), "it follows its own reading"
            assert publishers(readers) == three
        assert {host for host, weight in watcher.kernel.weights().items() if weight} == {21, 23}
        assert watcher.kernel.weights(API) == {24: 1}


@pytest.mark.parametrize("fault", ["die", "stop reading", "withdraw"])
@on_virtual_clock
async def test_others_take_over_when_the_publishers_of_a_registry(fault):
    async with open_cluster() as cluster:
        readers = await registry_readers(cluster, 7, vip(WEB, 21, 22))
        watcher, three = await cluster.start(), publishers(readers)
        others = [node for node in readers if node not in three]
        for node in others:
            node.source.push([vip(WEB, 21, 22, 23)])
        for node in three:
            if fault == "die":
                cluster.cut_off(node)
            elif fault == "withdraw":
                node.source.push([])
                await trio.sleep(1)
        for _ in range(55):
            await trio.sleep(1)
            assert watcher.kernel.weights()[21]
        assert len(publishers(others)) == 3
        assert watcher.kernel.weights() == {21: 1, 22: 1, 23: 1}


@pytest.mark.parametrize("what", ["a file", "a check", "nothing"])
@on_virtual_clock
async def test_no_node_stands_by_where_its_next_change_could_be_its_own(what):
    async with open_cluster() as cluster:
        nodes = [await cluster.start(None if what == "a file" else read(Registry())) for _ in range(5)]
        listed = {"a file": vip(WEB, 21), "a check": vip(WEB, 21, check=HealthCheck("tcp")), "nothing": vip(WEB)}
        for node in nodes:
            await say(node, listed[what])
        assert publishers(nodes) == nodes


def test_failures_are_shared_first_and_passing_default_checks_are_not_missed():
    results = {f"{shared_results.GOOD}a": b"", "verdict/x/b": b"", f"{shared_results.BAD}c": b"refused"}
    assert verdicts.fitting(results, 3) == (results, 0)
    assert verdicts.fitting(results, 2) == ({f"{shared_results.BAD}c": b"refused", "verdict/x/b": b""}, 0)
    assert verdicts.fitting(results, 1) == ({f"{shared_results.BAD}c": b"refused"}, 1)


@pytest.mark.parametrize("limits", [StoreLimits(own_keys_max=20), StoreLimits(entries_max=22)], ids=["own", "all"])
@on_virtual_clock
async def test_results_of_checks_make_room_for_a_new_vip(limits):
    async with open_cluster() as cluster:
        node = await cluster.start(limits=limits)
        node.configure(policy=SourceHealthConfig())
        first = vip(WEB, *range(11, 21))
        await say(node, first)
        assert any(key.startswith(shared_results.GOOD) for key in node.runner.store.own())
        await say(node, first, vip(API, 21, 22))
        assert node.kernel.weights(API) == {21: 1, 22: 1}
        assert texts("untold", await seen_by(node)) + texts("check", await seen_by(node)) == []
        cluster.refusing.update(range(11, 19))
        await trio.sleep(10)
        (text,) = texts("check", await seen_by(node))
        assert "the store has no room for" in text


@pytest.mark.parametrize(("elapsed", "busy", "rests"), [(0.2, 0.2, 0.2), (5, 5, 0.25), (0.02, 0.02, 0), (30, 0.01, 0)])
@on_virtual_clock
async def test_a_loop_rests_after_long_work_and_not_after_a_pause(monkeypatch, elapsed, busy, rests):
    monkeypatch.setattr(time_slice, "time", SimpleNamespace(thread_time=iter([0, busy]).__next__))
    rest = time_slice.Rest()
    await trio.sleep(elapsed)
    began = trio.current_time()
    await rest.take()
    assert trio.current_time() - began == pytest.approx(rests)
