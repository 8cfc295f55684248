"""A node that was rolled back rejoins and its writes count. Silence or a replay renews nothing.

The snapshot in these tests is taken as the process starts. So a rollback is a second process with the same id, clock and random
bytes, which gives it the same epoch, boot id and counters.
"""

import random
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.kv import GossipStore, open_store
from pyminuteman.membership import Key, Keyring, Membership, MembershipConfig, open_membership
from pyminuteman.membership.codec import unpack
from pyminuteman.membership.driver import opening, rollback
from pyminuteman.membership.driver.rollback import TOPIC, Report, Rollbacks, read_report
from pyminuteman.membership.messages import Probe, Records, Unicast
from pyminuteman.membership.security.keyring import PlainRing, Ring
from pyminuteman.membership.security.replay import BEHIND_MAX, WINDOW, Seen
from tests.membership.support import EPOCH, START, make_endpoint, make_node, make_record, received
from tests.support.memory_transport import MemoryNetwork
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import PATIENCE_SECONDS, until_async

KEY = Key(bytes(range(32)))
BOOT = b"boot of them"
SECONDS = 5.0
"""How long a node may take to be back, on the virtual clock."""
Make = Callable[..., Ring]


def restored(size: int) -> bytes:
    """The random bytes of a machine that has just been restored."""
    return b"r" * size


# -- the rings ---------------------------------------------------------------------------------------------------------


@pytest.fixture(params=["sealed", "plain", "sealed in C", "plain in C"])
def ring(request: pytest.FixtureRequest) -> Make:
    def make(**settings: Any) -> Ring:
        made = (
            Keyring([KEY], cluster="test", **settings) if "sealed" in request.param else PlainRing(cluster="test", **settings)
        )
        if "in C" in request.param:
            made.native()
        return made

    return make


@pytest.mark.parametrize("lost", [1, 5, 3 * WINDOW])
@pytest.mark.parametrize("since", [1, 20])
def test_a_rollback_is_proved_even_after_the_counter_has_caught_up(ring: Make, lost: int, since: int) -> None:
    peer, before, after = ring(), ring(boot=BOOT), ring(boot=BOOT)
    for _ in range(lost):
        assert peer.open(before.seal(b"in the lost time"))
    assert peer.take_behind() == []
    for _ in range(since):
        peer.open(after.seal(b"after the rollback"))
    (seen,) = peer.take_behind()
    assert after.is_rolled_back(*seen)
    assert not before.is_rolled_back(*seen)
    assert not ring().is_rolled_back(*seen), "it names another process"
    assert peer.take_behind() == []


def test_a_repeated_counter_is_noted_although_it_had_gone_to_another_peer(ring: Make) -> None:
    peer, before, after = ring(), ring(boot=BOOT), ring(boot=BOOT)
    before.seal(b"to another peer")
    peer.open(before.seal(b"to this peer"))
    assert peer.open(after.seal(b"after the rollback"))
    assert [after.is_rolled_back(*seen) for seen in peer.take_behind()] == [True]


@pytest.mark.parametrize("since", [0, WINDOW - 1, WINDOW, 3 * WINDOW])
def test_late_and_replayed_datagrams_prove_nothing(ring: Make, since: int) -> None:
    peer, sender = ring(), ring()
    first, second = sender.seal(b"first"), sender.seal(b"second")
    for number in range(since):
        sender.seal(b"%d" % number)
    peer.open(second)
    for datagram in (first, first, second):
        peer.open(datagram)
        assert [sender.is_rolled_back(*seen) for seen in peer.take_behind()] == [False]


def test_few_senders_are_noted_at_a_time_and_the_others_later(ring: Make) -> None:
    peer = ring()
    datagrams = [ring().seal(b"once") for _ in range(BEHIND_MAX + 1)]
    for datagram in datagrams * 3:
        peer.open(datagram)
    assert len({seen.boot for seen in peer.take_behind()}) == BEHIND_MAX
    peer.open(datagrams[-1])
    assert len(peer.take_behind()) == 1


def test_a_renewed_ring_is_heard_again_and_still_refuses_replays(ring: Make) -> None:
    peer, before, after = ring(), ring(boot=BOOT), ring(boot=BOOT)
    for _ in range(5):
        peer.open(before.seal(b"lost"))
        peer.open_hello(before.seal_hello(b"lost")[1])
    datagram, (_, hello) = peer.seal(b"once"), peer.seal_hello(b"once")
    assert after.open(datagram)
    assert after.open_hello(hello)
    assert peer.open(after.seal(b"again")) is None
    assert peer.open_hello(after.seal_hello(b"again")[1]) is None
    (seen,) = peer.take_behind()

    after.renew(b"salt")
    for opened in (peer.open(after.seal(b"new")), peer.open_hello(after.seal_hello(b"new")[1])):
        assert opened is not None
        assert opened.boot == after.boot != BOOT
    assert after.open(datagram) is None
    assert after.open_hello(hello) is None
    assert not after.is_rolled_back(*seen), "one rollback renews once"


# -- the rules ---------------------------------------------------------------------------------------------------------


class Reporter:
    """Node 0, and the datagrams of other processes that reach it twice."""

    def __init__(self) -> None:
        self.node, self.ring = make_node(0), PlainRing(cluster="test")
        self.node.start(START)
        self.rollbacks = Rollbacks(self.node, self.ring)

    def hear_twice(self, number: int | None, *, epoch: int = EPOCH) -> None:
        sender = PlainRing(cluster="test")
        datagram = sender.seal(b"twice")
        self.ring.open(datagram)
        self.rollbacks.note_sender(received(number or 0, boot=sender.boot, epoch=epoch, named=number is not None))
        self.ring.open(datagram)

    def told(self, now: float) -> list[Endpoint]:
        return [send.to for send in self.rollbacks.reports(now)]


def test_only_a_known_sender_that_is_behind_is_told_and_at_most_once_a_second() -> None:
    reporter = Reporter()
    reporter.rollbacks.note_sender(received(3))
    reporter.hear_twice(None)
    reporter.hear_twice(1)
    assert reporter.told(START) == [make_endpoint(1)]
    reporter.hear_twice(2)
    assert reporter.told(START + 0.9) == []
    assert reporter.told(START + 1) == [make_endpoint(2)]
    assert reporter.told(START + 2) == []


def test_the_sender_that_has_been_silent_for_longest_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(rollback, "_SENDERS_MAX", 2)
    reporter = Reporter()
    for number in (1, 2, 3):
        reporter.hear_twice(number)
    assert reporter.told(START) == [make_endpoint(2), make_endpoint(3)]


@pytest.mark.parametrize(("heard", "gossiped"), [(9, 5), (5, 9)])
def test_a_report_has_the_latest_epoch_that_was_heard_or_gossiped(heard: int, gossiped: int) -> None:
    reporter = Reporter()
    reporter.hear_twice(1)
    reporter.rollbacks.note_sender(received(1, epoch=EPOCH + heard))
    reporter.rollbacks.note_sender(received(2, epoch=EPOCH + 50))
    reporter.node.handle(received(2, Records((make_record(1, epoch=EPOCH + gossiped).encode(),))), START)
    (send,) = reporter.rollbacks.reports(START)
    report = read_report(send.messages[0])
    assert report is not None
    assert report.epoch == EPOCH + 9


@pytest.mark.parametrize(("known", "wall", "taken"), [(-5, 0, 1), (30, 0, 31), (30, 3600, 3600)])
def test_the_new_epoch_is_above_all_known_ones_and_follows_the_clock(known: int, wall: int, taken: int) -> None:
    reporter = Reporter()
    reporter.rollbacks.rejoin(Report(Seen(BOOT, 1, bytes(16)), EPOCH + known, bytes(16)), START + wall)
    assert reporter.node.me.epoch == EPOCH + taken


def test_a_report_may_grow_but_a_short_one_is_ignored() -> None:
    report = Report(Seen(BOOT, 7, b"t" * 16), EPOCH, b"s" * 16)
    payload = report.message().payload
    assert read_report(Unicast(TOPIC, payload + b"later")) == report
    for message in (Unicast(TOPIC, payload[:-1]), Unicast("another", payload), Probe(1)):
        assert read_report(message) is None


def test_a_node_that_has_left_neither_reports_nor_rejoins() -> None:
    reporter = Reporter()
    reporter.hear_twice(1)
    proof = received(1, Report(Seen(reporter.ring.boot, 99, bytes(16)), EPOCH, bytes(16)).message())
    assert reporter.rollbacks.proof_in(proof)
    reporter.node.leave(START)
    assert reporter.rollbacks.proof_in(proof) is None
    assert reporter.told(START) == []


# -- whole nodes with their stores -------------------------------------------------------------------------------------


class Host(NamedTuple):
    membership: Membership
    store: GossipStore
    ring: Keyring


class Cluster:
    """Hosts that stay, and host 0, which is rolled back. Without ``network`` they use real sockets on loopback."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, network: MemoryNetwork | None, **settings: Any) -> None:
        self.others: list[Host] = []
        self.network = network
        self._monkeypatch = monkeypatch
        self._settings = settings
        self._patience = SECONDS if network else PATIENCE_SECONDS
        self._endpoints: dict[int, Endpoint] = {}

    @asynccontextmanager
    async def run(self, number: int, *, wall: int = EPOCH, entropy: Callable[[int], bytes] = restored) -> AsyncIterator[Host]:
        self._monkeypatch.setattr(opening, "time", SimpleNamespace(time=lambda: wall))
        endpoint = self._endpoints.get(number, Endpoint("127.0.0.1", 0))
        where: dict[str, Any] = {"transport": self.network.transport(endpoint)} if self.network else {"bind": endpoint}
        ring = Keyring([KEY], cluster="test", entropy=entropy)
        async with (
            open_membership(
                name=f"host{number}",
                contacts=[host.membership.me.endpoint for host in self.others[:1]],
                keyring=ring,
                rng=random.Random(number),  # noqa: S311 - it gives the node its id
                leave_at_end=False,
                **where,
                **self._settings,
            ) as membership,
            open_store(membership) as store,
        ):
            self._endpoints[number] = membership.me.endpoint
            yield Host(membership, store, ring)

    @asynccontextmanager
    async def of(self, count: int) -> AsyncIterator[Cluster]:
        """Run all hosts but host 0."""
        async with AsyncExitStack() as stack:
            for number in range(1, count):
                entropy = random.Random(-number).randbytes  # noqa: S311 - reproducible
                self.others.append(await stack.enter_async_context(self.run(number, entropy=entropy)))
            yield self

    async def write(self, host: Host, **entries: bytes) -> None:
        """Write entries one by one, and wait until they are all that the others have of this host."""
        for key, value in entries.items():
            await host.store.put_own(key, value)

        def copies() -> list[dict[str, bytes]]:
            return [{entry.key: entry.value for entry in other.store.entries()} for other in self.others]

        await until_async(lambda: all(copy == entries for copy in copies()), lambda: str(copies()), self._patience)
        await until_async(lambda: len(host.membership.reachable) == len(self.others) + 1, "it sees all", self._patience)


def in_memory(monkeypatch: pytest.MonkeyPatch, **settings: Any) -> Cluster:
    return Cluster(monkeypatch, MemoryNetwork(delay_seconds=(0.0002, 0.001)), **settings)


def rollbacks_in(caplog: pytest.LogCaptureFixture) -> int:
    return sum("rolled back to a snapshot" in message for message in caplog.messages)


@pytest.mark.parametrize(
    ("hosts", "lost", "away"), [(2, 1, 0), (2, 150, 3600), (3, 1, 0), (3, 20, 5), (3, 120, 5), (10, 1, 0), (10, 20, 5)]
)
@on_virtual_clock
async def test_the_writes_after_a_rollback_replace_those_of_the_lost_time(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, hosts: int, lost: float, away: float
) -> None:
    async with in_memory(monkeypatch).of(hosts) as cluster:
        async with cluster.run(0) as host:
            await cluster.write(host, backend=b"lost", added=b"lost")
            await trio.sleep(lost)
        await trio.sleep(away)
        async with cluster.run(0) as host:
            await cluster.write(host, backend=b"restored")
            await cluster.write(host, backend=b"later")
            await trio.sleep(10)
            assert rollbacks_in(caplog) == 1
            assert "change the cluster's key" not in caplog.text
            assert {other.membership.me.epoch for other in cluster.others} == {EPOCH}


@on_virtual_clock
async def test_a_node_that_the_others_have_forgotten_rejoins(monkeypatch: pytest.MonkeyPatch) -> None:
    async with in_memory(monkeypatch, config=replace(MembershipConfig(), forget_after_seconds=60)).of(3) as cluster:
        async with cluster.run(0) as host:
            await cluster.write(host, backend=b"lost", added=b"lost")
            await trio.sleep(120)
        await trio.sleep(100)
        assert [len(other.membership.members()) for other in cluster.others] == [1, 1]
        async with cluster.run(0) as host:
            await cluster.write(host, backend=b"restored")


@pytest.mark.parametrize("lost", [2, 120])
@on_virtual_clock
async def test_a_snapshot_may_be_older_than_a_restart(monkeypatch: pytest.MonkeyPatch, lost: float) -> None:
    async with in_memory(monkeypatch).of(3) as cluster:
        async with cluster.run(0):
            await trio.sleep(lost)
        async with cluster.run(0, wall=EPOCH + 500, entropy=bytes) as host:
            await cluster.write(host, backend=b"lost", added=b"lost")
        async with cluster.run(0) as host:
            await cluster.write(host, backend=b"restored")
            await trio.sleep(10)
            assert host.membership.me.epoch > EPOCH + 500
            assert not host.ring.boot.startswith(restored(8)), "it would go on repeating counters"


@on_virtual_clock
async def test_each_rollback_to_one_snapshot_ends_with_another_boot_id_and_epoch(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    boots, epochs = set(), set()
    async with in_memory(monkeypatch).of(3) as cluster:
        for life in range(4):
            async with cluster.run(0) as host:
                await cluster.write(host, **{f"life{life}": b"written"})
                await trio.sleep(20)
                boots.add(host.ring.boot)
                epochs.add(host.membership.me.epoch)
    assert (len(boots), len(epochs), rollbacks_in(caplog)) == (4, 4, 3)


@pytest.mark.concurrent
@pytest.mark.trio
async def test_a_node_rejoins_on_real_sockets(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    async with Cluster(monkeypatch, None).of(3) as cluster:
        async with cluster.run(0) as host:
            await cluster.write(host, backend=b"lost", added=b"lost")
        async with cluster.run(0) as host:
            await cluster.write(host, backend=b"restored")
    assert rollbacks_in(caplog) == 1


class Recorder(MemoryNetwork):
    """A network that keeps what it carries, to send it again."""

    def __init__(self) -> None:
        super().__init__(delay_seconds=(0.001, 0.001))  # a datagram that is overtaken would cause a report too
        self.recorded: list[tuple[bytes, Endpoint, Endpoint]] = []

    def carry(self, datagram: bytes, sender: Endpoint, receiver: Endpoint) -> None:
        self.recorded.append((datagram, sender, receiver))
        super().carry(datagram, sender, receiver)

    async def replay(self, recorded: list[tuple[bytes, Endpoint, Endpoint]], seconds: int) -> None:
        """Send all of these again, five times a second."""
        for _ in range(5 * seconds):
            for datagram in recorded:
                super().carry(*datagram)
            await trio.sleep(0.2)

    def reports(self) -> int:
        listener, count = Keyring([KEY], cluster="test"), 0
        for datagram, _, _ in self.recorded:
            opened = listener.open(datagram)
            count += sum(read_report(message) is not None for message in unpack(opened.plain).messages) if opened else 0
        return count


@on_virtual_clock
async def test_replays_renew_nothing_and_cause_no_flood_even_if_they_are_reports(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    network = Recorder()
    async with Cluster(monkeypatch, network).of(2) as cluster:
        async with cluster.run(0):
            await trio.sleep(3)
        async with cluster.run(0) as host:
            await cluster.write(host, backend=b"restored")
            await trio.sleep(2)
            assert network.reports() > 0, "the recording has the report that proved the rollback"
            me = host.membership.me.epoch, host.ring.boot

            recorded, network.recorded = network.recorded, []
            await network.replay(recorded, seconds=10)
            # The recording has three boot ids, and each may be told once a second.
            assert 0 < network.reports() <= 3 * 11
            await network.replay(list(network.recorded), seconds=10)
            await trio.sleep(2)
            network.recorded = []
            await trio.sleep(10)
            assert network.reports() == 0, "reports do not cause further ones"
            assert (host.membership.me.epoch, host.ring.boot) == me
            assert cluster.others[0].membership.me.epoch == EPOCH
    assert rollbacks_in(caplog) == 1


@pytest.mark.parametrize("seconds", [0.5, 5, 200])
@on_virtual_clock
async def test_a_node_that_was_only_silent_renews_nothing_even_if_old_datagrams_arrive_after_it(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, seconds: float
) -> None:
    network = Recorder()
    async with Cluster(monkeypatch, network).of(3) as cluster, cluster.run(0) as host:
        await cluster.write(host, backend=b"before")
        network.isolate(host.membership.me.endpoint)
        await trio.sleep(seconds)
        network.mend()
        late, network.recorded = network.recorded[-100:], []
        await network.replay(late, seconds=3)
        await cluster.write(host, backend=b"after")
        assert network.reports() > 0
        assert {each.membership.me.epoch for each in (host, *cluster.others)} == {EPOCH}
    assert rollbacks_in(caplog) == 0
