"""What the guide promises of reopening, readiness, limits and removals, with whole memberships."""

from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import pytest
import trio

from pyminuteman.addresses import Endpoint, HostPort
from pyminuteman.kv import Add, AddElement, Assign, Remove, SharedKey, StoreLimits, StoreUnavailable, open_store
from pyminuteman.kv.gossip import first_sync
from pyminuteman.kv.gossip.opening import running_store
from pyminuteman.membership import Key, Keyring, MembershipConfig, open_membership
from pyminuteman.membership.driver.contacts import Contacts
from tests.support.memory_transport import MemoryNetwork
from tests.support.virtual_time import on_virtual_clock

CONFIG, IDS, HITS = SharedKey.register("config"), SharedKey.set("ids"), SharedKey.counter("hits")


def at(number):
    return Endpoint("127.0.0.1", number)


class Members:
    def __init__(self, stack):
        self.stack, self.network = stack, MemoryNetwork(delay_seconds=(0.0002, 0.001))

    async def add(self, number, contacts=(1,), **more):
        dice = Random(number)  # noqa: S311 - reproducible
        transport = self.network.transport(at(number))
        opening = open_membership(name=f"n{number}", transport=transport, contacts=list(map(at, contacts)), rng=dice, **more)
        return await self.stack.enter_async_context(opening)

    async def store(self, number, contacts=(1,), config=None, **more):
        return await self.stack.enter_async_context(open_store(await self.add(number, contacts, config=config), **more))

    async def ready(self, count, **more):
        stores = [await self.store(number, **more) for number in range(1, count + 1)]
        for store in stores:
            await store.wait_ready(10)
        return stores

    def block_tcp(self):
        async def refuse(*_):
            await trio.sleep(0.1)
            raise ConnectionRefusedError

        self.network.open_stream = refuse


@asynccontextmanager
async def members():
    async with AsyncExitStack() as stack:
        yield Members(stack)


@on_virtual_clock
async def test_a_store_that_is_opened_again_loses_nothing_and_nobody_notices():
    async with members() as cluster:
        (other,) = await cluster.ready(1)
        membership = await cluster.add(2)
        await trio.sleep(3)
        with membership.notifications() as notifications:
            for run in range(3):
                async with open_store(membership) as store:
                    await store.put_own(f"run{run}", b"")
                    await store.update(HITS, Add(1))
                    await store.update(IDS, AddElement(b"%d" % run))
                    await trio.sleep(0.05)  # too short for a comparison
                    assert [entry.key for entry in other.entries()] == [f"run{run}"]
            assert not len(notifications)
        assert (other.read(HITS), len(other.read(IDS))) == (3, 3)


@on_virtual_clock
async def test_newcomers_that_have_joined_each_other_find_the_cluster_before_they_are_ready():
    async with members() as cluster:
        (first,) = await cluster.ready(1)
        await first.update(CONFIG, Assign(b"tuned"))
        await trio.sleep(60)  # until the multicast is no longer offered
        cluster.network.isolate(at(1))
        newcomers = [await cluster.add(number, (1, 2, 3)) for number in (2, 3)]
        await newcomers[0].wait_joined()
        cluster.network.mend()
        async with open_store(newcomers[0]) as one, open_store(newcomers[1]) as two:
            for store in one, two:
                await store.wait_ready(10)
                assert store.read(CONFIG) == b"tuned"


async def first_read(store, reads):
    await store.wait_ready(70)
    reads.append(store.read(CONFIG))


@pytest.mark.parametrize(
    ("contacts", "view_size", "silent_seconds"),
    [([(1, 2, 3), (1, 2, 3)], 7, 55), ([(1, 3), (2,), (3,)], 7, 4), ([(1, 3), (2,), (3,), (4,), (5,)], 3, 4)],
    ids=["both list it", "only one lists it", "not all are neighbours"],
)
@on_virtual_clock
async def test_newcomers_wait_for_a_silent_contact_and_get_its_data(contacts, view_size, silent_seconds):
    async with members() as cluster:
        config, reads = MembershipConfig(active_view_size=view_size), []
        (first,) = await cluster.ready(1, config=config)
        await first.update(CONFIG, Assign(b"tuned"))
        await trio.sleep(60)  # until the multicast is no longer offered
        for number in range(2, 2 + len(contacts)):
            cluster.network.cut(at(1), at(number))
        stores = [await cluster.store(number, listed, config) for number, listed in enumerate(contacts, 2)]
        async with trio.open_nursery() as nursery:
            for store in stores:
                nursery.start_soon(first_read, store, reads)
            await trio.sleep(silent_seconds)
            assert {store.problem for store in stores} == {first_sync.UNMET_CONTACT.format(at(1))}
            cluster.network.mend()
        assert reads == [b"tuned"] * len(stores)


@on_virtual_clock
async def test_the_wait_for_a_contact_that_never_comes_ends_after_a_minute_however_many_join():
    async with members() as cluster:
        stores = [await cluster.store(number, (1, 2, 3)) for number in (2, 3)]
        with pytest.raises(StoreUnavailable, match=f"after 58 s: .* for {at(1)},"):
            await stores[0].wait_ready(58)
        stores.append(await cluster.store(4, (1, 2, 3)))
        await trio.sleep(5)
        assert [(store.is_complete, store.problem) for store in stores] == [(True, "")] * 3


@on_virtual_clock
async def test_a_new_cluster_is_ready_when_its_last_member_has_come():
    async with members() as cluster:
        stores = [await cluster.store(number, (1, 2, 3)) for number in (1, 2)]
        await trio.sleep(3)
        stores.append(await cluster.store(3, (1, 2, 3)))
        await trio.sleep(1.5)
        assert all(store.is_complete for store in stores)


@pytest.mark.parametrize("other", ["has saved data", "has no contacts"])
@on_virtual_clock
async def test_a_newcomer_does_not_wait_for_a_contact_beside_a_member_that(other):
    async with members() as cluster:
        first = await cluster.store(1, () if other == "has no contacts" else (2, 3))
        first._replica.first_sync.has_saved = other == "has saved data"
        await (await cluster.store(2, (1, 3))).wait_ready(2)


@on_virtual_clock
async def test_a_node_waits_for_no_contact_and_does_not_end_the_wait_of_a_program():
    async with members() as cluster:
        program = await cluster.store(2, (1, 3))
        async with running_store(await cluster.add(3, (1, 2)), is_of_node=True) as of_node:
            await of_node.wait_ready(2)
            await trio.sleep(5)
            assert not program.is_complete


@on_virtual_clock
async def test_a_contact_that_answers_at_another_address_than_it_announces_is_met():
    async with members() as cluster:
        stores = [await cluster.store(1, (12,)), await cluster.store(2, (11,))]
        carry, forwarded = cluster.network.carry, {at(11): at(1), at(12): at(2)}
        cluster.network.carry = lambda datagram, sender, to: carry(datagram, sender, forwarded.get(to, to))
        for store in stores:
            await store.wait_ready(4)


@on_virtual_clock
async def test_a_name_is_waited_for_until_it_resolves_to_members(monkeypatch):
    name, addresses = HostPort("peers.example", 3), []

    async def resolve(contacts, name):
        contacts._resolved[name] = tuple(addresses)

    monkeypatch.setattr(Contacts, "_resolve", resolve)
    async with members() as cluster:
        other, membership = await cluster.store(1, (2,)), await cluster.add(2)
        await membership.join([name])
        store = await cluster.stack.enter_async_context(open_store(membership))
        await trio.sleep(3)
        assert other.problem == first_sync.UNMET_CONTACT.format("peers.example:3 (no address)")
        addresses += [at(2), at(3), Endpoint("::1", 3)]
        await trio.sleep(3)
        assert store.problem == first_sync.UNMET_CONTACT.format(f"peers.example:3 ({at(3)})")
        await cluster.store(3)
        await store.wait_ready(2)


@on_virtual_clock
async def test_without_tcp_a_program_waits_and_says_why_and_a_node_goes_on():
    async with members() as cluster:
        (first,) = await cluster.ready(1)
        await first.update(CONFIG, Assign(bytes(5000)))
        cluster.block_tcp()
        store = await cluster.store(2)
        with pytest.raises(StoreUnavailable, match="open for TCP"):
            await store.wait_ready(30)
        async with running_store(await cluster.add(3), is_of_node=True) as of_node:
            await of_node.wait_ready(8)
            await trio.sleep(60)
            assert not store.is_complete, "a node that has given up is no source of the cluster's data"
        del cluster.network.open_stream
        await store.wait_ready(60)
        assert store.read(CONFIG) == bytes(5000)


@on_virtual_clock
async def test_a_member_that_loses_its_link_during_the_transfer_does_not_take_itself_for_alone():
    async with members() as cluster:
        (first,) = await cluster.ready(1)
        await first.update(CONFIG, Assign(bytes(5000)))
        cluster.block_tcp()
        store = await cluster.store(2)
        store._replica.first_sync.has_saved = True
        await trio.sleep(1)
        cluster.network.isolate(at(2))
        await trio.sleep(20)
        assert store.problem == first_sync.INTERRUPTED
        await store.wait_ready(15)


@on_virtual_clock
async def test_the_problem_names_neighbours_without_a_store():
    async with members() as cluster:
        await cluster.add(1)
        store = await cluster.store(2)
        await trio.sleep(5)
        assert (store.is_complete, store.problem) == (False, first_sync.NO_STORE)


@pytest.mark.trio
async def test_only_the_file_of_a_run_that_was_ready_stands_in_for_the_contacts(tmp_path):
    options = {"path": tmp_path / "store.db", "alone_seconds": 0}
    async with members() as cluster:
        lonely, first = await cluster.add(2), await cluster.add(3, ())
        for _ in range(2):
            async with open_store(lonely, **options) as store:
                await store.put_own("key", b"1")
                with pytest.raises(StoreUnavailable, match="no saved data"):
                    await store.wait_ready(0.2)
        for membership in first, lonely:
            async with open_store(membership, **options) as store:
                await store.wait_ready(60)


@pytest.mark.trio
@pytest.mark.parametrize(("bind", "contact"), [("127.0.0.1", "127.0.0.1"), ("0.0.0.0", "127.0.1.1")])  # noqa: S104 - with a key
async def test_a_contact_that_is_the_member_under_another_address_is_not_waited_for(bind, contact):
    with trio.socket.socket() as probe:
        await probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    places = {"bind": f"{bind}:{port}", "advertise": "127.0.0.9", "contacts": [f"{contact}:{port}"]}
    places["keyring"] = Keyring([Key.generate()], cluster="test")
    async with open_membership(name="a", **places) as membership, open_store(membership, alone_seconds=0) as store:
        await store.wait_ready(60)
        assert not store.problem


@on_virtual_clock
async def test_counts_that_add_up_beyond_their_limits_agree():
    async with members() as cluster:
        stores = await cluster.ready(3, limits=StoreLimits(shared_keys_max=5, entries_max=5))
        for number, store in enumerate(stores, 1):
            cluster.network.isolate(at(number))
            for key in (f"{number}/{serial}" for serial in range(5)):
                await store.put_own(key, b"")
                await store.update(SharedKey.counter(key), Add(1))
        cluster.network.mend()
        await trio.sleep(30)
        assert [(len(store.entries()), len(store.shared()), store.problem) for store in stores] == [(15, 15, "")] * 3


@on_virtual_clock
async def test_what_is_refused_delays_no_readiness_and_shows_until_it_has_gone(caplog):
    async with members() as cluster:
        (first,) = await cluster.ready(1)
        await first.change_own({"a": b"", "b": b""})
        await first.update(CONFIG, Assign(bytes(5000)))
        store = await cluster.store(2, limits=StoreLimits(own_keys_max=1, shared_keys_max=1, shared_value_max_bytes=256))
        await store.wait_ready(5)
        for _ in range(50):
            assert store.problem.startswith("the members' copies differ, because ")
            await trio.sleep(1)
        assert caplog.text.count("copies differ") == 1
        await first.update(CONFIG, Remove())
        await first.delete_own("a")
        await trio.sleep(20)
        assert (store.problem, store.entries()) == ("", first.entries())


@on_virtual_clock
async def test_a_value_that_the_membership_cannot_carry_shows_too():
    async with members() as cluster:
        store = await cluster.store(1, config=MembershipConfig(payload_max_bytes=2000))
        await store.wait_ready()
        await store.update(CONFIG, Assign(bytes(5000)))
        assert "payload_max_bytes" in store.problem
