"""Building blocks of a node's etcd transactions. Pure."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from pyminuteman.etcd.messages import Delete, Event, KeyValue, Put

Change = Put | Delete

OPERATIONS_MAX: Final = 127
"""Per transaction: etcd's ``--max-txn-ops`` is 128, and the fencing token takes one."""
BYTES_MAX: Final = 1 << 20
"""Per transaction: etcd's ``--max-request-bytes`` is 1.5 MiB."""


@dataclass(slots=True)
class FencingToken:
    """A process's fencing token, as last written. Revision 0 means that the key does not exist."""

    name: str
    number: int = 0
    revision: int = 0

    def next(self) -> bytes:
        """Return the value for the next write. Numbers are never reused, so that writes cannot be confused."""
        self.number += 1
        return f"{self.name}:{self.number}".encode()

    def is_in(self, value: bytes) -> bool:
        """Whether this process wrote the value."""
        return value.startswith(f"{self.name}:".encode())


def as_event(change: Change, revision: int) -> Event:
    """The watch event that a change committed at ``revision`` will produce."""
    if isinstance(change, Put):
        return Event(change.key, revision, KeyValue(change.key, change.value, revision, change.lease))
    return Event(change.key, revision, None)


def size_of(change: Change) -> int:
    """Bytes of its key and value."""
    return len(change.key) + (len(change.value) if isinstance(change, Put) else 0)


def cut[T](items: Iterable[T], size: Callable[[T], int]) -> Iterator[list[T]]:
    """Split items, in order, into batches that each fit one transaction."""
    part: list[T] = []
    total = 0
    for item in items:
        more = size(item)
        if part and (len(part) == OPERATIONS_MAX or total + more > BYTES_MAX):
            yield part
            part, total = [], 0
        part.append(item)
        total += more
    if part:
        yield part
