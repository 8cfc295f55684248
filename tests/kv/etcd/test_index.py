"""Where entries and values lie in an etcd, and what is known of them."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.addresses import NodeId
from pyminuteman.etcd.messages import KeyValue
from pyminuteman.kv.errors import RemoteStoreError
from pyminuteman.kv.etcd.index import StoreIndex, StoreKeys
from pyminuteman.kv.etcd.values import encode_value
from pyminuteman.kv.operations import SharedKey
from pyminuteman.kv.store import Entry

KEYS = StoreKeys("/s/")
ONE, TWO = NodeId(b"\1" * 16), NodeId(b"\2" * 16)


def index_of(found: dict[bytes, bytes]) -> StoreIndex:
    index = StoreIndex(KEYS)
    change(index, found)
    return index


def change(index: StoreIndex, found: dict[bytes, bytes], gone: tuple[bytes, ...] = ()) -> tuple[set[str], set[SharedKey]]:
    return index.change([*found, *gone], {key: KeyValue(key, value, 1) for key, value in found.items()})


def test_etcd_keys_are_human_readable() -> None:
    assert KEYS.own(ONE, "vips/a/b") == b"/s/own/" + b"01" * 16 + b"/vips/a/b"
    assert KEYS.own(ONE, "ü").startswith(KEYS.of_owner(ONE))
    assert KEYS.token(ONE) == b"/s/lives/" + b"01" * 16
    assert KEYS.shared(SharedKey.set("a/b")) == b"/s/shared/set/a/b"


def test_entries_lapse_with_their_owners_token() -> None:
    index = index_of({KEYS.own(ONE, "a"): b"1", KEYS.own(TWO, "a"): b"2", KEYS.token(ONE): b"", KEYS.token(TWO): b""})
    changes = [KEYS.own(ONE, "a"), KEYS.own(TWO, "a"), KEYS.token(ONE), KEYS.token(TWO), KEYS.lives + b"nobody"]
    assert index.lapsing(changes, {KEYS.token(TWO)}) == {ONE: {"a": b"1"}}


@given(st.text(min_size=1, max_size=9).filter(str.isprintable))
def test_keys_are_read_as_they_are_written(name: str) -> None:
    assert KEYS.read(KEYS.own(TWO, name)) == (TWO, name)
    for kind in (SharedKey.flag, SharedKey.map):
        assert KEYS.read(KEYS.shared(kind(name))) == kind(name)
    assert KEYS.read(KEYS.token(ONE)) is None


@pytest.mark.parametrize(
    "key", [b"", b"own", b"own/xyz/a", b"own/" + b"01" * 16, b"own/" + b"01" * 16 + b"/", b"shared/set/", b"shared/bag/a",
            b"else/a", b"lives/x", b"own/" + b"01" * 16 + b"/\xff", b"own/" + b"01" * 16 + b"/" + b"x" * 256]
)  # fmt: skip
def test_other_keys_are_not_ours(key: bytes) -> None:
    with pytest.raises(RemoteStoreError):
        KEYS.read(b"/s/" + key)


def test_entries_are_found_by_owner_key_and_prefix_in_order() -> None:
    index = index_of(
        {KEYS.own(TWO, "b"): b"2b", KEYS.own(ONE, "b"): b"1b", KEYS.own(ONE, "a/x"): b"1a", KEYS.token(ONE): b"x:1"}
    )
    assert index.get(ONE, "b") == b"1b"
    assert index.get(TWO, "a/x") is None
    assert index.get(TWO, "none") is None
    assert list(index.get_all("b").items()) == [(ONE, b"1b"), (TWO, b"2b")]
    assert index.entries("") == [Entry("a/x", ONE, b"1a"), Entry("b", ONE, b"1b"), Entry("b", TWO, b"2b")]
    assert index.entries("a/") == [Entry("a/x", ONE, b"1a")]
    assert index.entries("c") == []
    assert index.entries_count == 3


def test_changes_name_what_they_concern() -> None:
    index = index_of({KEYS.own(ONE, "a"): b"1"})
    counter = SharedKey.counter("c")
    assert change(index, {KEYS.own(ONE, "a"): b"2", KEYS.shared(counter): b"3"}) == ({"a"}, {counter})
    assert (index.get(ONE, "a"), index.read(counter), index.entries_count) == (b"2", 3, 1)
    assert change(index, {}, (KEYS.own(ONE, "a"), KEYS.shared(counter), KEYS.own(TWO, "a"))) == ({"a"}, {counter})
    assert (index.get(ONE, "a"), index.read(counter), index.entries_count) == (None, None, 0)
    assert index.entries("") == []
    assert change(index, {KEYS.own(TWO, "z"): b""}) == ({"z"}, set())
    assert index.entries("") == [Entry("z", TWO, b"")]


def test_deleting_one_owners_entry_keeps_the_others() -> None:
    index = index_of({KEYS.own(ONE, "a"): b"1", KEYS.own(TWO, "a"): b"2"})
    change(index, {}, (KEYS.own(ONE, "a"),))
    assert index.entries("") == [Entry("a", TWO, b"2")]


def test_shared_values_are_found_by_prefix_in_order() -> None:
    found: dict[SharedKey, object] = {SharedKey.flag("a"): True, SharedKey.counter("b"): 1, SharedKey.counter("a"): 2}
    index = index_of({KEYS.shared(key): encode_value(value) for key, value in found.items()})  # type: ignore[arg-type]
    assert list(index.shared("")) == [SharedKey.counter("a"), SharedKey.counter("b"), SharedKey.flag("a")]
    assert index.shared("a") == {SharedKey.counter("a"): 2, SharedKey.flag("a"): True}
    assert index.shared_count == 3


def test_what_cannot_be_read_is_left_alone_and_counted() -> None:
    flag = SharedKey.flag("f")
    index = index_of({KEYS.shared(flag): b"true", b"/s/what": b""})
    assert index.invalid == 1
    change(index, {KEYS.shared(flag): b"nonsense"})
    assert index.invalid == 2
    assert index.read(flag) is None


def test_a_key_is_listed_once_and_in_order_while_it_has_an_owner() -> None:
    index = index_of({KEYS.own(ONE, "a/2"): b"", KEYS.own(TWO, "a/2"): b"", KEYS.own(ONE, "a/1"): b"", KEYS.own(ONE, "b"): b""})
    assert index.keys("a/") == ["a/1", "a/2"]
    change(index, {}, gone=(KEYS.own(ONE, "a/1"), KEYS.own(ONE, "a/2")))
    assert index.keys("a/") == ["a/2"]
