"""A cluster whose hosts and VIPs are replaced all the time is no larger after ten times as much of that, and still heals."""

import gc
from collections import Counter, deque
from random import Random

import pytest
import trio

from pyminuteman import VIP, Backend
from pyminuteman.controller import departures
from pyminuteman.controller.claims import absences
from pyminuteman.controller.operators import drain_reports, leftovers
from pyminuteman.membership.driver import remembered
from pyminuteman.node.tasks import address_list
from tests.controller.fleet import DAY, complaints, names, open_fleet
from tests.controller.kernel_rig import WEB, vip
from tests.support.controller.cluster_steps import ANN, all_have
from tests.support.virtual_time import on_virtual_clock

ENDS = [(how, is_drained) for how in ("crash", "shutdown", "leave") for is_drained in (False, True)]
CONTAINERS = (dict, list, set, frozenset, tuple, deque)
LIMITED = {"Admission", "Log", "MulticastOverlay", "NodeLoop", "PlainLane", "SharedTable", "TokenBuckets"}
"""These remember senders or deletions up to limits of their own, which this test is too short to reach."""


def live_objects(root):
    """How many objects a node holds, by the class that holds them. The doubles do not count."""
    counts, seen, waiting = Counter(), {id(root)}, deque([(root, "")])
    while waiting:
        one, holder = waiting.popleft()
        module = type(one).__module__
        if not isinstance(one, CONTAINERS):
            if not module.startswith("pyminuteman.") or module.startswith("pyminuteman.testing"):
                continue
            holder = type(one).__name__
        if holder in LIMITED:
            continue
        for part in gc.get_referents(one):
            counts[holder] += 1
            if id(part) not in seen:
                seen.add(id(part))
                waiting.append((part, holder))
    return counts


async def replace_hosts(fleet, deployer, rng, turn):
    """Let one host end in each way. Addresses are reused, by new nodes and by machines without one."""
    numbers = rng.sample(range(10, 60), len(ENDS))
    hosts = [await fleet.start(number, name=f"host-{turn}-{number}") for number in numbers]
    for host, (how, is_drained) in zip(hosts, rng.sample(ENDS, len(ENDS)), strict=True):
        preview = VIP.tcp(f"12.0.{turn}.{host.number}", 80, [Backend("10.0.0.2", rng.randrange(2000, 30_000))])
        deployer.source.push([vip(WEB, 1), preview])
        if is_drained:
            await deployer.commands.drain(host.id, **ANN)
        await fleet.end(host, how)
        await trio.sleep(1)
    deployer.source.push([vip(WEB, 1)])
    await trio.sleep(30)
    fleet.cluster.silent.remove(numbers[0])
    fleet.cluster.refusing.add(numbers[0])


async def split_for_days(fleet, near):
    """A site has joined through a host that has left since. All daemons restart while the site is offline."""
    first, contact = fleet.cluster.nodes[0], await fleet.start(5)
    fleet.cluster.nodes[0] = contact
    nodes = [*near, await fleet.start(3), await fleet.start(4)]
    await fleet.end(contact, "leave")
    await trio.sleep(10)
    fleet.cluster.split(3, 4)
    await trio.sleep(2 * DAY)
    assert await names(first) == ["n2"]
    nodes = [await fleet.restart(node) for node in nodes]
    await trio.sleep(DAY)
    fleet.cluster.split()
    await all_have(nodes, {1: 1, 2: 1, 3: 1, 4: 1}, seconds=180)


async def measure(fleet, node):
    await trio.sleep(3 * DAY)
    await address_list.AddressList(node.runner, "").prune()  # a task of the daemon
    store = node.runner.store
    assert (await names(node), await complaints(node), await fleet.probes_of_dead()) == (["n2"], [], 0)
    assert node.kernel.weights() == {1: 1, 2: 1}
    keys = [*(entry.key for entry in store.entries("")), *(key.name for key in store.shared())]
    return Counter(key.partition("/")[0] for key in keys), live_objects(node.runner)


@pytest.mark.variant
@on_virtual_clock
async def test_ten_times_the_churn_leaves_no_more_behind(tmp_path, monkeypatch):
    # These limits shrink like the day, so that the first turn reaches them.
    monkeypatch.setattr(absences, "EMPTY_KEPT", 4)
    monkeypatch.setattr(remembered, "EXPIRED_MAX", 4)
    monkeypatch.setattr(leftovers, "RETIRED_KEPT", 2)
    monkeypatch.setattr(leftovers, "REPAIR_SECONDS", 2 * DAY)
    monkeypatch.setattr(drain_reports, "REPORTED_SECONDS", DAY)
    monkeypatch.setattr(departures, "_STRANGER_SECONDS", DAY)
    monkeypatch.setattr(address_list, "_STRANGER_SECONDS", 0)
    rng = Random(1)  # noqa: S311 - of a test
    async with open_fleet(tmp_path, events_kept=10) as (fleet, one, two):
        await replace_hosts(fleet, one, rng, 0)
        young_entries, young_objects = await measure(fleet, one)
        for turn in range(1, 10):
            await replace_hosts(fleet, one, rng, turn)
        entries, objects = await measure(fleet, one)
        assert entries.total() <= young_entries.total(), entries - young_entries
        assert objects.total() <= 1.05 * young_objects.total(), objects - young_objects
        await split_for_days(fleet, [one, two])
