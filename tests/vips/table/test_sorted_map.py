"""A mapping that shares what did not change is, after any changes, the dictionary that it stands for."""

from random import Random

import pytest

from pyminuteman.vips.table.sorted_map import SortedMap, differing


def test_a_sorted_map_matches_a_dict_and_old_versions_are_unchanged() -> None:
    rng = Random(1)  # noqa: S311 - of a test
    known: dict[int, str] = {}
    found = SortedMap[int, str](int)
    for step in range(300):
        spread = rng.choice([10, 1000, 3000])
        changes = {rng.randrange(spread): None if rng.random() < 0.4 else f"{step}" for _ in range(rng.choice([0, 1, 5, 700]))}
        before, was = found, dict(known)
        found = found.with_changes(changes)
        known = {key: value for key, value in {**known, **changes}.items() if value is not None}
        assert list(found.items()) == sorted(known.items())
        assert dict(before) == was
        old, new = differing(before, found)
        assert old == {key: value for key, value in was.items() if known.get(key) is not value}
        assert new == {key: value for key, value in known.items() if was.get(key) is not value}
    assert found == known
    assert len(found) == len(known) == len(found.values())
    assert all(found[key] == value for key, value in known.items())


def test_a_change_copies_one_page_of_many() -> None:
    before = SortedMap[int, str](int).with_changes(dict.fromkeys(range(10_000), "a"))
    after = before.with_changes({5000: "b"})
    assert len(before.pages) > 30
    assert sum(page is not other for page, other in zip(before.pages, after.pages, strict=True)) == 1
    assert differing(before, after) == ({5000: "a"}, {5000: "b"})


def test_missing_keys_raise_and_plain_mappings_are_compared_whole() -> None:
    empty = SortedMap[int, str](int)
    for mapping in (empty, empty.with_changes({1: "a"})):
        with pytest.raises(KeyError):
            mapping[2]
        assert 2 not in mapping
    value = "a" * 10
    assert differing({1: value, 2: "b"}, empty.with_changes({1: value, 3: "c"})) == ({2: "b"}, {3: "c"})
