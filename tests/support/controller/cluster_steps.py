"""Acts on a cluster on a virtual clock, and waits for its kernels."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import trio

from pyminuteman.ipvs import ServiceKey
from pyminuteman.views.targets import find_node_to_forget
from tests.controller.kernel_rig import WEB, vip
from tests.controller.virtual_cluster import Cluster, Node, open_cluster
from tests.support.waiting import until_async

ANN = {"by": "ann", "reason": ""}


async def all_have(nodes: list[Node], weights: dict[int, int] | None, key: ServiceKey = WEB, seconds: float = 5) -> None:
    """The deadline is in virtual time. It is short, so that no periodic task can make up for a missing wake-up."""
    await until_async(
        lambda: all(node.kernel.weights(key) == weights for node in nodes),
        lambda: str([node.kernel.weights(key) for node in nodes]),
        seconds,
    )


@asynccontextmanager
async def hosts(count: int, disks: Path) -> AsyncIterator[tuple[Cluster, list[Node]]]:
    """The first defines a VIP, whose backend is on a host without a daemon."""
    async with open_cluster() as cluster:
        cluster.disks = disks
        nodes = [await cluster.start() for _ in range(count)]
        nodes[0].source.push([vip(WEB, 9)])
        await all_have(nodes, {9: 1})
        await trio.sleep(2)
        yield cluster, nodes


async def forget(node: Node, name: str) -> None:
    await node.commands.forget(find_node_to_forget(name, await node.status.observe()), by="ann")
    await trio.sleep(5)


async def restarted(cluster: Cluster, node: Node) -> Node:
    await node.stop()
    node = await cluster.start_again(node)
    await trio.sleep(10)
    return node
