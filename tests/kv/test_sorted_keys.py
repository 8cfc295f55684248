"""They are as a sorted set would be, whatever comes and goes."""

from random import Random

import pytest

from pyminuteman.kv.sorted_keys import SortedKeys


@pytest.mark.parametrize("seed", range(4))
def test_sorted_keys_behave_as_a_sorted_set(seed: int) -> None:
    rng, keys, there = Random(seed), SortedKeys(), set[str]()  # noqa: S311
    for turn in range(600):
        most = 60 if turn % 20 == 0 else 3
        named = {f"{rng.choice('abc')}/{rng.randrange(300)}" for _ in range(rng.randrange(most))}
        if turn > 400:
            named = set(list(there)[:3])  # until nothing is left
        new, gone = named - there, named & there
        keys.change(new, gone)
        there = (there | new) - gone
        for prefix in ("", "b/", "b/1", "c/299", "d"):
            assert list(keys.with_prefix(prefix)) == sorted(key for key in there if key.startswith(prefix))
    assert not there


def test_a_prefix_may_end_in_the_last_character() -> None:
    last, keys = "\U0010ffff", SortedKeys()
    keys.change(["a", f"a{last}", f"a{last}{last}x", "b", last], [])
    assert keys.with_prefix(f"a{last}") == [f"a{last}", f"a{last}{last}x"]
    assert keys.with_prefix("a") == ["a", f"a{last}", f"a{last}{last}x"]
    assert keys.with_prefix(last) == [last]
