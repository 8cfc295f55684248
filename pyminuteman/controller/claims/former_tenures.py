"""Remembers the tenures that have ended, because a host that was away may bring them back. Pure.

:mod:`~pyminuteman.controller.claims.kept_addresses` says what a tenure is, and what this memory is used for.

1. A name has at most one former tenure, its last.
2. One that had a record is published as ``address/former/NAME/FAMILY``, so that it outlasts restarts and reaches new nodes. The
   value has the times of its start and of its end, and its address.
3. The others stay in memory. Only a host that has kept running can bring them back.
4. Of each kind, the last :data:`FORMER_MAX` are kept.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from heapq import nlargest
from typing import Final, NamedTuple

from pyminuteman.addresses import NodeId, address_family, canonical_address
from pyminuteman.kv.store import Entry
from pyminuteman.vips.address_book import NameInFamily

PREFIX: Final = "address/former/"
FORMER_MAX: Final = 1000
PUBLISHERS: Final = 3
TIME_BYTES: Final = 8


class Tenure(NamedTuple):
    """A name at an address. ``since`` is in milliseconds of the epoch."""

    since: int
    name: NameInFamily
    address: str


class _Former(NamedTuple):
    until: int
    tenure: Tenure
    is_published: bool


class FormerTenures:
    """Those that one node knows. ``is_in_range`` tells whether names may get an address."""

    def __init__(self, me: NodeId, is_in_range: Callable[[str], bool]) -> None:
        self._me, self._is_in_range = me, is_in_range
        self._by_name: dict[NameInFamily, _Former] = {}
        self._by_address: dict[str, set[NameInFamily]] = {}
        self._publishers: dict[_Former, list[NodeId]] = {}

    def read(self, entries: Iterable[Entry]) -> list[Tenure]:
        """Take all entries of the store that have the prefix. Return the tenures that are news."""
        self._publishers = {}
        for entry in entries:
            with suppress(ValueError):  # a program may use the same prefix
                self._publishers.setdefault(_decode(entry), []).append(entry.owner)
        news = [former.tenure for former in self._publishers if self._keep(former)]
        self.prune()
        return news

    def add(self, tenure: Tenure, now: int, *, had_record: bool) -> None:
        """Note that a tenure has ended. Call :meth:`prune` after the last one."""
        known = self._by_name.get(tenure.name)
        self._keep(_Former(now, tenure, had_record or (known is not None and known.is_published)))

    def _keep(self, former: _Former) -> bool:
        _, name, address = former.tenure
        if not self._is_in_range(address):
            return False
        if name in self._by_name and self._by_name[name] >= former:
            return False
        self.forget(name)
        self._by_name[name] = former
        self._by_address.setdefault(address, set()).add(name)
        return True

    def forget(self, name: NameInFamily) -> None:
        if (former := self._by_name.pop(name, None)) is not None:
            names = self._by_address[former.tenure.address]
            names.remove(name)
            if not names:
                del self._by_address[former.tenure.address]

    def prune(self) -> None:
        if len(self._by_name) <= FORMER_MAX:
            return
        for is_published in (True, False):
            alike = [former for former in self._by_name.values() if former.is_published is is_published]
            for former in set(alike).difference(nlargest(FORMER_MAX, alike)):
                self.forget(former.tenure.name)

    def predecessors_of(self, tenure: Tenure) -> list[Tenure]:
        """The former tenures that could take this one's place: those of its name or its address.

        One without a record does not count if it is the same in both.
        """
        names = {tenure.name, *self._by_address.get(tenure.address, ())}
        found = [self._by_name[name] for name in names if name in self._by_name]
        return [former.tenure for former in found if former.is_published or former.tenure[1:] != tenure[1:]]

    def entries(self) -> dict[str, bytes]:
        """What this node is to publish."""
        entries = {}
        for former in self._by_name.values():
            if former.is_published and sum(node < self._me for node in self._publishers.get(former, ())) < PUBLISHERS:
                since, (name, family), address = former.tenure
                entries[f"{PREFIX}{name}/{family}"] = (
                    since.to_bytes(TIME_BYTES) + former.until.to_bytes(TIME_BYTES) + address.encode()
                )
        return entries


def _decode(entry: Entry) -> _Former:
    since, until = int.from_bytes(entry.value[:TIME_BYTES]), int.from_bytes(entry.value[TIME_BYTES : 2 * TIME_BYTES])
    address = canonical_address(entry.value[2 * TIME_BYTES :].decode())
    name = entry.key.removeprefix(PREFIX).rpartition("/")[0], address_family(address)
    return _Former(until, Tenure(since, name, address), is_published=True)
