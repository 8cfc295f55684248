"""An immutable sorted mapping with structural sharing. Pure.

Keys are kept in pages. An update copies only the affected pages, and a comparison skips shared ones, so both cost time in
proportion to the change.
"""

from bisect import bisect_right
from collections.abc import Callable, Hashable, ItemsView, Iterable, Iterator, Mapping, ValuesView
from itertools import chain
from typing import Any, Final

_MAX_PAGE_KEYS: Final = 256
"""Larger pages are split. With 10,000 keys, a page takes about as long to copy as the list of pages."""


class SortedMap[K: Hashable, V](Mapping[K, V]):
    """An immutable sorted mapping, initially empty. ``order`` gives each key a unique sort key. Do not modify ``pages``."""

    __slots__ = ("_firsts", "_order", "pages")

    def __init__(self, order: Callable[[K], Any]) -> None:
        self._order = order
        self._firsts: list[Any] = []
        self.pages: list[dict[K, V]] = []

    def with_changes(self, changes: Mapping[K, V | None]) -> SortedMap[K, V]:
        """A copy with these changes; None deletes a key."""
        by_page: dict[int, dict[K, V | None]] = {}
        for key, value in changes.items():
            by_page.setdefault(self._page_of(key), {})[key] = value
        copy = SortedMap[K, V](self._order)
        copy.pages, copy._firsts = self.pages.copy(), self._firsts.copy()
        for at in sorted(by_page, reverse=True):  # backwards, so that earlier indexes stay valid
            pages = self._rewritten(self.pages[at] if self.pages else {}, by_page[at])
            copy.pages[at : at + 1] = pages
            copy._firsts[at : at + 1] = [self._order(next(iter(page))) for page in pages]
        return copy

    def with_news(self, changes: Mapping[K, V | None]) -> SortedMap[K, V]:
        """Like :meth:`with_changes`, but the result is this same object if they change nothing."""
        news = {key: value for key, value in changes.items() if self.get(key) != value}
        return self.with_changes(news) if news else self

    def _rewritten(self, page: dict[K, V], changes: Mapping[K, V | None]) -> list[dict[K, V]]:
        """Apply changes to a page, giving zero or more pages."""
        rows = [(key, value) for key, value in {**page, **changes}.items() if value is not None]
        if not changes.keys() <= page.keys():
            rows.sort(key=lambda row: self._order(row[0]))
        step = _MAX_PAGE_KEYS if len(rows) <= _MAX_PAGE_KEYS else _MAX_PAGE_KEYS // 2  # split pages get room to grow
        return [dict(rows[at : at + step]) for at in range(0, len(rows), step)]

    def _page_of(self, key: K) -> int:
        return max(0, bisect_right(self._firsts, self._order(key)) - 1)

    def __getitem__(self, key: K) -> V:
        if not self.pages:
            raise KeyError(key)
        return self.pages[self._page_of(key)][key]

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self.pages)

    def __len__(self) -> int:
        return sum(map(len, self.pages))

    def items(self) -> ItemsView[K, V]:
        """Merge the pages, which is faster than looking up each key."""
        return _merge(self.pages).items()

    def values(self) -> ValuesView[V]:
        return _merge(self.pages).values()


def differing[K: Hashable, V](before: Mapping[K, V], after: Mapping[K, V]) -> tuple[dict[K, V], dict[K, V]]:
    """The items of each mapping whose value is not the same object in the other, in order.

    Plain mappings are compared in full.
    """
    pages = [mapping.pages if isinstance(mapping, SortedMap) else [mapping] for mapping in (before, after)]
    shared = {id(page) for page in pages[0]} & {id(page) for page in pages[1]}
    old, new = (_merge(page for page in side if id(page) not in shared) for side in pages)
    for key in [key for key, value in new.items() if old.get(key) is value]:
        del old[key], new[key]
    return old, new


def _merge[K: Hashable, V](pages: Iterable[Mapping[K, V]]) -> dict[K, V]:
    merged: dict[K, V] = {}
    for page in pages:
        merged.update(page)
    return merged
