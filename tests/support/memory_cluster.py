"""Memberships on a network in memory."""

import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from pyminuteman.addresses import Endpoint
from pyminuteman.membership import Membership, open_membership
from tests.support.memory_transport import MemoryNetwork
from tests.support.waiting import until_async

CONTACT = Endpoint("127.0.0.1", 1)


class Cluster:
    """Nodes on one network; the first one is everybody's contact."""

    def __init__(self, stack: AsyncExitStack, **network: Any) -> None:
        self.network = MemoryNetwork(**{"delay_seconds": (0.0002, 0.001), **network})
        self.nodes: list[Membership] = []
        self._stack = stack

    def arguments(self, number: int, **more: Any) -> dict[str, Any]:
        return {
            "name": f"node{number}",
            "transport": self.network.transport(Endpoint("127.0.0.1", number)),
            "contacts": [CONTACT],
            "rng": random.Random(number),  # noqa: S311 - reproducible
            **more,
        }

    async def add(self, count: int = 1, **more: Any) -> Membership:
        for _ in range(count):
            arguments = self.arguments(len(self.nodes) + 1, **more)
            self.nodes.append(await self._stack.enter_async_context(open_membership(**arguments)))
        return self.nodes[-1]

    async def settle(self, seconds: float = 20.0) -> None:
        """Wait until all see all."""
        await until_async(lambda: all(len(node.reachable) == len(self.nodes) for node in self.nodes), seconds=seconds)


@asynccontextmanager
async def a_cluster(count: int, **more: Any) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        cluster = Cluster(stack)
        await cluster.add(count, **more)
        await cluster.settle()
        yield cluster
