"""The store's keys in a ``SortedList``, changed in batches and listed by prefix. Pure."""

import sys
from collections.abc import Collection
from itertools import filterfalse
from typing import Final

from sortedcontainers import SortedList

_MANY: Final = 12
"""When more than a twelfth of the keys change, sorting from scratch is cheaper."""


class SortedKeys:
    """A sorted set of strings."""

    __slots__ = ("_keys",)

    def __init__(self) -> None:
        self._keys = SortedList()

    def change(self, new: Collection[str], gone: Collection[str]) -> None:
        """Add ``new``, which must be absent, and remove ``gone``, which must be present."""
        if len(gone) == len(self._keys):
            self._keys.clear()
        elif _MANY * len(gone) > len(self._keys):
            self._keys = SortedList(filterfalse(set(gone).__contains__, self._keys))
        else:
            for key in gone:
                self._keys.remove(key)
        self._keys.update(new)

    def with_prefix(self, prefix: str) -> list[str]:
        """The keys that start with ``prefix``, in order."""
        stem = prefix.rstrip(chr(sys.maxunicode))  # no character comes after that one
        end = self._keys.bisect_left(stem[:-1] + chr(ord(stem[-1]) + 1)) if stem else None
        found: list[str] = self._keys[self._keys.bisect_left(prefix) : end]
        return found
