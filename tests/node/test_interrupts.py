"""No interrupt, cancellation, thread, fork or copy lets a node or its events crash, hang or mislead."""

import asyncio
import queue
from contextlib import suppress
from itertools import cycle

import pytest
import trio
import trio.testing

from pyminuteman import VIP, Backend, open_node
from pyminuteman.node import NotNow
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.interruptions import (
    at_every_point,
    hang_fails,
    in_another_thread,
    in_forked_child,
    interrupted_at,
    under_signals,
    working_threads,
)
from tests.support.open_parts import (
    cancel_a_call,
    cancel_the_block,
    check_copies,
    close_in_a_handler,
    interrupt_a_call,
    interrupt_the_block,
)

pytestmark = pytest.mark.concurrent
BACKEND = "10.0.0.5:8080"
WEIGHTS = cycle(range(1, 60_000))


def open_fake(**options):
    return open_node(name="web1", kernel=FakeKernel(), **options)


def web(weight):
    return VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 8080, weight)])


def ask(node):
    assert node.status().node.name == "web1"


def use(node):
    weight = next(WEIGHTS)
    node.set_vips([web(weight)])
    node.undrain(backend=BACKEND)
    assert node.vips()[0].backends[0].effective_weight == weight


async def use_async(node):
    weight = next(WEIGHTS)
    await node.set_vips([web(weight)])
    await node.undrain(backend=BACKEND)
    assert (await node.vips())[0].backends[0].effective_weight == weight


# Ctrl-C at every point

CALLS = {
    "status": (ask, ask, 1),
    "an attribute": (lambda node: node.endpoint, ask, 1),
    "events": (lambda node: node.events().close(), ask, 1),
    "set_vips": (lambda node: node.set_vips([web(65535)]), use, 12),
    "drain": (lambda node: node.drain(backend=BACKEND), use, 12),
}


@pytest.mark.parametrize("kind", CALLS)
def test_after_an_interrupted_call_the_next_is_right(kind):
    call, check, step = CALLS[kind]
    with hang_fails(), open_fake() as node:
        use(node)
        interrupt_a_call(node, call, check, step=step)


def test_an_interrupted_read_loses_no_event():
    with open_fake() as node:
        use(node)

        def attempt(point):
            seen = []

            def read():
                nonlocal seen
                seen = [events.receive()]

            with node.events(since=0) as events:
                was_hit = interrupted_at(point, read)
                with suppress(queue.Empty):
                    while True:
                        seen.append(events.receive_nowait())
            assert seen
            assert [event.id for event in seen] == list(range(1, len(seen) + 1))
            return was_hit

        at_every_point(attempt)


def test_an_interrupted_block_ends(tmp_path):
    interrupt_the_block(lambda: open_fake(state_directory=tmp_path), ask, NotNow, step=16)


def test_a_handler_may_end_the_block():
    close_in_a_handler(open_fake, ask, NotNow, step=12)


@pytest.mark.parametrize(("library", "step"), [("trio", 24), ("asyncio", 80)])
def test_a_cancelled_block_ends(library, step, tmp_path):
    cancel_the_block(library, lambda: open_fake(state_directory=tmp_path), lambda node: node.set_vips([]), step=step)


@pytest.mark.parametrize(("library", "step"), [("trio", 8), ("asyncio", 40)])
def test_after_a_cancelled_call_the_next_is_right(library, step):
    async def change(node):
        await node.set_vips([web(65535)])
        await node.drain(backend=BACKEND)

    cancel_a_call(library, open_fake, change, use_async, step=step)


# Threads and real signals


def test_threads_and_signals_share_a_node():
    with hang_fails(), open_fake() as node:
        use(node)

        def calls():
            node.events().close()
            node.set_vips([web(65535)])

        with working_threads(lambda: ask(node), lambda: node.endpoint):
            under_signals(calls, count=10, after_each=lambda: use(node), seconds_max=0.01)
            under_signals(lambda: node.leave_at_end, count=150, after_each=lambda: ask(node), seed=1)
            under_signals(lambda: ask(node), count=30, handler=lambda: ask(node), seed=2)


@pytest.mark.parametrize("seed", range(3))
def test_a_signal_ends_a_node_that_threads_use(seed):
    opening = open_fake()
    with hang_fails(), opening as node:
        events = node.events()

        def call():
            with suppress(NotNow):
                ask(node)

        with working_threads(call, lambda: list(events)):
            under_signals(call, count=1, handler=lambda: opening.__exit__(None, None, None), seed=seed)
        with pytest.raises(NotNow):
            ask(node)


@pytest.mark.trio
async def test_a_thread_may_read_a_trio_node_and_close_its_events():
    async def read(events):
        assert [event async for event in events if event.kind == "drained"] == []

    opened = []
    with hang_fails(), working_threads(lambda: [(node.endpoint, node.events().close()) for node in opened]):
        async with open_fake() as node, trio.open_nursery() as nursery:
            events = node.events()
            nursery.start_soon(read, events)
            await trio.testing.wait_all_tasks_blocked()
            in_another_thread(events.close)
            in_another_thread(lambda: node.events().close())
            opened.append(node)


# Forks and copies


def test_a_copy_is_the_same_node_and_a_pickle_is_refused():
    async def main():
        async with open_fake() as node:
            check_copies(node, node.events())

    trio.run(main)
    asyncio.run(main())
    with open_fake() as node:
        check_copies(node, node.events())


@pytest.mark.trio
async def test_a_forked_child_cannot_read_the_events_of_a_trio_node():
    async with open_fake() as node, node.events(since=0) as events:

        def child():
            with pytest.raises(NotNow, match="before a fork"):
                events.receive_nowait()
            events.close()

        in_forked_child(child)
