"""Nodes of 0.10.0 stay members, and nothing else makes a node seal with AES-GCM."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from dataclasses import replace
from types import SimpleNamespace
from typing import ClassVar

import pytest
import trio

from pyminuteman.addresses import Endpoint
from pyminuteman.membership import Keyring, Membership, open_membership, own_record
from pyminuteman.membership.codec import pack, unpack
from pyminuteman.membership.driver import cipher_choice, node_loop, opening
from pyminuteman.membership.driver.cipher_choice import ANSWER_SECONDS, PROOF_SECONDS, CipherChoice
from pyminuteman.membership.driver.wire import Payload
from pyminuteman.membership.effects import (
    LocalStall,
    MemberDown,
    MemberLeft,
    MemberSuspect,
    MemberUnheard,
    MemberUp,
    MemberUpdated,
    Notification,
    Received,
    Send,
)
from pyminuteman.membership.messages import Heartbeat, Join, Peer, Probe, ProbeReply
from pyminuteman.membership.records import Record
from pyminuteman.membership.security.keyring import Opened, PlainRing
from pyminuteman.membership.security.sealing import SIV_BIT, Buffer, opens_siv
from tests.membership.pulses import KEY, Neighbour, Setting
from tests.membership.support import EPOCH, make_endpoint, make_record
from tests.support.memory_transport import MemoryNetwork
from tests.support.messages import node_id
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

OLDER_BOOT, LATER_BOOT = b"twelve bytes", b"eight by\xa5siv"
OLDER = replace(make_record(1), release="0.10.0")
JOIN = Send(OLDER.endpoint, (Join(1),))


class OlderRing(Keyring):
    """The keyring of 0.10.0: its boot id has no mark, and it knows only AES-GCM."""

    _boot_mark: ClassVar[bytes] = b""

    def _begin(self, boot: bytes | None = None) -> None:
        super()._begin(boot)
        self.use_gcm(is_used=True)

    def open(self, sealed: Buffer) -> Opened | None:
        return None if sealed[0] & SIV_BIT else super().open(sealed)

    def open_hello(self, sealed: Buffer) -> Opened | None:
        return None if sealed[0] & SIV_BIT else super().open_hello(sealed)


# -- the rules ---------------------------------------------------------------------------------------------------------


def make_choice() -> CipherChoice:
    return CipherChoice(Keyring([KEY], cluster="test"))


def ask(choice: CipherChoice) -> int:
    return choice.challenge(JOIN.to, make_endpoint(0), JOIN, 0.0).probe.number


def answer(number: int, boot: bytes = OLDER_BOOT) -> Received:
    return Received(boot, None, (ProbeReply(number),))


@pytest.mark.parametrize(
    ("release", "is_older"), [(None, True), ("0.9.0", True), ("0.10.1", True), ("0.11.0.dev1", False), ("1.0.0", False)]
)
def test_the_release_of_a_member_decides(release: str | None, is_older: bool) -> None:
    choice = make_choice()
    choice.note_member(MemberUp(replace(OLDER, release=release)), 0.0)
    choice.note_member(LocalStall(1.0), 0.0)
    assert choice.uses_gcm == is_older


@pytest.mark.parametrize("end", [MemberUnheard, MemberDown, MemberLeft])
def test_an_older_member_counts_while_it_is_alive_or_suspect(end: Callable[[Record], Notification]) -> None:
    choice = make_choice()
    choice.note_member(MemberUp(OLDER), 0.0)
    choice.note_member(MemberSuspect(OLDER), 0.0)
    choice.note_member(MemberUpdated(OLDER, OLDER), 0.0)
    assert choice.uses_gcm
    choice.note_member(end(OLDER), 0.0)
    choice.note_member(MemberUpdated(OLDER, OLDER), 0.0)
    assert (choice.uses_gcm, choice.has_used_gcm) == (False, True)
    choice.note_new_boot()
    assert not choice.has_used_gcm


def test_only_a_request_to_an_endpoint_without_a_live_member_may_be_lost() -> None:
    choice, upgraded = make_choice(), replace(OLDER, release="0.11.0")
    assert choice.may_be_lost(JOIN)
    assert not choice.may_be_lost(Send(JOIN.to, (Heartbeat(1, 2, 3, 4),)))
    choice.note_member(MemberUp(OLDER), 0.0)
    choice.note_member(MemberUpdated(upgraded, OLDER), 0.0)
    assert not choice.uses_gcm
    assert not choice.may_be_lost(JOIN)
    choice.note_member(MemberUpdated(replace(upgraded, endpoint=make_endpoint(2)), upgraded), 0.0)
    assert choice.may_be_lost(JOIN)


def test_only_the_timely_answer_of_an_older_process_counts() -> None:
    choice = make_choice()
    assert choice.take_answer(answer(ask(choice), LATER_BOOT), 0.0) == []
    assert choice.take_answer(answer(ask(choice) + 1), 0.0) is None
    late = ask(choice)
    choice.follow(ANSWER_SECONDS)
    assert choice.take_answer(answer(late), ANSWER_SECONDS) is None
    assert not choice.has_used_gcm

    number = ask(choice)
    assert choice.take_answer(answer(number), 0.0) == [JOIN]
    assert choice.take_answer(answer(number), 1.0) is None
    choice.follow(PROOF_SECONDS - 0.1)
    assert choice.uses_gcm
    choice.follow(PROOF_SECONDS)
    assert (choice.uses_gcm, choice.has_used_gcm) == (False, True)


def test_open_challenges_have_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cipher_choice, "_CHALLENGES_MAX", 2)
    choice = make_choice()
    numbers = [ask(choice) for _ in range(3)]
    assert [choice.take_answer(answer(number), 0.0) for number in numbers] == [None, [JOIN], [JOIN]]


def test_without_a_key_nothing_is_chosen() -> None:
    choice = CipherChoice(PlainRing(cluster="test"))
    choice.note_member(MemberUp(OLDER), 0.0)
    assert choice.is_understood_by(OLDER_BOOT)
    assert not choice.may_be_lost(JOIN)
    assert not choice.has_used_gcm


def test_the_pulse_leaves_the_probe_of_an_older_process_to_the_loop_unless_it_seals_with_gcm() -> None:
    with ExitStack() as stack:
        setting = Setting(stack, lambda: Keyring([KEY], cluster="test"))
        older = Neighbour(1, OlderRing([KEY], cluster="test"), setting.transport.bound)
        stack.callback(older.socket.close)
        older.say(Probe(1))
        assert unpack(setting.event(Payload).plain).messages == (Probe(1),)
        (plain,), _ = pack([ProbeReply(1)], None, limit=1100)
        setting.pulse.send_sealed(setting.ring.seal_once(plain), older.me.endpoint)
        assert older.hear_next(ProbeReply) == ProbeReply(1)
        setting.ring.use_gcm(is_used=True)
        older.say(Probe(2))
        assert older.hear_next(ProbeReply) == ProbeReply(2)


# -- whole nodes -------------------------------------------------------------------------------------------------------


class Cluster(MemoryNetwork):
    """Nodes of both releases, on a network that keeps what it carries."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        super().__init__(delay_seconds=(0.001, 0.001))
        self.recorded: list[tuple[bytes, Endpoint, Endpoint]] = []
        self._monkeypatch = monkeypatch

    def carry(self, datagram: bytes, sender: Endpoint, receiver: Endpoint) -> None:
        self.recorded.append((datagram, sender, receiver))
        super().carry(datagram, sender, receiver)

    @asynccontextmanager
    async def run(self, number: int, *contacts: int, older: bool = False, life: int = 0) -> AsyncIterator[Membership]:
        """A second run with the same number and life is a rollback to the start of the first."""
        patch = self._monkeypatch.setattr
        patch(opening, "time", SimpleNamespace(time=lambda: EPOCH + life))
        patch(own_record, "__version__", "0.10.0" if older else "0.11.0")
        patch(node_loop, "CipherChoice", (lambda _: CipherChoice(PlainRing(cluster="idle"))) if older else CipherChoice)
        entropy = random.Random(f"{number} {life}").randbytes  # noqa: S311 - reproducible
        async with open_membership(
            name=f"host{number}",
            transport=self.transport(Endpoint("127.0.0.1", number)),
            contacts=[Endpoint("127.0.0.1", contact) for contact in contacts],
            keyring=(OlderRing if older else Keyring)([KEY], cluster="test", entropy=entropy),
            rng=random.Random(number),  # noqa: S311 - it gives the node its id
            leave_at_end=False,
        ) as membership:
            yield membership

    def has_counted_gcm_nonces(self) -> bool:
        """Whether a later node has used GCM under its own boot id. What is sealed once has a random counter of 48 bits."""
        return any(
            datagram[0] == 0xA1 and opens_siv(datagram[5:17]) and int.from_bytes(datagram[17:25]) < 1 << 16
            for datagram, _, _ in self.recorded
        )

    async def forms(self) -> set[int]:
        self.recorded = []
        await trio.sleep(2)
        return {datagram[0] for datagram, _, _ in self.recorded}


async def agree(*members: Membership, seconds: float) -> None:
    """Wait until all see each other, and then send something over TCP from each to each."""
    await until_async(lambda: all(len(member.reachable) == len(members) for member in members), "all see all", seconds)
    for sender in members:
        for receiver in set(members) - {sender}:
            before = receiver.metrics()["bulk_received_total"]
            await sender.unicast(receiver.me.id, "jobs", bytes(5000))
            await trio.sleep(0.05)
            assert receiver.metrics()["bulk_received_total"] > before


@pytest.mark.parametrize("older_contact", [False, True])
@on_virtual_clock
async def test_the_first_request_joins_the_other_release(monkeypatch: pytest.MonkeyPatch, older_contact: bool) -> None:
    cluster = Cluster(monkeypatch)
    async with cluster.run(1, older=older_contact) as one, cluster.run(2, 1, older=not older_contact) as two:
        await agree(one, two, seconds=0.4)
        await trio.sleep(2 * PROOF_SECONDS)
        assert await cluster.forms() == {0xA1}
        await agree(one, two, seconds=0)
        assert one.me.protocol == two.me.protocol


@pytest.mark.parametrize("older_contact", [False, True])
@on_virtual_clock
async def test_a_contact_of_the_other_release_may_start_late(monkeypatch: pytest.MonkeyPatch, older_contact: bool) -> None:
    """After a request has gone unanswered, a node probes before it asks again."""
    cluster = Cluster(monkeypatch)
    async with cluster.run(2, 1, older=not older_contact) as two:
        await trio.sleep(5)
        async with cluster.run(1, older=older_contact) as one:
            await agree(one, two, seconds=1.5)


@on_virtual_clock
async def test_an_upgrade_ends_with_siv_and_a_node_can_go_back(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(monkeypatch)
    async with cluster.run(1) as one, cluster.run(2, 1) as two:
        for life, older in enumerate((True, False, True)):
            async with cluster.run(3, 1, older=older, life=life) as three:
                await agree(one, two, three, seconds=2)
                await trio.sleep(PROOF_SECONDS + 2)
                assert await cluster.forms() == {0xA1 if older else 0xA5}
                await agree(one, two, three, seconds=0)
                await trio.sleep(2)  # the streams to this process end


@on_virtual_clock
async def test_an_older_node_returns_from_a_split(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(monkeypatch)
    async with cluster.run(1) as one, cluster.run(2, 1) as two, cluster.run(3, 1, older=True) as three:
        await agree(one, two, three, seconds=2)
        cluster.isolate(three.me.endpoint)
        await trio.sleep(PROOF_SECONDS + 2)
        assert 0xA5 in await cluster.forms()
        assert not cluster.has_counted_gcm_nonces()
        cluster.mend()
        await agree(one, two, three, seconds=2)


@on_virtual_clock
async def test_later_nodes_count_no_gcm_nonce_when_they_are_alone_join_or_are_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(monkeypatch)
    async with cluster.run(2, 1) as two:
        await trio.sleep(3)
        async with cluster.run(1) as one:
            for _ in range(2):
                async with cluster.run(3, 1) as three:
                    await trio.sleep(5)
                    await agree(one, two, three, seconds=5)
    assert three.me.epoch > EPOCH, "it has noticed the rollback"
    assert not cluster.has_counted_gcm_nonces()


@on_virtual_clock
async def test_a_recording_of_a_mixed_cluster_brings_no_gcm_back(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(monkeypatch)
    async with cluster.run(1) as one, cluster.run(2, 1, older=True) as two, cluster.run(3, 2) as three:
        await agree(one, two, three, seconds=2)
    recorded, cluster.recorded = cluster.recorded, []
    async with cluster.run(1, life=1) as one, cluster.run(3, 1, 2, life=1) as three:
        await agree(one, three, seconds=2)
        for datagram, sender, _ in recorded:
            for member in (one, three):
                MemoryNetwork.carry(cluster, datagram, sender, member.me.endpoint)
            await trio.sleep(0.01)
        await trio.sleep(5)
        await agree(one, three, seconds=5)
    assert not cluster.has_counted_gcm_nonces()


@on_virtual_clock
async def test_the_doctor_of_the_older_release_gets_its_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, ring = Cluster(monkeypatch), OlderRing([KEY], cluster="test")
    doctor = cluster.transport("127.0.0.1:9")
    async with cluster.run(1) as one:
        (plain,), _ = pack([Probe(7)], Peer(node_id(9), 1, doctor.advertised), limit=1100)
        doctor.send(ring.seal(plain), one.me.endpoint)
        await trio.sleep(0.1)
        opened = ring.open(doctor.receive() or b"")
    assert opened is not None
    assert unpack(opened.plain).messages == (ProbeReply(7),)
    assert not cluster.has_counted_gcm_nonces()


@pytest.mark.parametrize("older", [False, True])
@on_virtual_clock
async def test_a_rollback_in_a_mixed_cluster_is_noticed_and_calls_for_a_new_key(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, older: bool
) -> None:
    cluster = Cluster(monkeypatch)
    async with cluster.run(1, older=not older) as one, cluster.run(2, 1, older=not older) as two:
        async with cluster.run(3, 1, older=older):
            await trio.sleep(60)
        await trio.sleep(60)
        async with cluster.run(3, 1, older=older) as three:
            await until_async(lambda: three.me.epoch > EPOCH, "it notices", 5)
            await agree(one, two, three, seconds=5)
    assert older or "change the cluster's key" in caplog.text
