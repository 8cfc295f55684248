"""When a host returns, its backends are checked at once, unless another backend of the VIP passes."""

import pytest
import trio

from pyminuteman import VIP, Backend, HealthCheck, VIPSettings
from tests.controller.virtual_cluster import open_cluster
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

CHECK = HealthCheck("tcp", port=8008, interval_seconds=60)
SETTINGS = VIPSettings(check=CHECK, when_all_fail="refuse", cut_connections=True)
DATABASE = VIP.tcp("11.0.0.1", 5432, [Backend("10.0.0.1", 5432), Backend("10.0.0.2", 5432)], SETTINGS)


def in_use(node):
    (rows,) = node.runner.state.services.values()
    return [row.address for row in rows if row.weight]


@pytest.mark.parametrize(("fails_over", "primary"), [(False, "10.0.0.1"), (True, "10.0.0.2")], ids=["a blip", "a failover"])
@pytest.mark.parametrize("files", [2, 3])
@on_virtual_clock
async def test_the_primary_is_used_long_before_the_next_regular_check(fails_over, primary, files):
    async with open_cluster() as cluster:
        cluster.refusing = {2}
        old, standby, client = [await cluster.start() for _ in range(3)]
        for node in (old, standby, client)[:files]:
            node.source.push([DATABASE])
        await trio.sleep(4)
        assert in_use(client) == ["10.0.0.1"]
        cluster.cut_off(old)
        cluster.silent = {1}
        await trio.sleep(8)
        if fails_over:  # the old primary goes on claiming its role
            cluster.refusing = set()
        cluster.silent = set()
        cluster.network.mend()
        await until_async(lambda: old.id in standby.runner.membership.reachable)
        await trio.sleep(3)
        assert in_use(client) == [primary]
