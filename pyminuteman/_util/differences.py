"""Finds what has changed in a large mapping, so that a round of a node works only on that. Pure.

A dict keeps the hashes of its keys, and an unchanged value is usually the same object. So no Python code runs for the items
that have not changed, and 10,000 of them take about a millisecond.
"""

from collections.abc import Hashable, Mapping
from itertools import compress, islice
from operator import is_not
from typing import Final

_MISSING: Final = object()


def differences[K: Hashable, V](before: Mapping[K, V], after: Mapping[K, V]) -> tuple[dict[K, V], list[K]]:
    """The items that are new or have another value, in the order of ``after``, and the keys that have gone."""
    if before == after:
        return {}, []  # the usual case, in one pass instead of four
    if not before:
        return dict(after), []
    # This puts the old values into the order of the new ones, and the keys that have gone behind them.
    aligned = dict.fromkeys(after, _MISSING)
    aligned.update(before)
    replaced = compress(
        zip(after.items(), aligned.values(), strict=False), map(is_not, after.values(), aligned.values(), strict=False)
    )
    changed = {key: value for (key, value), old in replaced if old is _MISSING or old != value}
    return changed, list(islice(aligned, len(after), None))


class LastSeen[K: Hashable, V]:
    """A copy of a mapping as it was at the last look. It is empty at first."""

    def __init__(self) -> None:
        self._items: Mapping[K, V] = {}

    def differences(self, now: Mapping[K, V]) -> tuple[dict[K, V], list[K]]:
        """The items that have come or changed since the last call, and the keys that have gone."""
        before, self._items = self._items, dict(now)
        return differences(before, now)

    def changed_in(self, now: Mapping[K, V]) -> list[K]:
        """The keys that have come, changed or gone since the last call."""
        changed, gone = self.differences(now)
        return [*changed, *gone]
