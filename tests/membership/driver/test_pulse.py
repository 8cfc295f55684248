"""The pulse on real sockets, beside a neighbour that is this test.

The tests cover what it says, what it answers, when it wakes the loop, when it is silent.
"""

import errno
import os
import random
import select
import socket
import struct
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import pairwise
from math import inf

import pytest
import trio

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.codec import pack, unpack
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.driver import pulse as pulse_module
from pyminuteman.membership.driver.pulse import Pulse, options_of
from pyminuteman.membership.driver.transport import NetworkTransport
from pyminuteman.membership.driver.wire import Differs, Event, Payload, Silent
from pyminuteman.membership.errors import KeyringError
from pyminuteman.membership.messages import (
    DisconnectReason,
    Heartbeat,
    IndirectProbe,
    IndirectReply,
    Peer,
    Probe,
    ProbeReply,
    RecordRequest,
    Records,
)
from pyminuteman.membership.security.keyring import Key, Keyring, PlainRing, Ring
from pyminuteman.membership.security.sealing import COUNTER_MAX
from tests.membership.pulses import CONFIG, HASTY, KEY, LOOPBACK, Neighbour, Setting
from tests.membership.support import make_record
from tests.support.messages import node_id
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.quiet

hasty = pytest.mark.parametrize("config", [HASTY], ids=["hasty"])


@pytest.fixture
def config() -> MembershipConfig:
    return CONFIG


@pytest.fixture(params=["sealed", "plain"])
def setting(request: pytest.FixtureRequest, config: MembershipConfig, monkeypatch: pytest.MonkeyPatch) -> Iterator[Setting]:
    def ring() -> Ring:
        return Keyring([KEY], cluster="test") if request.param == "sealed" else PlainRing(cluster="test")

    monkeypatch.setattr(pulse_module, "SILENCE_SECONDS", 3600.0)  # a test is a loop that seldom responds
    with ExitStack() as stack:
        yield Setting(stack, ring, config=config)


def test_heartbeats_go_at_their_pace_and_echo_what_came(setting: Setting) -> None:
    began = time.perf_counter()
    other = setting.neighbour()
    sender, first = other.hear()
    assert sender == Peer(setting.node.me.id, setting.node.me.epoch, setting.node.me.endpoint), (
        "until it is known that we are known"
    )
    assert first == Heartbeat(1, 0, first.held_100us, setting.node.table_hash)  # type: ignore[union-attr]
    other.say(Heartbeat(9, 1, 0, setting.node.table_hash))
    beats: list[tuple[Peer | None, Heartbeat]] = []
    # A test that has stalled reads old heartbeats. It has caught up when one echoes its last answer.
    while len(beats) < 20 or beats[-1][1].echo != beats[-2][1].number + 10:
        assert time.perf_counter() < began + PATIENCE_SECONDS, beats[-5:]
        sender, beat = other.hear_next_of(Heartbeat)
        beats.append((sender, beat))
        other.say(Heartbeat(beat.number + 10, beat.number, 0, setting.node.table_hash), named=False)
    assert time.perf_counter() - began > 0.8 * len(beats) * CONFIG.heartbeat_interval_seconds
    assert options_of(CONFIG).interval == CONFIG.heartbeat_interval_seconds, "tests/contracts has the pace on a virtual clock"
    assert [beat.number for _, beat in beats] == list(range(beats[0][1].number, beats[0][1].number + len(beats)))
    # Only a stall makes it name itself again, and never within an interval of an answer.
    assert beats[-1][0] is None or setting.pulse.metrics()["pulse_stalls_total"]
    interval = CONFIG.heartbeat_interval_seconds * 1e4
    assert {sender for sender, beat in beats if beat.echo and beat.held_100us < interval} == {None}
    echoes = [beat.echo - before.number for (_, before), (_, beat) in pairwise(beats)]
    assert max(echoes) == 10, "less where this test was late"
    assert setting.pulse.take() is None, "nothing to decide"
    assert 0 < setting.pulse.detector.state(0).round_trips[0] < time.perf_counter() - began


@pytest.mark.parametrize("config", [MembershipConfig(timeout_min_seconds=30.0, timeout_max_seconds=30.0)], ids=["turns"])
def test_the_round_is_stated_at_first_and_then_to_a_neighbour_that_states_its_own(setting: Setting) -> None:
    alone, bundled, earlier = (setting.neighbour(number) for number in (1, 2, 3))
    assert earlier.hear_next(Heartbeat).round_ms == 200
    alone.say(Heartbeat(9, 0, 0, setting.node.table_hash, 700))
    setting.pulse.detector.heartbeat(bundled.me.id, Heartbeat(9, 0, 0, 0, 700), 0)
    until(lambda: alone.hear_next(Heartbeat).round_ms == 300, "a round of three turns")
    until(lambda: bundled.hear_next(Heartbeat).round_ms == 300, "the same after a heartbeat that the loop has read")

    def is_plain() -> bool:
        earlier.say(Heartbeat(9, 0, 0, setting.node.table_hash))
        return earlier.hear_next(Heartbeat).round_ms == 0

    until(is_plain, "a heartbeat without the round")


def test_a_new_neighbour_is_greeted_when_the_loop_has_said_yes(setting: Setting) -> None:
    """It would take an earlier heartbeat for a stranger's, and say that there is no link."""
    one = setting.neighbour(watched=False)
    setting.pulse.detector.watch(one.me, one.ring.boot, 60.0, 0)
    one.socket.settimeout(0.1)
    with pytest.raises(TimeoutError):
        one.hear()
    one.socket.settimeout(PATIENCE_SECONDS)
    assert setting.pulse.take() is None, "for the loop asks when it has said what it had to say"
    assert isinstance(one.hear()[1], Heartbeat)


def test_news_that_wait_for_the_loop_come_before_a_table_that_differs_and_once(setting: Setting) -> None:
    """The news may be the difference; and of each node only the newest is left when the loop comes late."""
    one, two = setting.neighbour(1), setting.neighbour(2)
    time.sleep(CONFIG.repair_after_seconds / 3)  # from then on, a new neighbour's difference is reported
    for version in range(1, 4):
        for each in (one, two):
            each.say(Records((make_record(9, version=version).encode(),)), named=False)
            each.say(Heartbeat(version, 0, 0, setting.node.table_hash ^ 1))
            each.has_been_heard()
    events = setting.events(0.05)
    payloads = [event for event in events if isinstance(event, Payload)]
    assert [unpack(payload.plain).messages for payload in payloads] == [(Records((make_record(9, version=3).encode(),)),)]
    assert payloads[0].boot == one.ring.boot, "the first that brought it"
    assert [type(event) for event in events] == [Payload, Differs, Differs]


def test_news_of_a_neighbour_that_the_loop_has_dropped_are_anothers(setting: Setting) -> None:
    one, two = setting.neighbour(1), setting.neighbour(2)
    for each in (one, two):
        each.say(Records((make_record(9).encode(),)), named=False)
        each.has_been_heard()
        if each is one:
            setting.pulse.detector.unwatch(one.me.id)
    assert setting.event(Payload).boot == two.ring.boot


def gossip_delay(setting: Setting, neighbour: Neighbour, *, urgent: bool = False, catch_up: bool = False) -> float:
    """Seconds until a record is sent that was queued while the loop had unread input."""
    neighbour.say(RecordRequest((node_id(9),)))
    neighbour.has_been_heard()
    began = time.perf_counter()
    setting.pulse.gossip.add(make_record(9).encode(), node_id(9), 0, urgent=urgent)
    while catch_up and setting.pulse.take():
        pass
    neighbour.hear_next(Records)
    return time.perf_counter() - began


@pytest.mark.parametrize(("urgent", "hold"), [(False, 0.2), (True, 0.03)])
def test_gossip_waits_for_a_busy_loop_but_not_for_ever(setting: Setting, urgent: bool, hold: float) -> None:
    assert gossip_delay(setting, setting.neighbour(), urgent=urgent) >= hold


@pytest.mark.parametrize("reason", ["urgent", "catch_up"])
def test_gossip_goes_sooner_when_urgent_or_when_the_loop_catches_up(setting: Setting, reason: str) -> None:
    neighbour = setting.neighbour()
    until(lambda: gossip_delay(setting, neighbour, **{reason: True}) < 0.2, "one is sooner than held gossip can ever be")


def test_a_heartbeat_queued_for_the_loop_measures_no_round_trip(setting: Setting) -> None:
    other = setting.neighbour()
    other.hear_next(Heartbeat)
    setting.pulse.detector.heartbeat(other.me.id, Heartbeat(9, 1, 0, 0), 0)
    assert {other.hear_next(Heartbeat).echo for _ in range(3)} == {0}
    assert setting.pulse.detector.state(0).round_trips == ()


def test_probes_are_answered_without_the_loop(setting: Setting) -> None:
    one, stranger = setting.neighbour(), setting.neighbour(2, watched=False)
    me = setting.node.me.id
    for each in (one, stranger):
        each.say(Probe(77))
        assert each.hear_next(ProbeReply) == ProbeReply(77)
        each.say(IndirectProbe(78, me))
        assert each.hear_next(IndirectReply) == IndirectReply(78, me)
    stranger.say(IndirectProbe(79, one.me.id))
    assert stranger.hear_next(IndirectReply) == IndirectReply(79, one.me.id)
    assert setting.pulse.take() is None


@pytest.mark.parametrize(
    "config",
    [replace(CONFIG, timeout_min_seconds=0.6, timeout_max_seconds=60, timeout_stretched_max_seconds=60)],
    ids=["quiet"],
)
def test_an_indirect_probe_waits_for_a_quiet_neighbour(setting: Setting, config: MembershipConfig) -> None:
    """Without a measured round trip, the timeout is the geometric mean of its bounds: 6 s."""
    one, stranger = setting.neighbour(), setting.neighbour(2, watched=False)
    one.hear_next(Heartbeat)
    time.sleep(config.timeout_min_seconds * 1.2)  # its silence: who was heard later than that is vouched for at once
    stranger.say(IndirectProbe(5, one.me.id))
    one.hear_next(Probe)
    one.say(ProbeReply(1))
    assert stranger.hear_next(IndirectReply) == IndirectReply(5, one.me.id)


def test_other_messages_are_passed_to_the_loop(setting: Setting) -> None:
    one, stranger = setting.neighbour(), setting.neighbour(2, watched=False)
    for each, named, messages in (
        (one, False, (RecordRequest((node_id(5),)),)),
        (one, True, (Heartbeat(1, 0, 0, 0), RecordRequest((node_id(5),)))),
        (stranger, False, (Heartbeat(1, 0, 0, 0),)),
        (stranger, True, (IndirectProbe(1, node_id(5)),)),
        (stranger, True, (ProbeReply(1 << 31),)),
    ):
        each.say(*messages, named=named)
        payload = setting.event(Payload)
        assert payload.boot == each.ring.boot
        assert unpack(payload.plain) == (each.me if named else None, messages, 0)
        assert payload.size > len(payload.plain)


def test_a_table_wakes_the_loop_only_when_it_stays_different(setting: Setting) -> None:
    one = setting.neighbour()
    ours = setting.node.table_hash

    def reported(number: int, table_hash: int) -> list[Event]:
        one.say(Heartbeat(number, 0, 0, table_hash))
        one.has_been_heard()
        return [event for event in iter(setting.pulse.take, None) if isinstance(event, Differs)]

    assert reported(1, ours) == []
    time.sleep(CONFIG.repair_after_seconds)
    assert reported(2, ours ^ 1) == []
    time.sleep(CONFIG.repair_after_seconds)
    assert reported(3, ours ^ 2) == [Differs(one.me.id, ours ^ 2)]
    assert reported(4, ours) == [Differs(one.me.id, ours)], "the end of a difference that has lasted"
    assert reported(5, ours) == reported(6, ours ^ 1) == []


def test_helpers_are_replaced_later_unless_there_are_too_few(setting: Setting, monkeypatch: pytest.MonkeyPatch) -> None:
    enough, short = setting.neighbour(1).me, setting.neighbour(2).me
    asked: list[NodeId] = []

    def helpers(neighbour: NodeId) -> list[Peer]:
        asked.append(neighbour)
        return [short] * CONFIG.indirect_probes if neighbour == enough.id else [enough]

    def asked_at(now: float, *, changed: bool) -> set[NodeId]:
        asked.clear()
        if changed:
            setting.node.update(now, tags={"at": str(now)})
        setting.pulse.follow(setting.node, now)
        return set(asked)

    monkeypatch.setattr(setting.node, "helpers", helpers)
    assert asked_at(0.1, changed=True) == {enough.id, short.id}
    assert asked_at(0.2, changed=True) == {short.id}
    assert asked_at(1.0, changed=False) == {enough.id, short.id}
    assert asked_at(2.0, changed=False) == set()


def test_a_neighbour_that_has_moved_is_spoken_to_where_it_is_now(setting: Setting) -> None:
    one = setting.neighbour()
    one.say(Heartbeat(1, 0, 0, setting.node.table_hash))
    one.hear_next(Heartbeat)
    there = setting.neighbour(watched=False)
    there.ring = one.ring
    setting.pulse.detector.heard(there.me, 0)
    there.say(Heartbeat(2, 0, 0, setting.node.table_hash))
    assert there.hear_next(Heartbeat)
    there.has_been_heard()
    assert setting.pulse.take() is None, "it is known by its new address"


def test_news_say_who_we_are_to_a_neighbour_that_may_not_know_us(setting: Setting) -> None:
    one = setting.neighbour()
    for known in (False, True):
        if known:
            one.say(Heartbeat(1, 0, 0, setting.node.table_hash))
            one.has_been_heard()
        setting.pulse.gossip.add_own(setting.node.me.encode(), 0, urgent=True, members=2)
        sender, _ = one.hear_next_of(Records)
        assert (sender is None) == known


@hasty
def test_a_silent_neighbour_is_probed_and_then_told_of(setting: Setting) -> None:
    one = setting.neighbour()
    for _ in range(2):
        one.hear_next(Probe)
    assert setting.event(Silent) == Silent(one.me.id, DisconnectReason.FAILED)
    assert setting.pulse.detector.state(0).confirmations == 1
    assert setting.pulse.detector.is_doubtful(one.me.id)
    setting.pulse.detector.unwatch(one.me.id)
    assert not setting.pulse.detector.is_doubtful(one.me.id)


@hasty
def test_a_verdict_that_the_loop_comes_late_for_counts_no_longer(setting: Setting) -> None:
    """It stood still, and the neighbour was heard meanwhile."""
    one = setting.neighbour()
    time.sleep(1.2)  # it has been silent for long by now, and that waits to be taken
    one.say(Heartbeat(1, 0, 0, setting.node.table_hash))
    one.has_been_heard()
    assert setting.pulse.take() is None


def test_the_pulse_sends_only_while_the_loop_responds(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pulse_module, "SILENCE_SECONDS", 0.5)
    monkeypatch.setattr(pulse_module, "_TICK_SECONDS", 0.1)
    with ExitStack() as stack:
        setting = Setting(stack, lambda: PlainRing(cluster="test"), config=HASTY)
        one = setting.neighbour()
        one.socket.settimeout(0.3)

        def is_silent() -> bool:
            with suppress(TimeoutError):
                while True:
                    one.hear()
                    one.say(Heartbeat(1, 0, 0, setting.node.table_hash))
            return bool(setting.pulse.metrics()["pulse_silences_total"])

        until(is_silent)
        is_silent()  # reads what came just before
        one.say(Probe(1))
        with pytest.raises(TimeoutError):
            one.hear()
        assert setting.pulse.metrics()["pulse_silences_total"] == 1
        one.socket.settimeout(PATIENCE_SECONDS)
        began, events = time.perf_counter(), []

        def is_back() -> object:
            events.extend(setting.events(0.05))  # the loop responds again
            return select.select([one.socket], [], [], 0)[0]

        until(is_back)
        assert one.hear()[0] is not None, "it says who it is, for the others have given it up"
        is_blamed = any(isinstance(event, Silent) for event in events)
        assert not is_blamed or time.perf_counter() - began > HASTY.timeout_min_seconds, "not for the time of our own silence"


@pytest.mark.trio
async def test_the_loop_is_woken_by_events_and_once_in_a_while(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pulse_module, "_TICK_SECONDS", 0.2)
    monkeypatch.setattr(pulse_module, "next_tick", lambda: inf)  # the loop's own tick may be due at any moment
    with ExitStack() as stack:
        began = trio.current_time()
        setting = Setting(stack, lambda: PlainRing(cluster="test"))
        while setting.pulse.take():
            pass
        with trio.fail_after(PATIENCE_SECONDS):
            await setting.pulse.wait(began + 3600)
        assert trio.current_time() - began > 0.1

        monkeypatch.setattr(pulse_module, "_TICK_SECONDS", 3600.0)
        monkeypatch.setattr(pulse_module, "SILENCE_SECONDS", 7200.0)
        setting = Setting(stack, lambda: PlainRing(cluster="test"))
        while setting.pulse.take():
            pass
        with trio.fail_after(PATIENCE_SECONDS):
            await setting.pulse.wait(trio.current_time() + 0.05)
            setting.neighbour(watched=False).say(RecordRequest((node_id(5),)))
            await setting.pulse.wait(trio.current_time() + 3600)
        assert setting.event(Payload)


def counters_on(listener: Neighbour, count: int) -> list[tuple[bytes, int]]:
    """Boot and counter of that many datagrams, which with the key make the nonce."""
    return [struct.unpack_from(">5x12sQ", listener.socket.recv(10_000)) for _ in range(count)]


def test_no_nonce_is_used_twice_however_many_speak() -> None:
    """The thread with its heartbeats, the loop, another thread, the ring by itself, and a second pulse of the same ring."""
    ring = Keyring([KEY], cluster="test", next_counter=100)
    first = ring.seal(b"before there was a pulse")
    with ExitStack() as stack:
        one, two = (Setting(stack, lambda: ring) for _ in range(2))
        listener = Neighbour(1, Keyring([KEY], cluster="test"), one.transport.bound)
        stack.callback(listener.socket.close)
        listener.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        for each in (one, two):
            each.pulse.detector.watch(listener.me, listener.ring.boot, 0.05, 0)

        def speak(pulse: Pulse) -> None:
            for _ in range(500):
                pulse.send(b"\x01payload", listener.me.endpoint)

        threads = [threading.Thread(target=speak, args=(each.pulse,)) for each in (one, two, one)]
        for thread in threads:
            thread.start()
        alone = [struct.unpack_from(">5x12sQ", ring.seal(b"alone")) for _ in range(500)]
        for thread in threads:
            thread.join()
        heard = counters_on(listener, 1500)
    used = [struct.unpack_from(">5x12sQ", first), *alone, *heard]
    assert {boot for boot, _ in used} == {ring.boot}
    assert len(set(used)) == len(used) == 2001


def test_the_pulse_stops_sending_when_its_counter_is_exhausted() -> None:
    with ExitStack() as stack:
        setting = Setting(stack, lambda: Keyring([KEY], cluster="test", next_counter=COUNTER_MAX - 2))
        one = setting.neighbour(watched=False)
        for _ in range(2 + 1):
            setting.pulse.send(b"\x01payload", one.me.endpoint)
        with pytest.raises(KeyringError, match="restart it"):
            setting.pulse.send(b"\x01payload", one.me.endpoint)


def test_keys_that_change_are_changed_for_the_pulse(setting: Setting) -> None:
    if not isinstance(setting.ring, Keyring):
        with pytest.raises(KeyringError):
            setting.ring.install(KEY)
        return
    new = Key(bytes(32))
    one = setting.neighbour()
    setting.ring.install(new)
    one.say(Heartbeat(1, 0, 0, setting.node.table_hash))
    assert isinstance(one.ring, Keyring)
    one.ring.install(new)
    one.ring.use(new.id)
    one.say(RecordRequest((node_id(5),)))
    assert setting.event(Payload)
    setting.ring.use(new.id)
    setting.ring.remove(KEY.id)
    while True:  # the first that is sealed with the new one
        opened = one.ring.open(one.socket.recv(10_000))
        assert opened
        if opened.key_id == new.id:
            break
    refused = Keyring([KEY], cluster="test").seal(b"\x01\x92\x02\x01")
    one.throw(refused)
    one.has_been_heard()
    _ = setting.pulse.counters  # which brings those of the ring up to date
    assert setting.ring.counters["unknown_key"] == 1


def test_the_pulse_survives_arbitrary_datagrams(setting: Setting) -> None:
    """Noise, authentic nonsense, and what is cut off anywhere."""
    one = setting.neighbour()
    rng = random.Random(5)  # noqa: S311
    (payload,), _ = pack([IndirectProbe(1 << 40, node_id(3))], one.me, limit=1100)
    for number in range(3000):
        kind = number % 3
        if kind == 0:
            one.throw(rng.randbytes(rng.randrange(120)))
            continue
        cut = payload[: rng.randrange(len(payload) + 1)] if kind == 1 else payload
        changed = bytearray(cut)
        for _ in range(rng.randrange(3)):
            if changed:
                changed[rng.randrange(len(changed))] = rng.randrange(256)
        one.throw(one.ring.seal(bytes(changed)))
        if number % 100 == 0:
            setting.events(0.001)
    setting.events(0.05)
    one.say(Probe(4))
    assert one.hear_next(ProbeReply)


def test_a_loop_that_does_not_take_payloads_loses_the_later_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pulse_module, "SILENCE_SECONDS", 3600.0)
    with ExitStack() as stack:
        setting = Setting(stack, lambda: PlainRing(cluster="test"))
        one = setting.neighbour(watched=False)
        for number in range(10_000):
            one.say(RecordRequest((node_id(5),)))
            if number % 100 == 0:
                one.has_been_heard()  # so that the socket's buffer loses none
        one.has_been_heard()
        assert setting.pulse.metrics()["payloads_unread_total"] > 0
        assert len(setting.events(0)) == 8192


def test_what_the_network_refuses_is_counted(setting: Setting) -> None:
    setting.pulse.send(b"\x01payload", Endpoint("::1", 9))
    assert setting.pulse.counters.unsent == {"EAFNOSUPPORT": 1}
    setting.pulse.send(b"\x01payload", setting.transport.bound)
    assert setting.pulse.counters.datagrams_sent == 1


def test_both_families_on_one_socket() -> None:
    with ExitStack() as stack:
        transport = NetworkTransport(Endpoint("::", 0), dual_stack=True, contacts=[Endpoint("127.0.0.1", 1)])
        stack.callback(transport.close)
        pulse = Pulse(transport, PlainRing(cluster="test"), CONFIG, node_id(0), realtime=False)
        stack.callback(pulse.close)
        for family, address in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
            listener = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            listener.bind((address, 0))
            listener.settimeout(PATIENCE_SECONDS)
            pulse.send(b"\x01payload", Endpoint(address, listener.getsockname()[1]))
            assert listener.recv(100).endswith(b"payload")


def test_without_a_thread_there_is_no_pulse(monkeypatch: pytest.MonkeyPatch) -> None:
    class Lib:
        pmm_pulse_start = staticmethod(lambda *_: -errno.EAGAIN)

    monkeypatch.setattr(pulse_module, "lib", Lib)
    with ExitStack() as stack:
        transport = NetworkTransport(LOOPBACK)
        stack.callback(transport.close)
        with pytest.raises(OSError, match=f"cannot start the failure detector's thread: {os.strerror(errno.EAGAIN)}"):
            Pulse(transport, PlainRing(cluster="test"), CONFIG, node_id(0))


def test_a_closed_pulse_can_still_be_queried() -> None:
    with ExitStack() as stack:
        setting = Setting(stack, lambda: PlainRing(cluster="test"))
        one = setting.neighbour()
        one.hear_next(Heartbeat)
        for _ in range(2):
            setting.pulse.close()
        setting.pulse.send(b"\x01payload", one.me.endpoint)
        assert setting.pulse.counters.unsent == {"EBADF": 1}
        assert setting.pulse.detector.state(0).confirmations == 0
        assert setting.pulse.detector.is_unsure(one.me.id)
        setting.pulse.detector.unwatch(one.me.id)
        assert setting.pulse.take() is None


def test_the_detector_reports_no_freed_memory() -> None:
    """glibc overwrites what is freed (mallopt(3), M_PERTURB), so that stale values show."""
    program = """
import trio
from pyminuteman.membership import open_membership

async def main():
    async with open_membership(name="one", bind="127.0.0.1:0", realtime=False) as one:
        async with open_membership(name="two", bind="127.0.0.1:0", contacts=[one.me.endpoint], realtime=False):
            while not one.active_view or not one.metrics()["round_trip_seconds"]:
                await trio.sleep(0.05)
            print(one.metrics()["round_trip_seconds"], one.metrics()["answer_timeout_seconds"])

trio.run(main)
"""
    environment = {**os.environ, "GLIBC_TUNABLES": "glibc.malloc.tcache_count=0:glibc.malloc.perturb=69"}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, check=True, timeout=60)
    assert [0 < float(seconds) < 60 for seconds in done.stdout.split()] == [True, True]


def test_a_longer_stall_is_allowed_at_once_and_for_a_while_after_its_reason_has_gone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pulse_module, "SILENCE_SECONDS", 0.2)
    monkeypatch.setattr(pulse_module, "_TICK_SECONDS", 0.05)
    with ExitStack() as stack:
        setting = Setting(stack, lambda: PlainRing(cluster="test"), config=HASTY)
        pulse = setting.pulse
        pulse.allow_stalls(100, now=0)
        pulse.take()
        before = pulse.metrics()["pulse_silences_total"]
        pulse.allow_stalls(0, now=1)
        pulse.follow(setting.node, 100)
        time.sleep(0.6)
        assert pulse.metrics()["pulse_silences_total"] == before
        pulse.follow(setting.node, 201)
        until(lambda: pulse.metrics()["pulse_silences_total"] > before)
