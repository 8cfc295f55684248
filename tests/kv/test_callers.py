"""The store in a plain ``with`` and under asyncio, with the rules for threads, closing, interrupts and forks."""

import asyncio
import copy
import pickle
import queue
import threading
from contextlib import ExitStack, suppress
from functools import partial

import pytest
import trio

from pyminuteman.errors import NoTrioLoop
from pyminuteman.kv import (
    Add,
    BlockingStore,
    GossipStore,
    SharedKey,
    StoreClosed,
    StoreDatabaseError,
    StoreError,
    StoreUnavailable,
    export_store,
    import_store,
    open_store,
)
from pyminuteman.membership import open_membership
from tests.support.interruptions import (
    at_every_point,
    hang_fails,
    in_another_thread,
    in_forked_child,
    interrupted_at,
    under_signals,
    working_threads,
)
from tests.support.patience import PATIENT_CONFIG
from tests.support.waiting import PATIENCE_SECONDS, until

HITS = SharedKey.counter("hits")


def member(name="a", **more):
    return open_membership(name=name, bind="127.0.0.1:0", config=PATIENT_CONFIG, **more)


def test_a_blocking_program_writes_reads_and_watches():
    with member() as a, open_store(a, alone_seconds=0) as first:
        assert isinstance(first, BlockingStore)
        first.wait_ready(PATIENCE_SECONDS)
        assert first.update(HITS, Add(2)) == 2
        with member("b", contacts=[a.me.endpoint]) as b, open_store(membership=b) as second, second.watch("k") as watch:
            second.wait_ready(PATIENCE_SECONDS)
            assert (second.read(HITS), second.problem, second.is_complete) == (2, "", True)
            assert next(watch).everything
            with pytest.raises(queue.Empty):
                watch.receive_nowait()
            first.put_own("key", b"1")
            assert watch.receive(timeout_seconds=PATIENCE_SECONDS).own == {"key"}
            assert second.get_all("key") == {first.me: b"1"}
            assert export_store(second) == export_store(first)
        assert list(watch) == []
    with pytest.raises(StoreClosed):
        first.put_own("key", b"2")
    assert first.own() == {"key": b"1"}


def test_a_program_on_asyncio_does_the_same():
    async def main():
        async with asyncio.timeout(PATIENCE_SECONDS), member() as a, open_store(a, alone_seconds=0) as first:
            assert isinstance(first, GossipStore)
            await first.wait_ready()
            await asyncio.gather(*(first.update(HITS, Add(1)) for _ in range(20)))
            async with member("b", contacts=[a.me.endpoint]) as b, open_store(b) as second, second.watch() as watch:
                await second.wait_ready()
                assert second.read(HITS) == 20
                assert (await anext(watch)).everything
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(watch), 0.01)
                exported = export_store(first)
                await first.update(HITS, Add(1))
                assert (await anext(watch)).shared == {HITS}
                await import_store(second, exported)
                assert second.read(HITS) == 20

    asyncio.run(main())


def test_the_wait_for_a_contact_that_is_down_ends_and_says_why():
    with member("gone") as gone:
        contact = gone.me.endpoint
    waits_in_vain = pytest.raises(StoreUnavailable, match="Start one of its contacts")
    with member(contacts=[contact]) as a, open_store(a, alone_seconds=0) as store, waits_in_vain:
        store.wait_ready(0.3)


def test_the_errors_of_opening_reach_the_caller_and_leave_the_membership_running(tmp_path):
    with member() as a:
        with pytest.raises(StoreDatabaseError), open_store(a, path=tmp_path):
            pass
        with open_store(a) as store:
            with pytest.raises(StoreError, match="open store already"), open_store(a):
                pass
            store.put_own("key", b"1")
            with pytest.raises(TypeError, match="async with"):
                asyncio.run(import_store(store, export_store(store)))
    with pytest.raises(StoreClosed), open_store(a):
        pass


def test_trio_on_only_one_side_is_refused_with_advice():
    async def under_trio(blocking):
        with pytest.raises(NoTrioLoop, match="open both with 'async with'"):
            async with open_store(blocking):
                pass
        async with member("b") as own:
            with pytest.raises(NoTrioLoop, match="open both with 'async with'"), open_store(own):
                pass

    with member() as a:
        trio.run(under_trio, a)


def test_a_membership_that_ends_first_closes_its_store_in_good_order(tmp_path):
    with hang_fails(), ExitStack() as outer:
        with member(state_directory=tmp_path) as a:
            store = outer.enter_context(open_store(a, path=tmp_path / "store.db"))
            store.update(HITS, Add(1))
            watch = store.watch()
        assert [changes.everything for changes in watch] in ([], [True])
        with pytest.raises(StoreClosed):
            store.update(HITS, Add(1))
    with member(state_directory=tmp_path) as a, open_store(a, path=tmp_path / "store.db") as store:
        assert store.read(HITS) == 1


def test_closing_from_another_thread_ends_a_wait():
    with hang_fails(), member() as a:
        opening = open_store(a, alone_seconds=3600)
        store = opening.__enter__()
        closer = threading.Timer(0.05, opening.__exit__, (None, None, None))
        closer.start()
        with pytest.raises(StoreClosed):
            store.wait_ready()
        closer.join()
        opening.__exit__(None, None, None)


def test_forks_and_copies_get_errors_that_say_why():
    with member() as a, open_store(a) as store, store.watch() as watch:

        def child():
            for call in (store.own, partial(store.put_own, "a", b"1"), store.watch, watch.receive_nowait):
                with pytest.raises(StoreClosed, match="fork"):
                    call()

        in_forked_child(child)
        for copied in (copy.deepcopy, pickle.dumps):
            with pytest.raises(TypeError):
                copied(store)
        assert store.update(HITS, Add(1)) == 1


def test_after_an_interrupt_at_any_point_of_a_block_the_next_store_works():
    with member() as a:

        def block():
            with open_store(a) as store, store.watch() as watch:
                store.put_own("key", b"1")
                next(watch)

        def opens():
            # An interrupt in the first step of ``__exit__`` leaves the closing to a finalizer.
            with suppress(StoreError):
                block()
                return True
            return False

        def attempt(point):
            was_reached = interrupted_at(point, block)
            in_another_thread(partial(until, opens))
            return was_reached

        at_every_point(attempt)


def test_threads_take_turns_under_signals():
    with member() as a, open_store(a) as store:
        done = []

        def add():
            store.update(HITS, Add(1))
            done.append(1)

        def write_and_read():
            store.change_own({"a": b"1", "b": b"1"})
            assert len(store.entries()) == 2

        with working_threads(add, add):
            under_signals(write_and_read, count=100, after_each=write_and_read, seconds_max=0.01)
        assert store.read(HITS) == len(done)
