"""A sorted set of keys with cheap inserts and deletes at any size. Pure."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Collection
from itertools import chain, filterfalse
from operator import itemgetter
from typing import Final

_BLOCK: Final = 512
_MANY: Final = 12
"""When more than a twelfth of the keys change, sorting from scratch is cheaper."""


class SortedKeys:
    """Sorted strings, kept in blocks so that an insert shifts only one block."""

    __slots__ = ("_blocks", "_count", "_lasts")

    def __init__(self) -> None:
        self._blocks: list[list[str]] = []
        self._lasts: list[str] = []
        """The last key of each block."""
        self._count = 0

    def change(self, new: Collection[str], gone: Collection[str]) -> None:
        """Add ``new``, which must be absent, and remove ``gone``, which must be present."""
        self._count += len(new) - len(gone)
        if _MANY * (len(new) + len(gone)) > self._count:
            left = set(gone)
            self._fill(sorted([*filterfalse(left.__contains__, chain.from_iterable(self._blocks)), *new]))
            return
        for key in gone:
            self._remove(key)
        for key in new:
            self._add(key)

    def with_prefix(self, prefix: str) -> list[str]:
        """The keys that start with ``prefix``, in order."""
        found: list[str] = []
        for block in self._blocks[bisect_left(self._lasts, prefix) :]:
            end = bisect_right(block, prefix, key=itemgetter(slice(len(prefix))))
            found += block[bisect_left(block, prefix) : end]
            if end < len(block):
                break
        return found

    def _fill(self, keys: list[str]) -> None:
        self._blocks = [keys[at : at + _BLOCK] for at in range(0, len(keys), _BLOCK)]
        self._lasts = [block[-1] for block in self._blocks]

    def _add(self, key: str) -> None:
        at = min(bisect_left(self._lasts, key), len(self._blocks) - 1)
        block = self._blocks[at]
        insort(block, key)
        if len(block) > 2 * _BLOCK:
            self._blocks[at : at + 1] = [block[:_BLOCK], block[_BLOCK:]]
            self._lasts.insert(at, block[_BLOCK - 1])
            at += 1
        self._lasts[at] = self._blocks[at][-1]

    def _remove(self, key: str) -> None:
        at = bisect_left(self._lasts, key)
        block = self._blocks[at]
        del block[bisect_left(block, key)]
        if block:
            self._lasts[at] = block[-1]
        else:
            del self._blocks[at], self._lasts[at]
