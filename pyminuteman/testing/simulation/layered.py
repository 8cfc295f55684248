"""A copy-on-write dict over a shared base."""

from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from typing import Any

_NONE: Any = object()


class Layered[K, V](dict[K, V]):
    """Behaves as a dict of the base's items with changes; the base is never touched.

    Args:
        base: The shared items, which must not change.
        own: Added or overridden items.
        gone: Keys of the base that are not here.
        copy: Copies a base value on lookup, for values that are mutated in place.
    """

    __slots__ = ("_base", "_copy", "_gone", "_size")

    def __init__(
        self,
        base: Mapping[K, V],
        own: Mapping[K, V] | None = None,
        gone: Iterable[K] = (),
        *,
        copy: Callable[[V], V] | None = None,
    ) -> None:
        super().__init__(own or {})
        self._base = base
        self._gone = {key for key in gone if key in base}
        self._copy = copy
        self._size = len(base) - len(self._gone) + sum(1 for key in own or () if key not in base)

    @property
    def differing(self) -> list[K]:
        """The keys that may differ from the base, in an order independent of hashing."""
        return [*dict.keys(self), *sorted(self._gone, key=repr)]

    def __missing__(self, key: K) -> V:
        if key in self._gone:
            raise KeyError(key)
        value = self._base[key]
        if self._copy is not None:
            value = self._copy(value)
            super().__setitem__(key, value)
        return value

    def get(self, key: K, default: Any = None) -> Any:
        try:
            return self[key]
        except KeyError:
            return default

    def __contains__(self, key: object) -> bool:
        return super().__contains__(key) or (key in self._base and key not in self._gone)

    def __len__(self) -> int:
        return self._size

    def __bool__(self) -> bool:
        return self._size > 0

    def __setitem__(self, key: K, value: V) -> None:
        if key not in self:
            self._size += 1
            self._gone.discard(key)
        super().__setitem__(key, value)

    def __delitem__(self, key: K) -> None:
        self.pop(key)

    def pop(self, key: K, default: Any = _NONE) -> Any:
        if key not in self:
            if default is _NONE:
                raise KeyError(key)
            return default
        value = self[key]
        super().pop(key, None)
        if key in self._base:
            self._gone.add(key)
        self._size -= 1
        return value

    def setdefault(self, key: K, default: V) -> V:
        if key not in self:
            self[key] = default
        return self[key]

    def __iter__(self) -> Iterator[K]:
        for key in self._base:
            if key not in self._gone:
                yield key
        for key in super().__iter__():
            if key not in self._base:
                yield key

    def keys(self) -> KeysView[K]:  # type: ignore[override]
        return KeysView(self)

    def items(self) -> ItemsView[K, V]:  # type: ignore[override]
        return ItemsView(self)

    def values(self) -> ValuesView[V]:  # type: ignore[override]
        return ValuesView(self)
