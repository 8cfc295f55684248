"""Kinds, keys and operations of shared values.

Pure. A shared value is identified by its kind *and* its name: two nodes that concurrently create ``weights`` with different
kinds have created two values, so any two states can be merged. The kinds are those of lashup_kv (Riak's), by their usual names:

==========  =====================  ==============================================================  ==========================
 kind        read as                operations                                                      concurrent writes
==========  =====================  ==============================================================  ==========================
 REGISTER    ``bytes``              :class:`Assign`                                                 the later clock wins
 COUNTER     ``int``                :class:`Add`                                                    both count
 FLAG        ``bool``               :class:`Enable`, :class:`Disable`                               enabling wins
 SET         ``frozenset[bytes]``   :class:`AddElement`, :class:`RemoveElement`                     adding wins
 MAP         a dict by SharedKey    :class:`InMap` with any operation but a map's                   as for the field's kind
==========  =====================  ==============================================================  ==========================

:class:`Remove` deletes what the writer has observed of a value or map field; concurrent changes survive. A removed value does
not come back. A disabled flag, an empty set and an empty map read as absent.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypeVar, cast

from pyminuteman._util.arguments import check_kind
from pyminuteman.kv.errors import InvalidKeyError, InvalidOperationError

# The defaults keep a bare ``SharedKey`` valid.
Value_co = TypeVar("Value_co", covariant=True, default="SharedValue")
# It is invariant, because mypy would otherwise find no common type for two different operations in one call.
# The variance of a class's own type parameters cannot be declared.
ChangeT = TypeVar("ChangeT", default=Any)

KEY_MAX_BYTES: Final = 255
"""Longest key or name, in UTF-8."""
AMOUNT_MAX: Final = 1 << 53
"""Largest single increment of a counter: JSON readers are exact up to here."""


def check_key(key: str) -> None:
    """Raise InvalidKeyError unless the key is 1 to :data:`KEY_MAX_BYTES` bytes of printable text."""
    if not isinstance(key, str) or not key or not key.isprintable() or len(key.encode()) > KEY_MAX_BYTES:
        raise InvalidKeyError(f"{key!r:.80} is not a key (1 to {KEY_MAX_BYTES} bytes of printable text)")


def check_bytes(what: str, value: object) -> None:
    """Raise InvalidOperationError unless the value is ``bytes``."""
    if not isinstance(value, bytes):
        raise InvalidOperationError(f"{what} must be bytes, not {type(value).__name__}")


class Kind(IntEnum):
    """The type of a shared value. The numbers are used on the wire and on disk."""

    REGISTER = 1
    COUNTER = 2
    FLAG = 3
    SET = 4
    MAP = 5


class SharedKey(NamedTuple, Generic[Value_co, ChangeT]):
    """The key of a shared value or of a map field: its kind and its name.

    A key from one of the class methods tells a type checker what it reads as, and which operations apply to it.
    """

    kind: Kind
    name: str

    @classmethod
    def register(cls, name: str) -> SharedKey[bytes, Assign | Remove]:
        """A last-writer-wins register: ``bytes``."""
        return cast("SharedKey[Any, Any]", cls(Kind.REGISTER, name))

    @classmethod
    def counter(cls, name: str) -> SharedKey[int, Add | Remove]:
        """A counter that goes up and down."""
        return cast("SharedKey[Any, Any]", cls(Kind.COUNTER, name))

    @classmethod
    def flag(cls, name: str) -> SharedKey[bool, Enable | Disable | Remove]:
        """A flag; enabling wins over a concurrent disabling."""
        return cast("SharedKey[Any, Any]", cls(Kind.FLAG, name))

    @classmethod
    def set(cls, name: str) -> SharedKey[frozenset[bytes], AddElement | RemoveElement | Remove]:
        """A set of ``bytes``; adding wins over a concurrent removal."""
        return cast("SharedKey[Any, Any]", cls(Kind.SET, name))

    @classmethod
    def map(cls, name: str) -> SharedKey[Mapping[SharedKey, SharedValue], InMap | Remove]:
        """A map from fields (:class:`SharedKey` of the four other kinds) to values."""
        return cast("SharedKey[Any, Any]", cls(Kind.MAP, name))

    def __str__(self) -> str:
        return f"{self.kind.name.lower()}:{self.name}"


type SharedValue = bytes | int | bool | frozenset[bytes] | Mapping[SharedKey, SharedValue]
"""A shared value as it is read."""


def check_shared_key(key: object) -> None:
    """Raise TypeError for a name without its kind, which would find nothing."""
    check_kind("key", key, SharedKey, 'a SharedKey, such as SharedKey.counter("hits")')


@dataclass(frozen=True, slots=True)
class Assign:
    """Set a register."""

    value: bytes

    def __post_init__(self) -> None:
        check_bytes("a register", self.value)


@dataclass(frozen=True, slots=True)
class Add:
    """Add to a counter; a negative amount subtracts."""

    amount: int

    def __post_init__(self) -> None:
        if type(self.amount) is not int or abs(self.amount) > AMOUNT_MAX:
            raise InvalidOperationError(f"{self.amount!r:.40} is not a whole number from -{AMOUNT_MAX} to {AMOUNT_MAX}")


@dataclass(frozen=True, slots=True)
class Enable:
    """Set a flag."""


@dataclass(frozen=True, slots=True)
class Disable:
    """Clear a flag. A concurrent Enable wins."""


@dataclass(frozen=True, slots=True)
class AddElement:
    """Add an element to a set."""

    element: bytes

    def __post_init__(self) -> None:
        check_bytes("an element", self.element)


@dataclass(frozen=True, slots=True)
class RemoveElement:
    """Remove an element from a set. A concurrent AddElement wins."""

    element: bytes

    def __post_init__(self) -> None:
        check_bytes("an element", self.element)


@dataclass(frozen=True, slots=True)
class Remove:
    """Remove a value of any kind. Concurrent changes survive."""


@dataclass(frozen=True, slots=True)
class InMap:
    """Apply an operation to a field of a map.

    Raises:
        InvalidOperationError: The field is a map itself: maps do not nest.
    """

    field: SharedKey
    operation: Assign | Add | Enable | Disable | AddElement | RemoveElement | Remove

    if TYPE_CHECKING:  # the operation must suit the field

        def __init__[C: Operation](self, field: SharedKey[Any, C], operation: C) -> None: ...

    def __post_init__(self) -> None:
        check_shared_key(self.field)
        if self.field.kind is Kind.MAP or isinstance(self.operation, InMap):
            raise InvalidOperationError(f"field {self.field}: a map holds registers, counters, flags and sets, and no maps")
        check_key(self.field.name)
        check_operation(self.field.kind, self.operation)


Operation = Assign | Add | Enable | Disable | AddElement | RemoveElement | Remove | InMap
"""A change of a shared value."""

_KNOWN: Final[dict[Kind, tuple[type, ...]]] = {
    Kind.REGISTER: (Assign, Remove),
    Kind.COUNTER: (Add, Remove),
    Kind.FLAG: (Enable, Disable, Remove),
    Kind.SET: (AddElement, RemoveElement, Remove),
    Kind.MAP: (InMap, Remove),
}


def check_operation(kind: Kind, operation: Operation) -> None:
    """Raise InvalidOperationError unless the operation applies to this kind."""
    if not isinstance(operation, _KNOWN[kind]):
        known = ", ".join(cls.__name__ for cls in _KNOWN[kind])
        raise InvalidOperationError(f"{type(operation).__name__} cannot be applied to a {kind.name.lower()}, only {known}")
