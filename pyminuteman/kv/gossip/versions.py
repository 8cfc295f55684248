"""Causality tracking: dots and contexts of shared values, and ranges of an owner's versions.

Pure, and immutable except for :class:`Ranges`.

1. A **dot** names one change: the node that made it, its epoch, and a number that it never reuses in that epoch
   for one value, counted up from 1 without gaps.
2. A **context** is the set of dots seen. An actor's dots are nearly always 1 to n, so it stores n plus any that arrived
   out of order. (Dotted version vectors: Preguica and others, arXiv 1011.5808; causal contexts of delta-state CRDTs:
   Almeida, Shoker, Baquero, arXiv 1603.01529.)
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId


class Actor(NamedTuple):
    """A writer: one node in one epoch."""

    node: NodeId
    epoch: int


class Dot(NamedTuple):
    """The id of one change: its actor and number (1 or more)."""

    actor: Actor
    number: int


class Seen(NamedTuple):
    """Numbers seen: 1 to ``upto``, and some from ``upto + 2`` on."""

    upto: int
    above: frozenset[int] = frozenset()

    @classmethod
    def of(cls, upto: int, above: Iterable[int]) -> Seen:
        """Normalise the set of 1 to ``upto`` plus ``above``."""
        left = {number for number in above if number > upto}
        while upto + 1 in left:
            upto += 1
            left.remove(upto)
        return cls(upto, frozenset(left))

    def __contains__(self, number: object) -> bool:
        return isinstance(number, int) and (0 < number <= self.upto or number in self.above)

    def join(self, other: Seen) -> Seen:
        if not self.above and not other.above:
            return self if self.upto >= other.upto else other
        return Seen.of(max(self.upto, other.upto), self.above | other.above)


class Context(Mapping[Actor, Seen]):
    """A set of dots, by actor."""

    __slots__ = ("_seen",)

    def __init__(self, seen: Mapping[Actor, Seen] | None = None) -> None:
        """Every Seen must be normalised and non-empty."""
        self._seen: Final[dict[Actor, Seen]] = dict(seen or {})

    @classmethod
    def of(cls, dots: Iterable[Dot]) -> Context:
        numbers: dict[Actor, list[int]] = {}
        for dot in dots:
            numbers.setdefault(dot.actor, []).append(dot.number)
        return cls({actor: Seen.of(0, some) for actor, some in numbers.items()})

    def __getitem__(self, actor: Actor) -> Seen:
        return self._seen[actor]

    def __iter__(self) -> Iterator[Actor]:
        return iter(self._seen)

    def __len__(self) -> int:
        return len(self._seen)

    def has(self, dot: Dot) -> bool:
        seen = self._seen.get(dot.actor)
        return seen is not None and dot.number in seen

    def dot_count(self) -> int:
        return sum(seen.upto + len(seen.above) for seen in self._seen.values())

    def dots(self) -> Iterator[Dot]:
        for actor, seen in self._seen.items():
            for number in (*range(1, seen.upto + 1), *seen.above):
                yield Dot(actor, number)

    def join(self, other: Context) -> Context:
        joined = dict(self._seen)
        for actor, seen in other._seen.items():
            mine = joined.get(actor)
            joined[actor] = seen if mine is None else mine.join(seen)
        return Context(joined)

    def __hash__(self) -> int:
        return hash(frozenset(self._seen.items()))

    def __repr__(self) -> str:
        return f"Context({self._seen!r})"


EMPTY: Final = Context()


class Ranges:
    """An owner's received versions: 1 to ``upto``, plus disjoint ranges beyond. The caller bounds their number."""

    __slots__ = ("_above", "upto")

    def __init__(self, upto: int = 0) -> None:
        self.upto = upto
        self._above: list[tuple[int, int]] = []

    def __len__(self) -> int:
        """The number of ranges beyond ``upto``."""
        return len(self._above)

    def add(self, low: int, high: int) -> None:
        """Add the versions above ``low``, up to ``high``."""
        if low > self.upto:
            merged = []
            for span in self._above:
                if span[0] <= high and low <= span[1]:
                    low, high = min(low, span[0]), max(high, span[1])
                else:
                    merged.append(span)
            self._above = sorted([*merged, (low, high)])
            return
        self.upto = max(self.upto, high)
        while self._above and self._above[0][0] <= self.upto:
            self.upto = max(self.upto, self._above.pop(0)[1])

    def join(self, other: Ranges) -> None:
        for low, high in ((0, other.upto), *other._above):
            self.add(low, high)
