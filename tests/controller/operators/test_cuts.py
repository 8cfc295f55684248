"""The order to cut the connections of a drain. tests/kernel/test_long_connections.py has real ones."""

import pytest
import trio

from pyminuteman.errors import NotNow
from pyminuteman.ipvs import Destination
from pyminuteman.membership import own_record
from pyminuteman.vips.model import BackendKey
from tests.controller.kernel_rig import WEB
from tests.support.controller.cluster_steps import ANN, hosts
from tests.support.virtual_time import on_virtual_clock

SERVER, ROW = (None, BackendKey("10.0.0.9", 80)), Destination("10.0.0.9", 80)


async def start_release(cluster, release):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(own_record, "__version__", release)
        node = await cluster.start()
    await trio.sleep(2)
    return node


async def drain_of(node):
    await trio.sleep(1)
    return node.runner.controller.overrides.drains.get(SERVER)


@pytest.mark.parametrize(("given", "expected"), [("", "new disk"), ("it took too long", "it took too long")])
@on_virtual_clock
async def test_a_cut_keeps_the_reason_of_its_drain_unless_it_has_one(tmp_path, given, expected):
    async with hosts(1, tmp_path) as (_, (node,)):
        await node.commands.drain(SERVER, by="ann", reason="new disk")
        assert not (await drain_of(node)).cuts
        await node.commands.cut(SERVER, by="ann", reason=given)
        drain = await drain_of(node)
        assert (drain.cuts, drain.reason) == (True, expected)


@on_virtual_clock
async def test_no_node_cuts_while_an_older_one_has_connections(tmp_path):
    async with hosts(1, tmp_path) as (cluster, (node,)):
        older = await start_release(cluster, "0.9.0")
        older.kernel.connect(WEB, ROW, active=1)
        await node.commands.drain(SERVER, **ANN)
        await trio.sleep(3)
        with pytest.raises(NotNow, match="the older release on n2 cannot cut"):
            await node.commands.cut(SERVER, **ANN)
        assert not (await drain_of(node)).cuts

        older.kernel.connect(WEB, ROW, active=0)
        await trio.sleep(3)
        await node.commands.cut(SERVER, **ANN)
        assert (await drain_of(node)).cuts


@on_virtual_clock
async def test_an_older_node_that_has_left_does_not_prevent_a_cut(tmp_path):
    async with hosts(1, tmp_path) as (cluster, (node,)):
        older = await start_release(cluster, "0.9.0")
        with pytest.raises(NotNow, match="n2"):
            await node.commands.cut(SERVER, **ANN)
        await older.stop(leave=True)
        await trio.sleep(2)
        await node.commands.cut(SERVER, **ANN)
        assert (await drain_of(node)).cuts
