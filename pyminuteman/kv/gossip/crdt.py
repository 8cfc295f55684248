"""Shared values as delta-state CRDTs: one state for all kinds, one join, and a reader for each kind.

Pure, and immutable. A state is a set of live **dots**, each with one item, and the **context** of all dots it has seen. Every
change adds at most one dot, and removes only dots that its writer has seen. :meth:`State.join` follows these rules:

1. A dot survives a join if both states have it, or if one has it and the other has never seen it. A dot that either state has
   seen and no longer has was removed, and stays removed.
2. So join is commutative, associative and idempotent, and a delta (the new dot, with the dots that it removes in its context)
   joined to the old state is the new state: a few dozen bytes describe the change.
3. A removed value leaves an empty set of dots and its context, which is its tombstone.

==========  ==========================  ========================================================================================
 kind        items                       reads as
==========  ==========================  ========================================================================================
 REGISTER    a value and its time (ms)   the value with the latest time; writing removes all values that were seen, so a clock
                                         that is ahead wins over concurrent writes only
 COUNTER     a sum for each actor        their sum; an actor's next sum replaces its last one
 FLAG        nothing                     whether any dot lives; disabling removes those seen
 SET         an element                  the elements of the live dots; removal drops those seen (add wins)
 MAP         any of these, in a field    by field
==========  ==========================  ========================================================================================

(Optimised OR-sets: Bieniusa and others, arXiv 1210.3368; delta states and the causal counter: Almeida, Shoker, Baquero, arXiv
1603.01529.)
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from operator import itemgetter
from typing import Final, NamedTuple, assert_never

from pyminuteman.kv.errors import InvalidOperationError
from pyminuteman.kv.gossip.versions import EMPTY, Actor, Context, Dot, Seen
from pyminuteman.kv.operations import (
    Add,
    AddElement,
    Assign,
    Disable,
    Enable,
    InMap,
    Kind,
    Operation,
    Remove,
    RemoveElement,
    SharedKey,
    SharedValue,
)

SUM_MAX: Final = 1 << 62
"""Bound of one actor's total in a counter, in either direction: it must fit in 64 bits."""


class Item(NamedTuple):
    """The payload of a dot.

    Attributes:
        field: The field of a map that it is in; None elsewhere.
        value: A register's bytes, a set's element, a counter's sum, and None for a flag.
        time: When a register was written (milliseconds since 1970); 0 elsewhere.
    """

    field: SharedKey | None
    value: bytes | int | None
    time: int = 0


@dataclass(frozen=True, slots=True)
class State:
    """A shared value, or a delta of one.

    Attributes:
        dots: The live dots. All of them are in the context.
        context: All dots seen.
        changed_at: When it was last changed (seconds since 1970), by the writer's clock. Tombstones expire from then.
    """

    dots: Mapping[Dot, Item] = field(default_factory=dict)
    context: Context = EMPTY
    changed_at: int = 0

    def removed_by(self, other: State) -> list[Dot]:
        """Our dots that the other state has seen and no longer has."""
        if other.context.dot_count() < len(self.dots):  # a delta has seen few dots, however large the value is
            seen = filter(self.dots.__contains__, other.context.dots())
        else:
            seen = filter(other.context.has, self.dots)
        return [dot for dot in seen if dot not in other.dots]

    def join(self, other: State) -> State:
        dots = dict(self.dots)
        for dot in self.removed_by(other):
            del dots[dot]
        for dot, item in other.dots.items():
            present = dots.get(dot)
            if present is None:
                if not self.context.has(dot):
                    dots[dot] = item
            elif present != item:  # a reused dot is a bug, but all replicas must still converge
                dots[dot] = max(present, item, key=repr)
        return State(dots, self.context.join(other.context), max(self.changed_at, other.changed_at))


def read(kind: Kind, state: State) -> SharedValue | None:
    """The value of a state; None if it is absent."""
    if not state.dots:
        return None
    if kind is not Kind.MAP:
        return _read(kind, state.dots)
    fields: dict[SharedKey, dict[Dot, Item]] = {}
    for dot, item in state.dots.items():
        if item.field is not None:  # guaranteed by the codec
            fields.setdefault(item.field, {})[dot] = item
    return {field: _read(field.kind, fields[field]) for field in sorted(fields)}


def _read(kind: Kind, dots: Mapping[Dot, Item]) -> SharedValue:
    match kind:
        case Kind.REGISTER:
            newest = max(dots.items(), key=lambda pair: (pair[1].time, pair[0]))[1].value
            return newest if isinstance(newest, bytes) else b""
        case Kind.COUNTER:
            return sum(item.value for item in dots.values() if isinstance(item.value, int))
        case Kind.FLAG:
            return True
        case _:
            return frozenset(map(itemgetter(1), dots.values()))  # the values, without a loop in Python


@dataclass(slots=True)
class _Writer:
    """Builds the deltas of one actor's changes to one value."""

    state: State
    actor: Actor
    floor: int
    now: float

    def matching(self, matches: Callable[[Dot, Item], bool]) -> list[Dot]:
        return [dot for dot, item in self.state.dots.items() if matches(dot, item)]

    def holding(self, element: Item) -> list[Dot]:
        if element not in self.state.dots.values():  # the usual case, and much faster to find out
            return []
        return self.matching(lambda _, item: item == element)

    def write(self, item: Item, replaced: Iterable[Dot]) -> State:
        seen = self.state.context.get(self.actor)
        removed = Context.of(replaced)
        if seen is None:
            # This actor's first dot here. Numbers up to the floor belonged to values that are gone, so marking them seen is
            # safe and avoids a gap.
            number = self.floor + 1
            context = removed.join(Context({self.actor: Seen(number)}))
        else:
            number = seen.upto + 1
            context = removed.join(Context.of([Dot(self.actor, number)]))
        dot = Dot(self.actor, number)
        assert not self.state.context.has(dot), "an actor never reuses a number"
        return State({dot: item}, context, int(self.now))

    def remove(self, dots: Iterable[Dot]) -> State:
        return State({}, Context.of(dots), int(self.now))

    def apply(self, operation: Operation, where: SharedKey | None = None) -> State:  # noqa: PLR0911 - a table
        """The delta of one operation, on the value or on a field of it."""
        match operation:
            case InMap():
                return self.apply(operation.operation, operation.field)
            case Assign():
                times = (item.time for item in self.state.dots.values() if item.field == where)
                time = max(int(self.now * 1000), 1 + max(times, default=0))
                return self.write(Item(where, operation.value, time), self.matching(lambda _, item: item.field == where))
            case Add():
                mine = [
                    item.value
                    for dot, item in self.state.dots.items()
                    if dot.actor == self.actor and item.field == where and isinstance(item.value, int)
                ]
                total = sum(mine) + operation.amount
                if abs(total) > SUM_MAX:
                    raise InvalidOperationError(
                        f"each node's share of a counter must stay between -{SUM_MAX} and {SUM_MAX}, not {total}"
                    )
                replaced = self.matching(lambda dot, item: dot.actor == self.actor and item.field == where)
                return self.write(Item(where, total), replaced)
            case Enable():
                return self.write(Item(where, None), self.matching(lambda _, item: item.field == where))
            case AddElement():
                new = Item(where, operation.element)
                return self.write(new, self.holding(new))
            case RemoveElement():
                old = Item(where, operation.element)
                return self.remove(self.holding(old))
            case Disable():
                return self.remove(self.matching(lambda _, item: item.field == where))
            case Remove():
                return self.remove(self.matching(lambda _, item: where is None or item.field == where))
            case _:
                assert_never(operation)


def change(state: State, operations: Iterable[Operation], *, actor: Actor, floor: int, now: float) -> State:
    """Combine operations, in order, into one delta: ``state.join(delta)`` is the new state.

    The operations must be valid for the value's kind (:func:`~pyminuteman.kv.operations.check_operation`). ``floor`` is the
    highest number that this actor used in a value since forgotten. ``now`` is wall time in seconds.

    Raises:
        InvalidOperationError: A counter would leave its range.
    """
    delta = State()
    for operation in operations:
        step = _Writer(state, actor, floor, now).apply(operation)
        state, delta = state.join(step), delta.join(step)
    return delta
