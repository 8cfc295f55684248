"""Shared values as bytes: on the wire, on disk, and for their hashes.

Pure. One state has one encoding, so equal states have equal hashes::

    state  = [changed_at, [actor...], [dot...]]
    actor  = [node (16 bytes), epoch, upto, number beyond...]       sorted, and so are the numbers
    dot    = [actor's index, number, value, time, kind, field]      sorted; trailing 0 and None are omitted

Input from the network or disk is checked against the limits below and the value's kind. Fields added by later versions are
skipped, so they must stay out of the hashes, or nodes of different versions would exchange the value for ever.
"""

from bisect import bisect_left
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

import msgpack

from pyminuteman._util.packing import packb, read_integer, read_list
from pyminuteman.addresses import NodeId
from pyminuteman.kv.gossip.crdt import SUM_MAX, Item, State
from pyminuteman.kv.gossip.versions import Actor, Context, Dot, Seen
from pyminuteman.kv.operations import Kind, SharedKey, check_key

_NUMBER_MAX: Final = 1 << 62
"""Largest dot number: never reached by counting, and its successor still fits."""
_DOT_FIELDS: Final = 6
LIST_MAX: Final = 65_536
"""The most dots, and the most actors, that a state can have."""
_ROW_BYTES: Final = 256
"""The first size of the buffer for one dot. It grows if needed."""
_KINDS: Final = {int(kind): kind for kind in Kind}


def encode_state(state: State) -> list[Any]:
    """Convert a state to nested lists for MessagePack."""
    actors = sorted(state.context)
    places = {actor: place for place, actor in enumerate(actors)}
    return [
        state.changed_at,
        [[bytes(actor.node), actor.epoch, *_seen(state.context[actor])] for actor in actors],
        [_dot(places[dot.actor], dot.number, state.dots[dot]) for dot in sorted(state.dots)],
    ]


def pack_state(state: State) -> bytes:
    """Encode a state as canonical bytes."""
    return packb(encode_state(state))


class PackedDots(NamedTuple):
    """A state's sorted actors and dots, and the bytes of each dot, so that a change encodes only the dots that it touches."""

    actors: list[Actor]
    dots: list[Dot]
    rows: list[bytes]


def repack_state(state: State, before: PackedDots | None, touched: Iterable[Dot]) -> tuple[bytes, PackedDots]:
    """Like :func:`pack_state`, given the encoding of a state that differs at most in the ``touched`` dots."""
    actors = sorted(state.context)
    if before is None or before.actors != actors:  # every row holds the index of its actor
        before, touched = PackedDots(actors, [], []), state.dots
    dots, rows = before.dots.copy(), before.rows.copy()  # the change may still be refused
    packer = msgpack.Packer(buf_size=_ROW_BYTES)
    for dot in sorted(touched):
        at = bisect_left(dots, dot)
        if dots[at : at + 1] == [dot]:
            del dots[at], rows[at]
        if dot in state.dots:
            dots.insert(at, dot)
            rows.insert(at, packer.pack(_dot(bisect_left(actors, dot.actor), dot.number, state.dots[dot])))
    # In MessagePack, an array is a header with its length, and then its elements. The dots are the state's last array.
    head = pack_state(State({}, state.context, state.changed_at)).removesuffix(packer.pack_array_header(0))
    return head + packer.pack_array_header(len(rows)) + b"".join(rows), PackedDots(actors, dots, rows)


def _seen(seen: Seen) -> list[int]:
    return [seen.upto, *sorted(seen.above)]


def _dot(place: int, number: int, item: Item) -> list[Any]:
    if item.field is not None:
        return [place, number, item.value, item.time, int(item.field.kind), item.field.name]
    if item.time:
        return [place, number, item.value, item.time]
    return [place, number, item.value] if item.value is not None else [place, number]


def decode_state(kind: Kind, fields: object) -> State:
    """Decode the state of a value of this kind, or raise ValueError with the reason."""
    changed_at, actors, dots = read_list(fields, 3, LIST_MAX)[:3]  # later versions may add fields
    context: dict[Actor, Seen] = {}
    order: list[Actor] = []
    for row in read_list(actors, 0, LIST_MAX):
        node, epoch, *numbers = read_list(row, 3, LIST_MAX)
        if type(node) is not bytes:
            raise ValueError("an actor is a node id")
        actor = Actor(NodeId(node), read_integer(epoch, 0, _NUMBER_MAX))
        counted = [read_integer(number, 0, _NUMBER_MAX) for number in numbers]
        upto, above = counted[0], counted[1:]
        seen = Seen(upto, frozenset(above))
        if actor in context or seen != Seen.of(upto, above) or not (upto or above):
            raise ValueError("a context is not normalised")
        context[actor] = seen
        order.append(actor)
    items: dict[Dot, Item] = {}
    for row in read_list(dots, 0, LIST_MAX):
        place, number, *rest = read_list(row, 2, LIST_MAX)[:_DOT_FIELDS]
        actor = order[read_integer(place, 0, len(order) - 1)]
        dot = Dot(actor, read_integer(number, 1, _NUMBER_MAX))
        if dot in items or dot.number not in context[actor]:
            raise ValueError("a dot twice, or outside its context")
        items[dot] = _item(kind, rest)
    return State(items, Context(context), read_integer(changed_at, 0, _NUMBER_MAX))


def _item(kind: Kind, rest: list[Any]) -> Item:
    defaults: list[Any] = [None, 0, None, None]
    value, time, in_kind, name = rest + defaults[len(rest) :]
    field = None
    if kind is Kind.MAP:
        kind = _KINDS[read_integer(in_kind, Kind.REGISTER, Kind.SET)]
        check_key(name)
        field = SharedKey(kind, name)
    elif in_kind is not None or name is not None:
        raise ValueError("a field outside of a map")
    read_integer(time, 0, _NUMBER_MAX)
    if kind is Kind.COUNTER:
        read_integer(value, -SUM_MAX, SUM_MAX)
    elif kind is Kind.FLAG:
        if value is not None:
            raise ValueError("a flag has no value")
    elif type(value) is not bytes:
        raise ValueError("a register or set holds bytes")
    if time and kind is not Kind.REGISTER:
        raise ValueError("only registers have a time")
    return Item(field, value, time)
