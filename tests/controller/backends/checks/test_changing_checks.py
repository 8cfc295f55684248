"""The checks of a node change in slices, and no decision sees half of the change."""

import trio

from pyminuteman._util.time_slice import in_slices
from pyminuteman.health.checks import ConnectionRefused, HTTPCheck
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.vips.model import VIP, Backend
from tests.controller.virtual_cluster import open_cluster
from tests.support.virtual_time import on_virtual_clock


@on_virtual_clock
async def test_checks_that_never_counted_take_nothing_out_while_they_end(monkeypatch):
    """During an outage of etcd, a node also checks the backends of other hosts, whose firewalls may refuse that."""
    seen = []

    async def refuse(_check):
        raise ConnectionRefused("refused")

    async def slowly(pieces):
        if pieces.__name__ != "watching":
            return await in_slices(pieces)
        for _ in pieces:
            node.runner.wake()
            await trio.sleep(0.05)
            seen.append(node.kernel.weights())
        return None

    async def stand_in(*, is_wanted):
        node.runner.controller.steering.fallbacks.are_wanted = is_wanted
        node.runner.publish()
        await trio.sleep(8)

    monkeypatch.setattr(HTTPCheck, "run", refuse)
    async with open_cluster() as cluster:
        node, _, _ = [await cluster.start() for _ in range(3)]
        node.configure(health={"web": SourceHealthConfig(check="http:/health")})
        node.source.push([VIP.tcp("11.0.0.1", 80, [Backend("10.0.0.2", 80), Backend("10.0.0.3", 80)])])
        await stand_in(is_wanted=True)
        monkeypatch.setattr("pyminuteman.controller.loop.in_slices", slowly)
        await stand_in(is_wanted=False)
    assert seen == [{2: 1, 3: 1}] * 2
