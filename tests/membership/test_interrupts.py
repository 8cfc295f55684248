"""No interrupt, cancellation, thread, fork or copy lets a membership, its streams or a keyring crash, hang or mislead."""

import asyncio
import copy
import gc
import pickle
import queue
import signal
import threading
from contextlib import suppress
from itertools import count

import pytest
import trio
import trio.testing

from pyminuteman.membership import Key, Keyring, LocalProtocolError, MembershipConfig, open_membership
from tests.support.interruptions import (
    PATIENCE_SECONDS,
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
    cancel_under_asyncio,
    check_copies,
    close_in_a_handler,
    interrupt_a_call,
    interrupt_the_block,
    loop_threads,
)
from tests.support.waiting import until

pytestmark = pytest.mark.concurrent
NUMBERS = count()
FIRST, SECOND = Key(bytes(32)), Key(bytes(range(32)))


def open_member(**options):
    keyring = Keyring([FIRST], cluster="a")
    name = f"member{next(NUMBERS)}"
    return open_membership(name=name, bind="127.0.0.1:0", keyring=keyring, realtime=False, leave_at_end=False, **options)


@pytest.fixture
def pair():
    """A member, and a function that has another one send it a packet."""
    patient = MembershipConfig.wan()  # so that a busy machine breaks no link
    with open_member(config=patient) as member, open_member(config=patient, contacts=[member.me.endpoint]) as peer:
        peer.wait_joined(PATIENCE_SECONDS)
        member.wait_joined(PATIENCE_SECONDS)
        node = member.me.id
        yield member, lambda payload=b"": peer.unicast(node, "work", payload)


def use(member):
    number = str(next(NUMBERS))
    member.multicast("news", b"")
    member.update(tags={"number": number})
    assert member.me.tags == (("number", number),)


async def use_async(member):
    number = str(next(NUMBERS))
    with member.subscribe("work"):
        await member.multicast("news", b"")
        member.update(tags={"number": number})
    assert member.me.tags == (("number", number),)


# Ctrl-C at every point

CALLS = {
    "a method": lambda member: member.members(),
    "a method that waits": lambda member: member.multicast("news", b""),
    "a change": lambda member: member.change_keys([FIRST, SECOND]),
    "an attribute": lambda member: member.reachable,
    "an assignment": lambda member: setattr(member, "leave_at_end", False),
    "a subscription": lambda member: member.notifications().close(),
}


@pytest.mark.parametrize("kind", CALLS)
def test_after_an_interrupted_call_the_next_is_right(kind):
    with hang_fails(), open_member() as member:
        interrupt_a_call(member, CALLS[kind], use)


def test_a_subscription_that_nobody_holds_ends():
    with open_member() as member:
        held = []  # Python cannot protect a finalizer from an interrupt
        at_every_point(lambda point: interrupted_at(point, lambda: held.append(member.notifications())))
        held.clear()
        gc.collect()
        with open_member(contacts=[member.me.endpoint]):
            until(member.members, "a notification")
            assert member.metrics()["notifications_waiting"] == 0


def by_loop(stream):
    for packet in stream:
        return packet
    return None


READS = {
    "receive": lambda stream: stream.receive(),
    "with a timeout": lambda stream: stream.receive(timeout_seconds=PATIENCE_SECONDS),
    "receive_nowait": lambda stream: stream.receive_nowait(),
    "for": by_loop,
}


@pytest.mark.parametrize("kind", READS)
def test_an_interrupted_read_loses_no_packet(kind, pair):
    member, send = pair
    with member.subscribe("work") as packets:

        def attempt(point):
            seen = []

            def read():
                nonlocal seen
                seen = [READS[kind](packets)]

            send(b"first")
            send(b"second")
            until(lambda: len(packets) == 2, "both packets")
            was_hit = interrupted_at(point, read)
            with suppress(queue.Empty):
                while True:
                    seen.append(packets.receive_nowait())
            assert [packet.payload for packet in seen] == [b"first", b"second"]
            return was_hit

        at_every_point(attempt)


def test_a_cancelled_read_loses_no_packet(pair):
    member, send = pair
    with member.subscribe("work") as packets, asyncio.Runner() as runner:

        def attempt(point):
            seen = []

            async def read():
                seen.append(await anext(packets))

            send(b"first")
            was_hit = cancel_under_asyncio(read, runner.get_loop(), point)
            send(b"second")
            while len(seen) < 2:
                seen.append(packets.receive())
            assert [packet.payload for packet in seen] == [b"first", b"second"]
            return was_hit

        at_every_point(attempt, step=2)


def test_a_handler_may_close_a_stream_during_a_read(pair):
    member, send = pair

    def attempt(point):
        packets = member.subscribe("work")
        send()

        def read():
            with suppress(EOFError), packets:
                packets.receive()

        was_hit = interrupted_at(point, read, packets.close)
        assert list(packets) == []
        return was_hit

    at_every_point(attempt)


def test_an_interrupted_block_ends(tmp_path):
    interrupt_the_block(lambda: open_member(state_directory=tmp_path), use, LocalProtocolError, step=2)


def test_a_handler_may_end_the_block():
    close_in_a_handler(open_member, use, LocalProtocolError, step=3)


@pytest.mark.parametrize(("library", "step"), [("trio", 1), ("asyncio", 16)])
def test_a_cancelled_block_ends(library, step, tmp_path):
    cancel_the_block(library, lambda: open_member(state_directory=tmp_path), use_async, step=step)


@pytest.mark.parametrize(("library", "step"), [("trio", 1), ("asyncio", 2)])
def test_after_a_cancelled_call_the_next_is_right(library, step):
    cancel_a_call(library, open_member, use_async, use_async, step=step)


def test_trio_holds_ctrl_c_back_during_a_change():
    async def main(point):
        async with open_member() as member:

            def change():
                member.change_keys([SECOND])

            was_hit = interrupted_at(point, change, lambda: signal.raise_signal(signal.SIGINT))
            with suppress(KeyboardInterrupt):
                await trio.lowlevel.checkpoint()
                await trio.lowlevel.checkpoint()
            assert member.me.keys == (((FIRST if point == 1 else SECOND).id),)  # the first point is before the call
            return was_hit

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        at_every_point(lambda point: trio.run(main, point), step=8)
    finally:
        signal.signal(signal.SIGINT, before)


# Threads and real signals


def test_threads_and_signals_share_a_membership(pair):
    member, send = pair
    sent, seen = count(), []
    with member.subscribe("work") as packets:

        def send_and_read():
            send(b"%d" % next(sent))
            seen.append(int(packets.receive().payload))

        def calls():
            member.members()
            member.multicast("news", b"")
            member.subscribe("news").close()

        with working_threads(send_and_read, send_and_read, member.metrics):
            under_signals(calls, count=250, after_each=lambda: use(member))
            under_signals(calls, count=50, handler=lambda: use(member), seed=1)
    assert sorted(seen) == list(range(next(sent)))


@pytest.mark.parametrize("seed", range(10))
def test_a_signal_ends_a_membership_that_threads_use(seed):
    before, opening = loop_threads(), open_member()

    def close():
        opening.__exit__(None, None, None)

    with hang_fails(), opening as member:
        packets = member.subscribe("work")

        def send():
            with suppress(LocalProtocolError):
                member.multicast("news", b"")

        with working_threads(send, member.metrics, lambda: list(packets)):
            under_signals(send, count=1, handler=close, after_each=lambda: in_another_thread(close), seed=seed)
    until(lambda: loop_threads() <= before, "the end of the thread")


@pytest.mark.trio
async def test_a_thread_reads_a_trio_membership_while_it_opens_links_and_closes():
    opened = []

    def read():
        for member in opened[-2:]:
            with suppress(RuntimeError):  # a table has changed meanwhile
                member.metrics(), member.members(), member.priority, member.me

    with working_threads(read):
        for _ in range(3):
            async with open_member() as first, open_member(contacts=[first.me.endpoint]) as second:
                opened += [first, second]
                await second.wait_joined(PATIENCE_SECONDS)


@pytest.mark.trio
async def test_a_thread_may_close_the_inbox_of_a_trio_membership():
    async def read(inbox):
        with pytest.raises(trio.ClosedResourceError):
            await inbox.receive()

    with hang_fails():
        async with open_member() as member, trio.open_nursery() as nursery:
            inbox = member.subscribe("work")
            nursery.start_soon(read, inbox)
            await trio.testing.wait_all_tasks_blocked()
            in_another_thread(inbox.close)
    inbox.close()


# Forks and copies


def test_a_copy_is_the_same_membership_and_a_pickle_is_refused():
    async def main():
        async with open_member() as member:
            check_copies(member, member.notifications(), member.subscribe("work"))

    trio.run(main)
    asyncio.run(main())
    with open_member() as member:
        check_copies(member, member.notifications())


def test_a_child_that_is_forked_during_calls_gets_errors_and_may_close():
    opening = open_member()
    with opening as member, member.subscribe("work") as packets:

        def child():
            for call in (member.members, packets.receive, packets.receive_nowait, lambda: use(member)):
                with pytest.raises(LocalProtocolError, match="before a fork"):
                    call()
            packets.close()
            opening.__exit__(None, None, None)

        with working_threads(member.metrics):
            for _ in range(3):
                in_forked_child(child)
        use(member)


# Keyrings


def keyring(is_native):
    ring = Keyring([FIRST], cluster="a")
    if is_native:
        ring.native()
    return ring


both_lanes = pytest.mark.parametrize("is_native", [False, True])


@both_lanes
@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy, lambda ring: pickle.loads(pickle.dumps(ring))])  # noqa: S301
def test_a_copy_of_a_keyring_has_nonces_of_its_own(duplicate, is_native):
    ring = keyring(is_native)
    ring.install(SECOND)
    other = duplicate(ring)
    assert other.boot != ring.boot
    assert other.key_ids == ring.key_ids
    assert ring.open(other.seal(b"text")).plain == b"text"


@both_lanes
def test_a_keyring_in_a_child_has_nonces_of_its_own_even_after_an_interrupt(is_native):
    ring, reader = keyring(is_native), keyring(is_native=False)
    boot = ring.boot

    def attempt(point):
        def child():
            interrupted_at(point, lambda: ring.seal(b""))
            assert reader.open(ring.native().seal(None, b"")).boot != boot

        in_forked_child(child)
        return point < 40  # a new boot id takes fewer

    with working_threads(lambda: ring.seal(b"")):
        at_every_point(attempt, step=4)


@both_lanes
def test_an_interrupted_change_of_keys_is_whole_or_absent(is_native):
    def attempt(point):
        ring, reader = keyring(is_native), Keyring([FIRST, SECOND], cluster="a")
        was_hit = interrupted_at(point, lambda: ring.replace([SECOND]))
        assert ring.key_ids in [(FIRST.id,), (SECOND.id,)]
        in_another_thread(lambda: ring.seal(b""))
        assert reader.open(ring.seal(b"")).key_id == ring.key_ids[0]
        return was_hit

    at_every_point(attempt)


@both_lanes
def test_threads_and_signals_share_a_keyring(is_native):
    ring, reader, sealed = keyring(is_native), Keyring([FIRST, SECOND], cluster="a"), []

    def seal():
        plain = b"%d" % threading.get_ident()
        sealed.append((plain, ring.seal(plain)))

    def rotate():
        ring.replace([SECOND])
        ring.replace([FIRST])

    with working_threads(seal, rotate):
        under_signals(seal, count=20)
        under_signals(seal, count=20, handler=seal)
    for plain, datagram in sorted(sealed, key=lambda pair: pair[1][17:25]):  # by counter; the reader refuses one twice
        assert reader.open(datagram).plain == plain
