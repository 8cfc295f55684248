"""The parts of a node's writes: none too large, none lost."""

from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.etcd.messages import Delete, Event, KeyValue, Put
from pyminuteman.kv.etcd.transactions import BYTES_MAX, OPERATIONS_MAX, FencingToken, as_event, cut, size_of


@given(st.lists(st.sampled_from([1, 1000, BYTES_MAX // 3, BYTES_MAX // 2, BYTES_MAX, BYTES_MAX + 1]), max_size=20))
def test_parts_are_as_large_as_they_may_be_and_no_larger(sizes: list[int]) -> None:
    parts = list(cut(sizes, lambda size: size))
    assert [size for part in parts for size in part] == sizes
    for at, part in enumerate(parts):
        assert sum(part) <= BYTES_MAX or len(part) == 1
        assert at == 0 or sum(parts[at - 1]) + part[0] > BYTES_MAX


def test_transactions_have_a_bounded_number_of_operations() -> None:
    assert [len(part) for part in cut(range(300), lambda _: 1)] == [OPERATIONS_MAX, OPERATIONS_MAX, 300 - 2 * OPERATIONS_MAX]
    assert list(cut([], len)) == []


def test_fencing_token_values_are_unique() -> None:
    life, other = FencingToken("aa"), FencingToken("a")
    values = [life.next() for _ in range(20)]
    assert len(set(values)) == 20
    assert all(life.is_in(value) and not other.is_in(value) for value in values)
    assert not life.is_in(b"garbage")


def test_a_change_converts_to_its_watch_event() -> None:
    assert as_event(Put(b"k", b"v", 3), 7) == Event(b"k", 7, KeyValue(b"k", b"v", 7, 3))
    assert as_event(Delete(b"k"), 7) == Event(b"k", 7, None)
    assert (size_of(Put(b"k", b"vv")), size_of(Delete(b"kkk"))) == (3, 3)
