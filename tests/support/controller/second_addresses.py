"""Two hosts that each have an address which the cluster does not use."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace

from pyminuteman.node.tasks.address_list import AddressList
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from tests.controller.kernel_rig import WEB
from tests.controller.virtual_cluster import Cluster, Node, open_cluster
from tests.support.controller.cluster_steps import all_have
from tests.support.controller.member_states import record
from tests.support.forwarding import MASQUERADE, method_of

SECOND = "10.0.0.72"
SITE = VIP(VIPKey.tcp(WEB.address, WEB.port), (Backend(SECOND, 80), Backend("10.0.0.9", 80)))
IN_USE, DRAINED, REMOVED = {72: 1, 9: 1}, {72: 0, 9: 1}, {9: 1}
ME, TWO, THREE = (record(number, f"10.0.0.{number}") for number in (1, 2, 3))


async def has(node: Node, *addresses: str) -> None:
    lister = AddressList(node.runner, "")
    lister._booted_at = 0.0
    await lister.publish(frozenset(addresses))


@asynccontextmanager
async def two_hosts(forward: str = MASQUERADE) -> AsyncIterator[tuple[Cluster, Node, Node]]:
    """The first lists a backend at another address of the second."""
    async with open_cluster() as cluster:
        one, two = await cluster.start(), await cluster.start()
        one.source.push([replace(SITE, settings=VIPSettings(forward=method_of(forward)))])
        await has(two, SECOND)
        await all_have([one, two], IN_USE)
        yield cluster, one, two
