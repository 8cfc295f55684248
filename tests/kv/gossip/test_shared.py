"""The table of shared values: joins, removal and its end, limits at the writer and at the reader, hashes, and encoding."""

from random import Random
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.kv.errors import Refusal, TooManyKeys, ValueTooLarge
from pyminuteman.kv.gossip import shared, state_codec
from pyminuteman.kv.gossip.crdt import Item, State
from pyminuteman.kv.gossip.messages import BUCKETS, SharedState
from pyminuteman.kv.gossip.shared import CLOCK_SKEW_MAX_SECONDS, SharedTable, hash_of_key
from pyminuteman.kv.gossip.state_codec import decode_state, encode_state
from pyminuteman.kv.gossip.versions import Context, Dot
from pyminuteman.kv.operations import Add, AddElement, Assign, Disable, Enable, Kind, Remove, RemoveElement, SharedKey
from tests.kv.support import EPOCH, actor, histories, node

NOW = 1_700_000_000.0
FLAG = SharedKey.flag("drain")
SET = SharedKey.set("hosts")


def table(number: int = 1, **settings: Any) -> SharedTable:
    limits = {"keys_max": 100, "value_max_bytes": 4096, "tombstone_seconds": 100.0, **settings}
    return SharedTable(actor(number), **limits)


def tell(to: SharedTable, *news: SharedState | None, now: float = NOW) -> None:
    for row in news:
        if row is not None:
            to.receive(row.key, row.state, now)


def everything(source: SharedTable) -> list[SharedState]:
    return source.named(row.key for row in source.rows(range(BUCKETS)))


def test_what_one_writes_another_reads() -> None:
    one, other = table(1), table(2)
    tell(other, one.update(SET, [AddElement(b"a")], NOW), one.update(FLAG, [Enable()], NOW))
    assert other.values("") == {FLAG: True, SET: frozenset({b"a"})}
    assert other.values("d") == {FLAG: True}
    assert other.values("h") == {SET: frozenset({b"a"})}
    assert other.read(SharedKey.set("drain")) is None, "of another kind, it is another value"
    assert other.changed == {FLAG, SET}
    assert one.hashes.root == other.hashes.root


def test_a_delta_that_says_nothing_new_changes_nothing() -> None:
    one, other = table(1), table(2)
    news = one.update(FLAG, [Enable()], NOW)
    tell(other, news)
    other.changed.clear()
    tell(other, news)
    assert other.changed == set()
    assert one.update(SharedKey.flag("other"), [Disable()], NOW) is None


@given(st.lists(st.tuples(st.integers(0, 2), st.booleans(), st.sampled_from([b"a", b"b"]), st.booleans()), max_size=15))
def test_tables_converge_after_an_exchange(steps: list[tuple[int, bool, bytes, bool]]) -> None:
    tables = [table(number) for number in range(3)]
    for which, adds, element, heard in steps:
        news = tables[which].update(SET, [AddElement(element) if adds else RemoveElement(element)], NOW)
        if heard:
            tell(tables[(which + 1) % 3], news)
    for _ in range(2):
        for sender in tables:
            for other in tables:
                tell(other, *everything(sender))
    assert len({table.hashes.root for table in tables}) == 1
    assert len({table.read(SET) for table in tables}) == 1


def test_an_old_tombstone_counts_against_no_limit_and_still_removes() -> None:
    one, other = table(1, keys_max=1), table(2)
    tell(other, one.update(SET, [AddElement(b"a")], NOW))
    one.update(SET, [Remove()], NOW)
    one.collect(NOW + 99)
    assert (one.tombstones, len(one), one.values("")) == (1, 0, {})
    one.collect(NOW + 100)
    assert (one.tombstones, len(one)) == (0, 0)
    one.update(FLAG, [Enable()], NOW + 100)
    newcomer = table(3)
    tell(newcomer, *everything(one), now=NOW + 9999)
    assert newcomer.changed == {FLAG}
    for informed in one, newcomer:
        tell(informed, *everything(other), now=NOW + 9999)
    tell(other, *everything(newcomer), now=NOW + 9999)
    assert one.values("") == newcomer.values("") == other.values("") == {FLAG: True}
    assert one.hashes.root == newcomer.hashes.root == other.hashes.root
    with pytest.raises(TooManyKeys):
        one.update(SET, [AddElement(b"b")], NOW + 9999)


def test_removals_take_no_room_and_the_earliest_become_old_when_there_are_many() -> None:
    one, other, away = (table(number, keys_max=2) for number in range(3))
    for number in range(20):
        key = SharedKey.flag(str(number))
        news = one.update(key, [Enable()], NOW + number)
        tell(other, news, one.update(key, [Remove()], NOW + number))
        if not number:
            tell(away, news)
    for each in one, other:
        each.collect(NOW + 20)
    assert (one.tombstones, other.tombstones, other.refused) == (8, 8, 0)
    tell(other, *everything(away))
    tell(away, *everything(other))
    assert away.values("") == other.values("") == {}
    assert one.hashes.root == other.hashes.root == away.hashes.root


def test_a_removed_value_needs_room_to_come_back() -> None:
    one = table(keys_max=1)
    for key, operation in (FLAG, Enable()), (FLAG, Remove()), (SET, AddElement(b"a")):
        one.update(key, [operation], NOW)
    with pytest.raises(TooManyKeys):
        one.update(FLAG, [Enable()], NOW)


def test_all_keep_the_same_old_tombstones(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared, "OLD_TOMBSTONES_KEPT", 3)
    tables = [table(1), table(2)]
    for number in range(10):
        for operation in Enable(), Remove():
            tables[number % 2].update(SharedKey.flag(str(number)), [operation], NOW + number // 2)
    for giver, taker in tables, tables[::-1]:
        tell(taker, *everything(giver), now=NOW + 200)
        taker.collect(NOW + 200)
    assert [sorted(key.name for key, _ in everything(each)) for each in tables] == [["7", "8", "9"]] * 2
    assert tables[0].hashes.root == tables[1].hashes.root


def test_a_value_that_restarts_have_filled_is_free_again_after_its_removal() -> None:
    key, last = SharedKey.register("r"), table(value_max_bytes=256)
    for life in range(20):
        last.actor = actor(1, EPOCH + life)
        try:
            last.update(key, [Assign(b"x")], NOW)
        except ValueTooLarge:
            break
    assert life < 19
    last.update(key, [Remove()], NOW)
    last.collect(NOW + 100)
    assert last.update(key, [Assign(b"x")], NOW + 100) is not None


@pytest.mark.parametrize("kept", [0, 1])
def test_a_value_that_comes_after_one_of_its_name_was_removed_is_a_new_one(monkeypatch: pytest.MonkeyPatch, kept: int) -> None:
    monkeypatch.setattr(shared, "OLD_TOMBSTONES_KEPT", kept)
    one, other = table(1), table(2)
    stale = table(3)
    for element in (b"a", b"b"):
        news = one.update(SET, [AddElement(element)], NOW)
        tell(other, news)
        tell(stale, news)
    tell(other, one.update(SET, [Remove()], NOW))
    for each in (one, other):
        each.collect(NOW + 200)
    tell(other, one.update(SET, [AddElement(b"new")], NOW + 200))
    tell(other, *everything(stale), now=NOW + 200)
    assert other.read(SET) == {b"new"}, "what was said before is over, even to who has forgotten it"
    assert one.update(FLAG, [Enable()], NOW + 200) is not None


def test_a_tombstone_of_others_only_is_forgotten_too() -> None:
    one, other = table(1), table(2)
    tell(other, one.update(FLAG, [Enable()], NOW), one.update(FLAG, [Remove()], NOW))
    other.collect(NOW + 100)
    assert len(other) == 0


def test_an_update_beyond_a_limit_raises_and_changes_nothing() -> None:
    one = table(keys_max=1, value_max_bytes=200)
    one.update(SET, [AddElement(b"a")], NOW)
    root = one.hashes.root
    with pytest.raises(TooManyKeys, match="flag:drain would be one more than 1 shared values"):
        one.update(FLAG, [Enable()], NOW)
    with pytest.raises(ValueTooLarge, match=r"set:hosts would take .* bytes .* the limit is 200"):
        one.update(SET, [AddElement(bytes(200))], NOW)
    assert one.hashes.root == root
    assert one.update(SET, [Remove()], NOW) is not None
    assert one.size(SET) < 100


def test_concurrent_writes_merge_beyond_the_limit_and_the_value_can_only_shrink() -> None:
    tables = [table(number, value_max_bytes=256) for number in range(20)]
    news = [each.update(SET, [AddElement(bytes([number]) * 200)], NOW) for number, each in enumerate(tables)]
    for each in tables:
        tell(each, *news)
    assert {len(each.read(SET)) for each in tables} == {20}
    with pytest.raises(ValueTooLarge):
        tables[0].update(SET, [AddElement(b"x")], NOW)
    tell(tables[1], tables[0].update(SET, [RemoveElement(bytes(200))], NOW))
    assert len(tables[1].read(SET)) == 19


def test_remote_values_beyond_the_bounds_are_refused_with_the_reason() -> None:
    one, big = table(keys_max=1, value_max_bytes=256), table(2, value_max_bytes=2_000_000)
    with pytest.raises(Refusal, match="in the future"):
        one.receive(FLAG, State({}, Context(), int(NOW + CLOCK_SKEW_MAX_SECONDS + 1)), NOW)
    with pytest.raises(Refusal, match="would take over 1024 bytes"):
        tell(one, big.update(SET, [AddElement(bytes(1100))], NOW))
    with pytest.raises(Refusal, match="set:hosts would have over 1000000 bytes"):
        tell(one, big.update(SET, [AddElement(bytes(1_000_000))], NOW))
    tell(one, *(big.update(SharedKey.flag(name), [Enable()], NOW) for name in "abcd"))
    with pytest.raises(Refusal, match="over 4 shared values"):
        tell(one, big.update(FLAG, [Enable()], NOW))
    assert (one.refused, len(one)) == (4, 4)


def test_rows_say_what_differs() -> None:
    one, other = table(1), table(2)
    tell(other, one.update(FLAG, [Enable()], NOW), one.update(SET, [AddElement(b"a")], NOW))
    one.update(SET, [AddElement(b"b")], NOW)
    rows = {row.key: row for row in one.rows(range(BUCKETS))}
    assert not other.differs(rows[hash_of_key(FLAG)])
    assert other.differs(rows[hash_of_key(SET)])
    assert table().differs(rows[hash_of_key(FLAG)])
    assert table().named([hash_of_key(FLAG)]) == []


def test_changed_and_deleted_values_are_queued_for_the_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared, "OLD_TOMBSTONES_KEPT", 0)
    one = table()
    one.update(FLAG, [Enable()], NOW)
    ((key, packed),) = one.take_unstored()
    assert key == FLAG
    assert packed is not None
    assert one.take_unstored() == []
    again = table(2)
    again.restore(FLAG, one.state(FLAG) or State())
    assert again.read(FLAG) is True
    assert again.take_unstored() == []
    one.update(FLAG, [Remove()], NOW)
    one.collect(NOW + 100)
    assert one.take_unstored() == [(FLAG, None)]


# -- encoding ----------------------------------------------------------------------------------------------------------


@given(histories())
def test_a_state_is_what_it_was_after_encoding(history: tuple[Kind, list[State], list[State]]) -> None:
    kind, states, deltas = history
    for state in states + deltas:
        assert decode_state(kind, encode_state(state)) == state


def test_the_item_of_a_map_is_read_with_its_field() -> None:
    state = decode_state(Kind.MAP, [0, [[bytes(node(1)), EPOCH, 1]], [[0, 1, b"a", 0, int(Kind.SET), "hosts"]]])
    assert list(state.dots.values()) == [Item(SET, b"a", 0)]


NODE = bytes(node(1))
ACTOR = [NODE, EPOCH, 2]
BROKEN = {
    "no list": None,
    "too short": [1, []],
    "an actor that is none": [1, [[b"short", EPOCH, 1]], []],
    "an actor of text": [1, [["x" * 16, EPOCH, 1]], []],
    "an actor twice": [1, [ACTOR, ACTOR], []],
    "an empty actor": [1, [[NODE, EPOCH, 0]], []],
    "numbers that are not in their one form": [1, [[NODE, EPOCH, 1, 2]], []],
    "a number too large": [1, [[NODE, EPOCH, 1 << 63]], []],
    "a number that is a boolean": [True, [], []],
    "an actor's place beyond": [1, [ACTOR], [[1, 1, b"x"]]],
    "no actors": [1, [], [[0, 1, b"x"]]],
    "a dot twice": [1, [ACTOR], [[0, 1, b"x"], [0, 1, b"x"]]],
    "a dot outside its context": [1, [ACTOR], [[0, 3, b"x"]]],
    "a dot that is too long": [1, [ACTOR], [[0, 1, b"x", 0, 1, "name", 3]]],
    "a set of texts": [1, [ACTOR], [[0, 1, "x"]]],
    "a set with times": [1, [ACTOR], [[0, 1, b"x", 5]]],
    "a field in a set": [1, [ACTOR], [[0, 1, b"x", 0, 1, "name"]]],
    "a name in a set": [1, [ACTOR], [[0, 1, b"x", 0, None, "name"]]],
}


@pytest.mark.parametrize("fields", BROKEN.values(), ids=BROKEN)
def test_a_broken_state_is_refused(fields: object) -> None:
    assert decode_state(Kind.SET, [1, [ACTOR], [[0, 1, b"x"]]])
    with pytest.raises((ValueError, TypeError)):
        decode_state(Kind.SET, fields)


@pytest.mark.parametrize(
    ("kind", "dot"),
    [
        (Kind.COUNTER, [0, 1, b"x"]),
        (Kind.COUNTER, [0, 1, 1 << 63]),
        (Kind.FLAG, [0, 1, b"x"]),
        (Kind.REGISTER, [0, 1, 5]),
        (Kind.MAP, [0, 1, b"x"]),
        (Kind.MAP, [0, 1, b"x", 0, 5, "name"]),
        (Kind.MAP, [0, 1, b"x", 0, 1, ""]),
        (Kind.MAP, [0, 1, b"x", 0, 1, None]),
    ],
)
def test_an_item_that_its_kind_cannot_have_is_refused(kind: Kind, dot: list[Any]) -> None:
    with pytest.raises(ValueError, match=r"."):
        decode_state(kind, [1, [ACTOR], [dot]])


def test_items_are_kept_as_short_as_they_can_be() -> None:
    dots = [Dot(actor(1), number) for number in (1, 2, 3)]
    state = State(
        {dots[0]: Item(None, None), dots[1]: Item(None, b"v", 5), dots[2]: Item(SharedKey.counter("n"), 4)}, Context.of(dots), 9
    )
    assert encode_state(state) == [
        9,
        [[NODE, EPOCH, 3]],
        [[0, 1], [0, 2, b"v", 5], [0, 3, 4, 0, 2, "n"]],
    ]


def test_a_register_and_a_counter_read_what_they_hold() -> None:
    one = table()
    one.update(SharedKey.register("r"), [Assign(b"x")], NOW)
    one.update(SharedKey.counter("c"), [Add(3)], NOW)
    assert list(one.values("").items()) == [(SharedKey.register("r"), b"x"), (SharedKey.counter("c"), 3)]


def test_a_change_of_a_large_set_handles_only_its_own_dots() -> None:
    writer, reader = table(1), table(2)
    for number in range(50):
        tell(reader, writer.update(SET, [AddElement(b"%d" % number)], NOW))
    with (
        patch.object(state_codec, "_dot", wraps=state_codec._dot) as encoded,
        patch.object(Context, "has", autospec=True, side_effect=Context.has) as looked_up,
    ):
        tell(reader, writer.update(SET, [AddElement(b"new")], NOW))
    assert encoded.call_count == 2
    assert looked_up.call_count < 10


def test_a_large_set_has_the_hash_of_its_whole_encoding() -> None:
    """Deltas get lost, writes are refused, and a writer that sorts first comes late."""
    random = Random(1)  # noqa: S311 - reproducible
    tables = [table(number, value_max_bytes=300) for number in (3, 2, 1)]
    refusals = 0
    for step in range(180):
        writer, reader = random.choice(tables[: 1 + step // 60]), random.choice(tables)
        element = b"%d" % random.randrange(60)
        try:
            tell(reader, writer.update(SET, [RemoveElement(element) if step % 3 == 2 else AddElement(element)], NOW))
        except ValueTooLarge:
            refusals += 1
        if step % 10 == 0:
            tell(reader, *everything(writer))
        for changed in (writer, reader):
            fresh = table(4)
            tell(fresh, *everything(changed))
            assert changed.hashes.root == fresh.hashes.root
    assert refusals
