"""A sorted set of keys with cheap inserts and deletes at any size. Pure."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Collection, Iterator
from typing import Final

_BLOCK: Final = 512
_MANY: Final = 8
"""When more than an eighth of the keys change, sorting from scratch is cheaper."""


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
            self._fill(sorted([*(key for block in self._blocks for key in block if key not in left), *new]))
            return
        for key in gone:
            self._remove(key)
        for key in new:
            self._add(key)

    def with_prefix(self, prefix: str) -> Iterator[str]:
        """Yield the keys that start with ``prefix``, in order."""
        first = bisect_left(self._lasts, prefix)
        for at in range(first, len(self._blocks)):
            block = self._blocks[at]
            for place in range(bisect_left(block, prefix) if at == first else 0, len(block)):
                if not block[place].startswith(prefix):
                    return
                yield block[place]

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
