"""A node that loads many backends decides rarely, and still acts on a failure at once. The checks are real."""

import socket
import subprocess
from dataclasses import replace

import pytest
import trio

from pyminuteman import VIP, Backend, open_node
from pyminuteman.controller import loop
from pyminuteman.controller.backends.evidence.shared_results import GOOD
from pyminuteman.controller.backends.steering import Steering
from pyminuteman.controller.controller import Controller
from pyminuteman.node.node import parts_of
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.host_namespaces import own_namespace
from tests.support.node.one_vip import rows
from tests.support.tools import tool
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio

OPEN_PORT, CLOSED_PORT = 8000, 8001
SIZE = 2000
VIPS = [
    VIP.tcp(f"198.18.0.{vip}", 80, [Backend(f"10.70.{vip}.{at}", OPEN_PORT) for at in range(1, 11)])
    for vip in range(1, SIZE // 10 + 1)
]


@pytest.fixture(autouse=True)
def _backends(monkeypatch):
    monkeypatch.setattr(loop, "_GATHER_SECONDS", 3600)  # so that no test depends on the clock
    with own_namespace(), socket.create_server(("", OPEN_PORT)):
        subprocess.run([tool("ip"), "route", "add", "local", "10.70.0.0/16", "dev", "lo"], check=True)
        yield


async def test_no_decision_sees_a_part_of_a_load(monkeypatch):
    sizes, decide = set(), Controller.look

    def noting(controller, *words):
        result = yield from decide(controller, *words)
        sizes.add(len(result.resolutions))
        return result

    monkeypatch.setattr(Controller, "look", noting)
    async with open_node(kernel=FakeKernel(real_checks=True)) as node:
        await node.set_vips(VIPS)
    assert sizes - {0} == {len(VIPS)}


async def test_first_passes_are_gathered_and_all_are_published(monkeypatch):
    gathered, only_confirm = [], Steering.only_confirm
    monkeypatch.setattr(Steering, "only_confirm", lambda *words: gathered.append(only_confirm(*words)) or gathered[-1])
    async with open_node(kernel=FakeKernel(real_checks=True)) as node:
        await node.set_vips(VIPS)
        store = parts_of(node).runner.store
        await until_async(lambda: sum(key.startswith(GOOD) for key in store.own()) == SIZE)
    assert set(gathered) == {True}


async def test_a_failure_does_not_wait_for_the_verdicts_of_the_others():
    kernel = FakeKernel(real_checks=True)
    with_dead = VIP.tcp("198.18.1.1", 80, [Backend("10.70.0.1", OPEN_PORT), Backend("10.70.0.2", CLOSED_PORT)])
    async with open_node(kernel=kernel, settings={"health": {"rise": 100}}) as node:
        await node.set_vips([*VIPS, with_dead])
        await until_async(lambda: rows(kernel)["198.18.1.1:80"] == {"10.70.0.1": 1, "10.70.0.2": 0})
        assert parts_of(node).runner.monitor.expects_many_verdicts


async def test_a_vip_never_lacks_backends_while_all_are_replaced_and_other_keys_change(monkeypatch):
    sizes, decide = set(), Controller.look

    def noting(controller, *words):
        result = yield from decide(controller, *words)
        sizes.update(len(resolution.vip.backends) for resolution in result.resolutions.values())
        return result

    async with open_node(kernel=FakeKernel()) as node:
        await node.set_vips(VIPS)
        monkeypatch.setattr(Controller, "look", noting)
        store = parts_of(node).runner.store
        change_own = store.change_own

        async def with_another_key(changes):
            if None in changes.values():  # the watch gets it in one batch with the removals
                changes = {**changes, "other": str(len(sizes)).encode() + next(iter(changes)).encode()}
            await change_own(changes)
            await trio.sleep(0.05)  # the watch runs between the parts
            parts_of(node).runner.wake()

        monkeypatch.setattr(store, "change_own", with_another_key)
        await node.set_vips([vip.with_backends(replace(one, port=CLOSED_PORT) for one in vip.backends) for vip in VIPS])
    assert min(sizes) == 10
