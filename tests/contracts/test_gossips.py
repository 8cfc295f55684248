"""The two that pass records on, in Python and in C: what the same news leads to is the same."""

import errno
from collections.abc import Iterator, Sequence
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st

from pyminuteman._util.packing import packb
from pyminuteman.membership.codec import pack, unpack
from pyminuteman.membership.messages import Records
from pyminuteman.membership.protocol.gossip import Gossip
from pyminuteman.membership.records import EncodedRecord
from pyminuteman.membership.security.native_lane import ffi, lib
from tests.membership.support import CONFIG, EPOCH, START, make_endpoint, make_peer, sends
from tests.support.messages import node_id

PEERS = [make_peer(number) for number in (1, 2, 3)]
ME = node_id(0)
Sent = dict[bytes, set[EncodedRecord]]


def word(number: int, version: int = 1, epoch: int = EPOCH, body: bytes = b"body") -> EncodedRecord:
    return EncodedRecord(node_id(number), epoch, version, body)


class Table:
    """What a census does with records: it takes those that are newer, and hands them on."""

    def __init__(self) -> None:
        self._known: dict[bytes, tuple[int, int]] = {}

    def is_newer(self, record: EncodedRecord) -> bool:
        if (record.epoch, record.version) <= self._known.get(record.id, (0, 0)):
            return False
        self._known[record.id] = record.epoch, record.version
        return True


class InPython:
    def __init__(self) -> None:
        self._gossip = Gossip(CONFIG)
        self._table = Table()

    def hear(self, records: Sequence[EncodedRecord], source: int, now: float, *, urgent: bool) -> None:
        for record in records:
            if self._table.is_newer(record):
                self._gossip.add(record, node_id(source), now, urgent=urgent)
            else:
                self._gossip.mark_known(record, node_id(source))

    def own(self, record: EncodedRecord, now: float, *, urgent: bool, members: int) -> None:
        self._gossip.add_own(record, now, urgent=urgent, members=members)

    def due(self, now: float) -> Sent:
        if min(self._gossip._due, self._gossip._own_due) > now:
            return {}
        names = {make_endpoint(number): node_id(number) for number in (1, 2, 3)}
        sent: Sent = {}
        for send in sends(self._gossip.flush(now, PEERS, lambda _: False)):
            for message in send.messages:
                assert isinstance(message, Records)
                sent.setdefault(names[send.to], set()).update(message.records)
        return sent


def records_in(message: bytes) -> tuple[EncodedRecord, ...]:
    (found,) = unpack(b"\x01" + message).messages
    assert isinstance(found, Records)
    return found.records


class InC:
    def __init__(self, room: int = 1100) -> None:
        made = ffi.new("struct pmm_gossip **")
        assert lib.pmm_gossip_new(made, CONFIG.gossip_batch_seconds, CONFIG.gossip_urgent_seconds, ME) == 0
        self._gossip = ffi.gc(made[0], lib.pmm_gossip_free)
        self._table = Table()
        self._room = room
        self.passed: list[EncodedRecord] = []
        for peer in PEERS:
            lib.pmm_gossip_link(self._gossip, peer.id)

    def bring(self, source: int, now: float, *records: EncodedRecord) -> int:
        """A neighbour's message of these: whether any is news."""
        (payload,), _ = pack([Records(records)], None, limit=9000)
        return lib.pmm_gossip_receive(self._gossip, node_id(source), payload[1:], len(payload) - 1, now)  # type: ignore[no-any-return]

    def news(self, source: int, now: float) -> tuple[EncodedRecord, ...]:
        """What a neighbour has brought and the loop not taken."""
        out = ffi.new("uint8_t[]", 9000)
        size = lib.pmm_gossip_news(self._gossip, node_id(source), out, 9000, now)
        return records_in(bytes(ffi.buffer(out, size))) if size else ()

    def hear(self, records: Sequence[EncodedRecord], source: int, now: float, *, urgent: bool) -> None:
        self.bring(source, now, *records)
        for record in self.news(source, now):
            self.passed.append(record)
            assert self._table.is_newer(record)
            self.add(record, source, now, urgent=urgent)

    def add(self, record: EncodedRecord, source: int, now: float, *, urgent: bool) -> None:
        element = packb(record)
        given = ffi.new(
            "struct pmm_record *", (record.id, record.epoch, record.version, kept := ffi.from_buffer(element), len(kept))
        )
        assert lib.pmm_gossip_add(self._gossip, given, node_id(source), urgent, now) == 0

    def own(self, record: EncodedRecord, now: float, *, urgent: bool, members: int) -> None:
        element = packb(record)
        assert lib.pmm_gossip_own(self._gossip, element, len(element), urgent, members, now) == 0

    def messages(self, now: float) -> Iterator[tuple[bytes, bytes]]:
        neighbour, out = ffi.new("uint8_t[16]"), ffi.new("uint8_t[]", self._room)
        while size := lib.pmm_gossip_poll(self._gossip, now, neighbour, out, self._room):
            yield bytes(neighbour), bytes(ffi.buffer(out, size))

    def due(self, now: float) -> Sent:
        sent: Sent = {}
        for neighbour, message in self.messages(now):
            sent.setdefault(neighbour, set()).update(records_in(message))
        assert lib.pmm_gossip_next(self._gossip) > now
        return sent

    def __getattr__(self, name: str) -> Any:
        return lambda *arguments: getattr(lib, f"pmm_gossip_{name}")(self._gossip, *arguments)


_heard = st.tuples(
    st.just("hear"),
    st.lists(st.tuples(st.integers(1, 6), st.integers(1, 4)), min_size=1, max_size=3, unique=True),
    st.integers(1, 3),
)
_event = st.one_of(_heard, _heard, _heard, st.tuples(st.just("own"), st.sampled_from([3, 1000])))


@settings(max_examples=200)
@given(st.lists(st.tuples(st.sampled_from([0.0, 0.001, 0.004, 0.02, 0.15]), _event, st.booleans()), max_size=40))
@example([(0.0, ("own", 3), False), (0.15, ("own", 1000), False)])
def test_python_and_c_gossip_forward_the_same_records(script: list[tuple[float, tuple[Any, ...], bool]]) -> None:
    python, c, now = InPython(), InC(), START
    for number, (pause, event, urgent) in enumerate([*script, (1.0, ("own", 3), True), (1.0, ("own", 3), False)]):
        now = round(now + pause, 6)
        assert python.due(now) == c.due(now)
        for each in (python, c):
            if event[0] == "own":
                each.own(word(0, number + 1), now, urgent=urgent, members=event[1])
            else:
                each.hear([word(*which) for which in event[1]], event[2], now, urgent=urgent)


def test_a_known_record_does_not_wake_the_loop() -> None:
    gossip = InC()
    news = [word(number) for number in range(10, 30)]
    for source in (1, 2, 3):
        gossip.hear(news, source, START, urgent=True)
    assert gossip.passed == news
    assert gossip.due(START + 1) == {}, "and who sent it is not told"


def test_a_record_is_not_forwarded_to_a_neighbour_that_sent_a_duplicate() -> None:
    gossip = InC()
    assert gossip.bring(1, START, word(10)) == 1
    assert gossip.bring(2, START + 0.01, word(10)) == 0
    assert gossip.news(1, START + 0.02) == (word(10),)
    gossip.add(word(10), 1, START + 0.02, urgent=False)
    assert gossip.due(START + 1) == {node_id(3): {word(10)}}


def test_a_late_loop_gets_only_the_newest_record_of_each_node() -> None:
    gossip = InC()
    for version in range(1, 200):
        for source in (1, 2, 3):
            gossip.bring(source, START + version, word(10, version), word(11))
    assert [gossip.news(source, START + 300) for source in (1, 2, 3)] == [(word(11), word(10, 199)), (), ()]


def test_a_rejected_record_is_offered_again() -> None:
    gossip = InC()
    gossip.bring(1, START, word(10))
    assert gossip.bring(2, START + 1, word(10)) == 0, "it still waits"
    assert gossip.news(1, START + 2) == (word(10),)
    assert gossip.bring(2, START + 2.1, word(10)) == 0
    assert gossip.bring(2, START + 2.3, word(10)) == 1


def test_a_former_neighbours_record_is_accepted_from_another() -> None:
    """The loop does not listen to one that it has dropped."""
    gossip = InC()
    gossip.bring(1, START, word(10))
    gossip.unlink(node_id(1))
    assert gossip.bring(1, START, word(10)) < 0
    assert gossip.news(1, START) == ()
    assert gossip.bring(2, START, word(10)) == 1


def test_a_record_with_our_own_id_goes_to_the_loop() -> None:
    gossip = InC()
    assert gossip.bring(1, START, word(10), word(0)) < 0
    assert gossip.news(1, START) == ()


def test_a_forgotten_record_counts_as_new() -> None:
    gossip = InC()
    gossip.hear([word(10)], 1, START, urgent=False)
    gossip.forget(node_id(10))
    assert gossip.due(START + 1) == {}
    assert gossip.bring(1, START + 1, word(10)) == 1
    gossip.forget(node_id(10))
    assert gossip.news(1, START + 1) == (word(10),), "it spoke again before it was forgotten"


def test_the_backlog_for_the_loop_is_bounded() -> None:
    gossip = InC()
    for number in range(3000):
        gossip.bring(1, START, EncodedRecord(number.to_bytes(16, "big"), EPOCH, 1, bytes(8000)))
    assert len(gossip.news(1, START)) == 1, "a datagram has room for one"
    taken = 1
    while gossip.news(1, START):
        taken += 1
    assert 400 < taken < 600


def test_many_records_go_in_several_datagrams_and_one_too_large_in_none() -> None:
    gossip = InC(room=600)
    news = [word(number, body=bytes(100)) for number in range(10, 40)]
    for record in [*news, word(50, body=bytes(600))]:
        gossip.add(record, 1, START, urgent=False)
    messages = [message for neighbour, message in gossip.messages(START + 1) if neighbour == node_id(2)]
    assert len(messages) > 5
    assert max(map(len, messages)) <= 600
    assert sorted(record for message in messages for record in records_in(message)) == sorted(news)


def test_a_neighbour_in_a_reused_slot_gets_all_records() -> None:
    gossip = InC()
    gossip.hear([word(10)], 1, START, urgent=False)
    gossip.unlink(node_id(1))
    gossip.link(node_id(4))
    assert gossip.due(START + 1)[node_id(4)] == {word(10)}


def test_messages_other_than_records_go_to_the_loop() -> None:
    gossip = InC()
    (payload,), _ = pack([Records((word(10), word(11)))], None, limit=1000)
    whole = payload[1:]
    gossip.hear([word(10)], 1, START, urgent=False)
    for message in (whole[:-1], whole + b"\x01", b"\x92\x21\xc4\x00", b"\x92\x20\x91\x95" + whole[4:], b"\x92"):
        assert lib.pmm_gossip_receive(gossip._gossip, node_id(2), message, len(message), START) == -errno.EINVAL
    assert gossip.news(2, START) == ()
