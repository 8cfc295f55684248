"""``open_node`` and ``open_membership`` under trio, under asyncio, and without an event loop."""

import asyncio
import signal
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import trio

from pyminuteman import VIP, Backend, ConfigurationError, open_node
from pyminuteman._util.nurseries import open_background
from pyminuteman._util.portal.opening import for_any_caller
from pyminuteman._util.portal.proxies import Proxy
from pyminuteman.controller.controller import RESTARTING
from pyminuteman.health.monitor import open_monitor
from pyminuteman.kv import open_store
from pyminuteman.membership import LocalProtocolError, Membership, MemberStatus, MemberUp, open_membership
from pyminuteman.node import BlockingNode, Node, NotBalanced, NotNow
from pyminuteman.node.node import parts_of
from pyminuteman.sources.push import PushSource
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.patience import PATIENT_NODE
from tests.support.waiting import until, until_async

WEB = VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 8080)])

# How a program ends

PROGRAM = """
import asyncio, signal, sys, time, trio
from pyminuteman import open_node
from pyminuteman.membership import open_membership
from pyminuteman.testing.fake_kernel import FakeKernel

what, form, how, contact = sys.argv[1:]
signal.signal(signal.SIGINT, signal.default_int_handler)
arguments = dict(name="guest", bind="127.0.0.1:0", contacts=[contact])
if what == "node":
    opening = open_node(kernel=FakeKernel(), settings={"cluster": {"name": "goodbyes"}}, **arguments)
else:
    opening = open_membership(cluster="goodbyes", **arguments)

def inside():
    print("inside", flush=True)
    sys.stdin.readline()
    if how == "error":
        raise ZeroDivisionError
    if how == "exit":
        sys.exit(3)
    print("waiting", flush=True)

async def on_trio():
    with trio.CancelScope() as scope:
        async with opening:
            await trio.to_thread.run_sync(inside)
            if how == "cancel":
                scope.cancel()
            await trio.sleep_forever()
    sys.exit(5 * scope.cancelled_caught)

async def on_asyncio():
    async with opening:
        inside()
        if how == "cancel":
            asyncio.current_task().cancel()
        await asyncio.sleep(600)

try:
    if form == "blocking":
        with opening:
            inside()
            while True:
                time.sleep(0.1)
    if form == "trio":
        trio.run(on_trio, restrict_keyboard_interrupt_to_checkpoints=True)  # as docs/library.md advises
    asyncio.run(on_asyncio())
except KeyboardInterrupt:
    sys.exit(130)
except ZeroDivisionError:
    sys.exit(4)
except asyncio.CancelledError:
    sys.exit(5)
"""
CODES = {"ctrl-c": 130, "exit": 3, "error": 4, "cancel": 5}


@pytest.mark.concurrent
@pytest.mark.trio
@pytest.mark.parametrize("what", ["node", "membership"])
@pytest.mark.parametrize(
    ("form", "how"),
    [(form, how) for form in ("trio", "asyncio", "blocking") for how in CODES if (form, how) != ("blocking", "cancel")],
)
async def test_however_a_program_ends_it_says_goodbye_and_keeps_its_exception(what, form, how):
    settings = PATIENT_NODE | {"cluster": {"name": "goodbyes"}}  # a node of another test may have had a contact at our port
    async with open_node(name="witness", bind="127.0.0.1:0", kernel=FakeKernel(), settings=settings) as witness:
        runner = parts_of(witness).runner
        command = [sys.executable, "-W", "error", "-c", PROGRAM, what, form, how, witness.endpoint]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        child = await trio.lowlevel.open_process(command, **pipes)
        try:
            with trio.fail_after(120):
                assert await child.stdout.receive_some()
                await until_async(
                    lambda: [member.status for member in runner.controller.members().values()] == [MemberStatus.ALIVE],
                    lambda: str(runner.controller.members()),
                )
                if what == "node":
                    # A new member's first entries can overtake the news of its joining, and are fetched again half a second
                    # later. Until then, the witness could not accept its goodbye, which builds on them.
                    await until_async(lambda: any(entry.owner != runner.store.me for entry in runner.store.entries()))
                await child.stdin.send_all(b"\n")
                if how == "ctrl-c":
                    while b"waiting" not in await child.stdout.receive_some():
                        pass
                    child.send_signal(signal.SIGINT)
                errors = b"".join([piece async for piece in child.stderr])
                assert (errors.decode(), await child.wait()) == ("", CODES[how])
        finally:
            child.kill()
            for pipe in (child.stdin, child.stdout, child.stderr):
                await pipe.aclose()
            await child.wait()
        if what == "node":
            await until_async(lambda: runner.store.get_all(RESTARTING))
        else:
            await until_async(lambda: [member.status for member in runner.controller.members().values()] == [MemberStatus.LEFT])


SIGNAL_THAT_WAKES_NOBODY = """
import asyncio, signal, sys, threading
from pyminuteman.membership import open_membership

async def main():
    async with open_membership(name="a", bind="127.0.0.1:0"):
        (ours,) = (thread for thread in threading.enumerate() if thread.name == "pyminuteman")
        threading.Timer(0.5, signal.pthread_kill, (ours.ident, signal.SIGINT)).start()
        await asyncio.sleep(600)

try:
    asyncio.run(main())
except KeyboardInterrupt:
    sys.exit(130)
"""


@pytest.mark.concurrent
def test_ctrl_c_ends_an_idle_asyncio_program_even_if_it_does_not_interrupt_the_main_thread():
    done = subprocess.run([sys.executable, "-c", SIGNAL_THAT_WAKES_NOBODY], capture_output=True, check=False, timeout=120)
    assert (done.stderr, done.returncode) == (b"", 130)


@pytest.mark.concurrent
@pytest.mark.parametrize(
    "program",
    [
        "open_membership(name='a', bind='127.0.0.1:0').__enter__()",
        (
            "def hold():\n  with open_membership(name='a', bind='127.0.0.1:0') as a, a.notifications():\n    yield\n"
            "held = hold(); next(held)"
        ),
        (
            "import os, sys\nwith open_membership(name='a', bind='127.0.0.1:0') as a:\n"
            "  if not (pid := os.fork()): sys.exit()\n  os.waitpid(pid, 0); a.multicast('t', b'')"
        ),
    ],
    ids=["never left", "left at shutdown", "left by a forked child"],
)
def test_a_block_that_is_not_left_in_the_usual_way_holds_no_program_up(program):
    command = [sys.executable, "-W", "ignore", "-c", f"from pyminuteman.membership import open_membership\n{program}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert (done.stderr, done.returncode) == ("", 0)


@pytest.mark.parametrize(
    "error", [ValueError(), KeyboardInterrupt(), SystemExit(3), ExceptionGroup("own", [ValueError()])], ids=repr
)
def test_the_parts_on_trio_pass_every_exception_on_as_it_is(error):
    async def main():
        async with open_membership(name="a", bind="127.0.0.1:0") as membership, open_store(membership), open_monitor():
            raise error

    with pytest.raises(type(error)) as caught:
        trio.run(main)
    assert caught.value is error


@pytest.mark.trio
async def test_an_error_of_the_block_is_not_lost_in_a_cancellation():
    async def fail():
        with trio.CancelScope() as scope:
            async with open_background() as nursery:
                nursery.start_soon(trio.sleep_forever)
                scope.cancel()
                raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        await fail()


# A part that fails


class Fragile:
    def __init__(self):
        self.broken = trio.Event()

    def break_it(self):
        self.broken.set()

    async def wait(self):
        await trio.sleep_forever()


@for_any_caller(Proxy, closed=lambda: NotNow("closed"))
async def open_fragile(opening=None, closed=None):
    part = Fragile()

    async def fail():
        await part.broken.wait()
        raise ZeroDivisionError

    try:
        if opening is not None:
            opening.set()
            await trio.sleep_forever()
        async with open_background() as nursery:
            nursery.start_soon(fail)
            yield part
    finally:
        if closed is not None:
            closed.set()


@pytest.mark.parametrize("loop", [trio, asyncio])
def test_the_failure_of_a_part_interrupts_the_block(loop):
    async def main():
        try:
            async with open_fragile() as part:
                part.break_it()
                await loop.sleep(600)
        except ZeroDivisionError:
            return loop is trio or asyncio.current_task().cancelling() == 0

    assert trio.run(main) if loop is trio else asyncio.run(main())


def test_the_failure_of_a_part_reaches_a_blocking_caller_and_the_log(caplog):
    def main():
        with open_fragile() as part:
            part.break_it()
            with pytest.raises(NotNow):
                part.wait()
            until(lambda: caplog.records, "a line in the log")

    with pytest.raises(ZeroDivisionError):
        main()
    assert "stopped because of an error" in caplog.text


def test_a_cancellation_during_the_opening_closes_what_was_opened():
    opening, closed = threading.Event(), threading.Event()

    async def enter():
        async with open_fragile(opening, closed):
            pytest.fail("it has opened")

    async def main():
        task = asyncio.create_task(enter())
        await asyncio.to_thread(opening.wait)
        for _ in range(2):  # the second must not cut the closing short
            task.cancel()
            await asyncio.sleep(0)
        await asyncio.wait([task])
        return task.cancelled(), closed.is_set()

    assert asyncio.run(main()) == (True, True)


def test_an_error_of_the_opening_arrives_as_it_is():
    async def main():
        async with open_membership(name="a", bind="nonsense"):
            pytest.fail("it has opened")

    with pytest.raises(ConfigurationError, match="bind"):
        asyncio.run(main())
    with pytest.raises(ConfigurationError, match="bind"), open_node(bind="nonsense", kernel=FakeKernel()):
        pytest.fail("it has opened")
    assert "pyminuteman" not in [thread.name for thread in threading.enumerate()]


# Calls


def test_members_talk_under_asyncio():
    async def main():
        async with open_membership(name="a", bind="127.0.0.1:0") as a, a.notifications() as notifications:
            assert isinstance(a, Membership)
            async with open_membership(name="b", bind="127.0.0.1:0", contacts=[a.me.endpoint], tags={"zone": "1"}) as b:
                async for notification in notifications:
                    if isinstance(notification, MemberUp):
                        break
                await asyncio.create_task(b.wait_joined(60))
                assert abs(a.members()[b.me.id].since - time.monotonic()) < 600  # noqa: TID251 - the same clock
                with a.subscribe("work") as packets:
                    await b.unicast(a.me.id, "work", b"hello")
                    assert (await packets.receive()).payload == b"hello"
                with pytest.raises(LocalProtocolError):
                    await b.multicast("work", bytes(10**7))
            with pytest.raises(LocalProtocolError, match="has left"):
                await b.multicast("work", b"")
            return b.me.name

    assert asyncio.run(asyncio.wait_for(main(), 120)) == "b"


class Counter:
    def __init__(self):
        self.count = 0

    def numbers(self):
        return self

    def __aiter__(self):
        return self

    async def __anext__(self):
        await trio.lowlevel.checkpoint()
        self.count += 1
        return self.count


@for_any_caller(Proxy, closed=NotNow)
async def open_counter():
    yield Counter()


def test_a_read_that_is_cancelled_loses_no_item():
    async def main():
        async with open_counter() as counter:
            numbers, seen = counter.numbers(), []
            for _ in range(20):
                reading = asyncio.ensure_future(anext(numbers))
                await asyncio.sleep(0)
                while counter.count == len(seen):  # the loop has taken the item, and asyncio has not heard of it yet
                    pass
                reading.cancel()
                seen.append(await anext(numbers))
            return seen

    assert asyncio.run(main()) == list(range(1, 21))


def test_a_node_works_under_asyncio_with_a_source_that_is_pushed_from_there():
    kernel, source = FakeKernel(), PushSource()

    async def main():
        async with open_node(kernel=kernel, sources={"inventory": source}) as node:
            assert isinstance(node, Node)
            events = node.events()
            source.push([VIP.tcp("198.18.0.2", 80, WEB.backends)])
            await asyncio.gather(
                node.set_vips(vip for vip in [WEB]), node.wait_balanced(), *(node.status() for _ in range(100))
            )
            assert len(kernel.services) == 2
            with pytest.raises(NotBalanced):
                await node.set_vips([WEB, VIP.tcp("10.200.0.1", 80)])
            async for event in events:
                if event.kind == "refused":
                    break
            reading = asyncio.ensure_future(asyncio.wait_for(drained(events), 60))
        await reading
        with pytest.raises(NotNow, match="closed"):
            await node.status()

    async def drained(events):
        return [event async for event in events]

    asyncio.run(main())


def test_of_concurrent_calls_under_asyncio_the_last_one_counts():
    kernel = FakeKernel()

    async def main():
        async with open_node(kernel=kernel) as node:
            for _ in range(10):
                vips = [WEB.with_backends([Backend("10.0.0.5", 8080, weight)]) for weight in range(1, 21)]
                await asyncio.gather(*(node.set_vips([vip]) for vip in vips))
                assert (await node.vips())[0].backends[0].effective_weight == 20

    asyncio.run(main())


def test_a_blocking_node_serves_many_threads():
    with ThreadPoolExecutor(8) as pool, open_node(name="web1", kernel=FakeKernel()) as node:
        assert isinstance(node, BlockingNode)
        reading = pool.submit(list, node.events())
        node.set_vips([WEB])
        assert {status.node.name for status in pool.map(lambda _: node.status(), range(50))} == {"web1"}
        with node.events() as closed_by_us:
            waiting = pool.submit(list, closed_by_us)
        waiting.result(60)
        node.leave_at_end = True
        assert node.leave_at_end
    assert "vip_added" in [event.kind for event in reading.result(60)]


def test_ctrl_c_interrupts_a_blocking_call():
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    interrupt = threading.Timer(0.2, signal.pthread_kill, (threading.get_ident(), signal.SIGINT))
    try:
        with open_fragile() as part, pytest.raises(KeyboardInterrupt):  # noqa: PT012 - the signal may come at any moment
            interrupt.start()
            part.wait()
    finally:
        interrupt.join()
        signal.signal(signal.SIGINT, previous)


def test_an_opening_is_entered_once():
    opening = open_counter()
    with opening:
        pass
    with pytest.raises(RuntimeError, match="entered before"), opening:
        pytest.fail("it has opened")
