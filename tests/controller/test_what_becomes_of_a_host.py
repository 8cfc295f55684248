"""Walks through the table "What becomes of a host" in docs/cluster.md, with two hosts and with three.

The last host is the subject. It defines WEB, with a check that the backend on host 8 fails. The first host defines API, with a
backend on itself and one on the subject.
"""

import re
import shutil
from functools import partial
from pathlib import Path

import pytest
import trio

from pyminuteman import HealthCheck
from pyminuteman.controller.restart import announce_exit
from pyminuteman.ipvs import ServiceKey
from tests.controller.kernel_rig import API, WEB, vip
from tests.controller.virtual_cluster import Cluster, Node, open_cluster
from tests.support.controller.cluster_steps import ANN
from tests.support.forwarding import also_with_route, method_of
from tests.support.virtual_time import on_virtual_clock

BEYOND_THE_LEASE_SECONDS = 70


def in_use(node: Node, key: ServiceKey) -> set[int]:
    return {host for host, weight in (node.kernel.weights(key) or {}).items() if weight}


class Day:
    def __init__(self, cluster: Cluster, forward: str, *, is_plain: bool) -> None:
        self.cluster = cluster
        self.is_plain = is_plain
        self.vip = partial(vip, forward=method_of(forward))
        self.checked = self.vip(WEB, 8, 9, check=HealthCheck("tcp") if is_plain else HealthCheck("tcp", fall=3))
        self.web_meanwhile = {8, 9} if is_plain else {9}
        *self.others, self.host = cluster.nodes

    async def expect(self, *, after: float, web: set[int], uses_host: bool) -> None:
        await trio.sleep(after)
        for node in self.others:
            assert in_use(node, WEB) == web
            assert in_use(node, API) == ({1, self.host.number} if uses_host else {1})

    async def stop(self, *, leave: bool = False) -> None:
        async with announce_exit(self.host.runner.membership, self.host.runner.store, lambda: leave):
            pass
        await self.host.stop(leave=leave)

    async def die(self) -> None:
        self.cluster.silent.add(self.host.number)
        await self.host.stop()

    async def boot(self) -> None:
        self.cluster.silent.clear()
        self.host = await self.cluster.start_again(self.host)

    async def expect_checks_meanwhile(self, *, uses_host: bool) -> None:
        """The failing backend recovers. Only a stand-in notices that."""
        self.cluster.refusing.clear()
        await self.expect(after=8 if self.is_plain else 2, web=self.web_meanwhile, uses_host=uses_host)
        await self.expect(after=BEYOND_THE_LEASE_SECONDS, web=self.web_meanwhile, uses_host=uses_host)

    async def expect_return(self) -> None:
        await self.boot()
        self.host.source.push([self.checked])
        await self.expect(after=20, web={8, 9}, uses_host=True)


async def restarted(day: Day) -> None:
    await day.stop()
    await day.expect_checks_meanwhile(uses_host=True)
    await day.expect_return()


async def drained(day: Day) -> None:
    await day.others[0].commands.drain(day.host.id, **ANN)
    day.cluster.refusing.clear()
    await day.expect(after=15, web={8, 9}, uses_host=False)
    await day.others[0].commands.undrain(day.host.id, **ANN)
    await day.expect(after=1, web={8, 9}, uses_host=True)


async def shut_down(day: Day) -> None:
    await day.host.commands.announce_shutdown()
    await day.expect(after=1, web={9}, uses_host=False)
    await day.die()
    await day.expect_checks_meanwhile(uses_host=False)
    await day.expect_return()


async def dead(day: Day) -> None:
    await day.die()
    await day.expect_checks_meanwhile(uses_host=False)
    await day.expect_return()


async def reinstalled(day: Day) -> None:
    await day.die()
    await trio.sleep(15)
    shutil.rmtree(day.cluster.disks / str(day.host.number))
    await day.boot()
    await trio.sleep(15)
    await day.expect_checks_meanwhile(uses_host=True)
    assert len((await day.others[0].status.observe()).members) == len(day.others)
    assert in_use(day.host, WEB) == day.web_meanwhile
    day.host.source.push([day.vip(WEB, 7)])
    await day.expect(after=2, web={7}, uses_host=True)


async def left(day: Day) -> None:
    await day.stop(leave=True)
    await day.expect(after=2, web=set(), uses_host=False)


async def forgotten(day: Day) -> None:
    await day.stop()
    await trio.sleep(5)
    await day.others[0].commands.forget(day.host.id, by="ann")
    await day.expect(after=2, web=set(), uses_host=True)
    day.cluster.refusing.clear()
    await day.expect_return()


async def replaced(day: Day) -> None:
    await day.die()
    await trio.sleep(15)
    api = day.vip(API, 1, day.host.number)
    day.others[0].source.push([api, day.vip(WEB, 7)])
    await day.expect(after=2, web={7}, uses_host=False)
    day.others[0].source.push([api])
    for seconds in (2, BEYOND_THE_LEASE_SECONDS):
        await day.expect(after=seconds, web=set(), uses_host=False)


ROWS = [restarted, drained, shut_down, dead, reinstalled, left, forgotten]


def test_every_row_of_the_table_is_walked() -> None:
    page = (Path(__file__).parents[2] / "docs/cluster.md").read_text()
    assert re.findall(r"^\| \*\*(.+?)\*\*", page, re.MULTILINE) == [row.__name__.replace("_", " ") for row in ROWS]


@also_with_route
@pytest.mark.concurrent
@pytest.mark.parametrize(("count", "is_plain"), [(2, False), (2, True), (3, False)])
@pytest.mark.parametrize("row", [*ROWS, replaced])
@on_virtual_clock
async def test_the_other_nodes_do_what_the_page_says(row, count: int, forward: str, tmp_path: Path, *, is_plain: bool) -> None:
    async with open_cluster() as cluster:
        cluster.disks, cluster.refusing = tmp_path, {8}
        for _ in range(count):
            await cluster.start()
        day = Day(cluster, forward, is_plain=is_plain)
        day.host.source.push([day.checked])
        day.others[0].source.push([day.vip(API, 1, count)])
        await day.expect(after=8, web={9}, uses_host=True)
        await row(day)
