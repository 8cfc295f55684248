"""A node works only on the VIPs that have changed, and still ends where a fresh node begins."""

import sys
from dataclasses import replace
from random import Random

import pytest
import trio

from pyminuteman._util.differences import LastSeen, differences
from pyminuteman.controller.backends.checks.running import Guards, RunningChecks
from pyminuteman.controller.backends.evidence import shared_results
from pyminuteman.controller.claims.sources import PublishOptions
from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.monitor import Target
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.targets import Forbidden, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from pyminuteman.vips.table.desired import DesiredTable
from tests.controller.virtual_cluster import open_cluster
from tests.support.controller.probing_host import HERE, WEB, backend, key, web
from tests.support.controller.removals import Registry, read
from tests.support.controller.watcher import FAILS, PASSES, Watcher
from tests.support.virtual_time import on_virtual_clock

HOSTS = (1, 2, 21, 22, 23, 24)
"""The first two have the nodes."""
CHECKS = (None, None, HealthCheck("syn"), HealthCheck("syn", port=9000), HealthCheck(""))
REFUSING = 24
SOURCES = 3


def test_differences_are_in_the_new_order_and_ignore_equal_copies():
    before, after = {"a": [1], "b": [2], "c": [3]}, {"d": [4], "c": [3], "a": [0]}
    changed, gone = differences(before, after)
    assert (list(changed.items()), gone) == ([("d", [4]), ("a", [0])], ["b"])
    seen = LastSeen()
    assert (seen.changed_in(before), seen.changed_in(before)) == (["a", "b", "c"], [])
    del before["b"]
    assert seen.changed_in(before) == ["b"]


def test_a_vips_check_goes_on_by_itself_when_the_equal_default_check_ends():
    table, target = DesiredTable(), Target(TCPCheck("10.0.0.1", 80))
    table.replace([Claim(web(1))])
    running, pair, other = RunningChecks(table), (WEB, key(1)), (VIPKey.tcp("11.0.0.9", 80), key(1))
    running.plan({key(1): target}, {pair: target}, Guards())
    running.hear({key(1): PASSES})
    assert (running.checks, running.of_vips.all) == ({key(1): target}, {pair: PASSES})
    running.plan({}, {pair: target, other: target}, Guards())
    running.hear({target: FAILS})
    assert (running.checks, running.of_vips.failing) == ({target: target}, {pair: FAILS, other: FAILS})
    assert running.of_backends.all == running.of_vips.entries_of_passes() == {}
    running.plan({}, {other: target}, Guards())
    for at in (1, 2):
        running.hear({target: replace(PASSES, checked_at=at)})
        assert running.of_vips.entries_of_passes() == {shared_results.key_of_result(other): b""}
    running.plan({}, {}, Guards())
    assert running.checks == {}


def test_unchanged_checks_follow_a_change_of_the_guarded_ports():
    one, other = (target_of(HealthCheck("syn", port=22), SourceHealthConfig(), backend(at), Protocol.TCP, ()) for at in (1, 2))
    running, hosts = RunningChecks(DesiredTable()), frozenset({"10.0.0.1", "10.0.0.2"})
    for ports in ((), (22,), ()):
        running.plan({key(1): one}, {(WEB, key(2)): other}, Guards(ports, hosts))
        assert [isinstance(target.check, Forbidden) for target in running.checks.values()] == [bool(ports)] * 2


def test_a_pass_of_a_default_check_is_shared_only_for_a_host_without_a_daemon():
    steering = Watcher(VIP(WEB, (backend(1), Backend(HERE, 80, agent=HERE)))).steering
    assert len(steering.checks()) == 2
    assert steering.entries(dict.fromkeys(steering.checks(), PASSES)) == {f"{shared_results.GOOD}{key(1)}": b""}


def built(rows):
    """New objects, as a program makes them in each of its cycles."""
    return [
        VIP(vip, tuple(Backend(f"10.0.0.{host}", 80, weight) for host, weight in weights.items()), VIPSettings(check=check))
        for vip, (weights, check) in rows.items()
    ]


def change(rows, source, rng):
    vip = VIPKey(rng.choice((Protocol.TCP, Protocol.TCP, Protocol.UDP)), f"11.0.{source}.{rng.randint(1, 2)}", 80)
    weights, check = rows.pop(vip, ({21: 1}, None))
    what = rng.choice(("backends", "backends", "weight", "check", "remove", "nothing"))
    if what == "backends":
        weights = dict.fromkeys([21, *rng.sample(HOSTS, 3)], 1)
    elif what == "weight":
        weights[rng.choice(list(weights))] = rng.randint(1, 3)
    elif what == "check":
        check = rng.choice(CHECKS)
    if check == HealthCheck(""):
        weights.pop(REFUSING, None)  # only a probe could find it, and a fresh node has had no reason for one
    if what != "remove":
        rows[vip] = weights, check


async def two_nodes(cluster):
    """Return their sources. The first node has two, with different default checks."""
    first, second, slow = await cluster.start(read(PushSource())), await cluster.start(read(PushSource())), read(PushSource())
    first.configure(
        policy=SourceHealthConfig(),
        runners=[*first.sources.runners, first.reader("slow", slow)],
        options=dict.fromkeys(("web", "slow"), PublishOptions()),
        health={"slow": SourceHealthConfig(interval_seconds=3)},
    )
    second.configure(policy=SourceHealthConfig())
    cluster.refusing.add(REFUSING)
    await trio.sleep(2)
    return first.source, slow, second.source


async def outcome(cluster):
    """For each node: its kernel's table, its checks, its verdicts and the results that it shares."""
    await trio.sleep(45)
    found = []
    for node in cluster.nodes:
        statistics = await node.rig.reconciler.statistics(fresh=True)
        steering = node.runner.controller.steering
        assert steering.checks().keys() == node.runner.monitor.known().keys()
        found += [
            {service: {row.address: row.weight for row in rows.destinations} for service, rows in statistics.items()},
            steering.checks(),
            steering.decision.checks.of_vips,
            {
                name: value
                for name, value in node.runner.store.own().items()
                if name.startswith(shared_results.PREFIXES)
                if shared_results.LONG_FAILURE not in name  # these marks depend on the past, by design
            },
        ]
    return found


@pytest.mark.parametrize("seed", range(6))
@on_virtual_clock
async def test_any_series_of_changes_ends_in_the_table_and_the_checks_of_a_fresh_node(seed):
    rng, rows = Random(seed), [{} for _ in range(SOURCES)]  # noqa: S311 - of a test
    async with open_cluster() as cluster:
        sources = await two_nodes(cluster)
        for _ in range(80):
            at = rng.randrange(SOURCES)
            change(rows[at], at, rng)
            sources[at].push(built(rows[at]))
            await trio.sleep(rng.choice((0, 0.01, 1)))
        walked = await outcome(cluster)
    async with open_cluster() as cluster:
        for source, last in zip(await two_nodes(cluster), rows, strict=True):
            source.push(built(last))
        for found, expected in zip(walked, await outcome(cluster), strict=True):
            assert found == expected
    assert len(walked[0]) == sum(map(len, rows)) > 0


async def calls_for_one_change(source, check, size):
    """The calls of Python functions for one replaced backend, beside 20 VIPs with so many backends each."""
    count = 0

    def note(frame, event, _argument):
        nonlocal count
        count += event == "call" and "/pyminuteman/" in frame.f_code.co_filename

    def vips(host):
        others = {f"11.0.1.{at}": [Backend(f"10.1.{at}.{number + 1}", 80) for number in range(size)] for at in range(1, 21)}
        listed = others | {"11.0.0.1": [Backend("10.0.0.21", 80), Backend(f"10.0.0.{host}", 80)]}
        return [VIP.tcp(address, 80, backends, VIPSettings(check=check)) for address, backends in listed.items()]

    async with open_cluster() as cluster:
        node = await cluster.start(read(source()))
        node.configure(policy=SourceHealthConfig(interval_seconds=3600))
        for host in (22, 23):
            node.source.push(vips(host))
            await trio.sleep(3.1)
        changed = vips(24)
        sys.setprofile(note)
        try:
            node.source.push(changed)
            await trio.sleep(0.01)
        finally:
            sys.setprofile(None)
        assert 24 in node.kernel.weights()
    return count


@pytest.mark.parametrize("source", [PushSource, Registry])
@pytest.mark.parametrize("check", [None, HealthCheck("syn", port=9000)], ids=["the default check", "their own check"])
@on_virtual_clock
async def test_the_backends_of_unchanged_vips_cost_no_work(source, check):
    few, many = [await calls_for_one_change(source, check, size) for size in (2, 12)]
    assert many - few < 20 * 10, "that would be a call for each further backend"
