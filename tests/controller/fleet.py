"""A virtual cluster whose hosts come and go. Its day is short: that is ``forget_after_seconds``."""

import shutil
from contextlib import asynccontextmanager
from itertools import count

import trio

from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.restart import announce_exit
from pyminuteman.membership import MembershipConfig
from pyminuteman.sources.push import PushSource
from pyminuteman.views.problems import problems
from tests.controller.kernel_rig import WEB, Rig, vip
from tests.controller.virtual_cluster import Node, open_cluster

DAY = 150


class Fleet:
    def __init__(self, cluster, events_kept):
        self.cluster = cluster
        self._events_kept = events_kept
        self._seeds = count(1)

    async def start(self, number, *vips, name=None, is_new=True):
        """Boot a host. By default it adds its own backend to WEB."""
        node = Node(number, Rig(), PushSource())
        node.seed, node.name, node.events = next(self._seeds), name or node.name, EventLog(self._events_kept)
        if is_new:
            shutil.rmtree(self.cluster.disks / str(number), ignore_errors=True)
        self.cluster.nodes = self.cluster.nodes or [node]  # the contact
        self.cluster.silent.discard(number)
        self.cluster.refusing.discard(number)
        node.source.push(list(vips) or [vip(WEB, number)])
        await self.cluster.boot(node)
        await node.runner.ready.wait()
        await trio.sleep(2)
        return node

    async def end(self, node, how):
        """``how`` is crash, shutdown, leave, or stop for the daemon alone."""
        if how == "shutdown":
            await node.commands.announce_shutdown()
        if how != "crash":
            async with announce_exit(node.runner.membership, node.runner.store, lambda: how == "leave"):
                pass
        if how != "stop":
            self.cluster.silent.add(node.number)
        await node.stop(leave=how == "leave")

    async def restart(self, node):
        await self.end(node, "stop")
        return await self.start(node.number, is_new=False)

    async def probes_of_dead(self):
        self.cluster.probes.clear()
        await trio.sleep(20)
        return sum(self.cluster.probes[host] for host in self.cluster.silent | self.cluster.refusing)


@asynccontextmanager
async def open_fleet(disks, events_kept=2000):
    async with open_cluster() as cluster:
        cluster.disks = disks
        cluster.config = MembershipConfig(forget_after_seconds=DAY, heartbeat_interval_seconds=2)
        fleet = Fleet(cluster, events_kept)
        yield fleet, await fleet.start(1), await fleet.start(2)


async def names(node):
    return sorted(member.record.name for member in (await node.status.observe()).members.values())


async def complaints(node):
    return [problem.text for problem in problems(await node.status.observe())]
