"""Allocates addresses to VIP names: the same on every node, in whatever order names were added and removed. Pure.

Without a collision a name has the address that dcos-net gave it: the start of the range plus ``phash2`` of the name (IPv4)
or its SHA-1 (IPv6), modulo the range's size. Adding or removing a name moves only names that it collides with.

The predecessors resolved collisions by arrival order, so nodes disagreed. Here each slot prefers the name nearest to its home
slot, then the lesser name; a displaced name tries the next slot. This gives the unique name-optimal stable matching: strongly
history-independent hashing with linear probing (Blelloch and Golovin, FOCS 2007).
"""

from collections import deque
from collections.abc import Callable, Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, collapse_addresses, ip_network, summarize_address_range
from typing import Final, NamedTuple, Self

from pyminuteman.addresses import IPV4, format_address, parse_address
from pyminuteman.vips.model import InvalidVIPError
from pyminuteman.vips.naming.names import phash2, sha1_number

_PROBES_MAX: Final = 4096
"""Limit on the distance of a name from its home slot. In a range that is 90 % full, distances are about fifty."""


class AddressRange(NamedTuple):
    """A range of addresses for names. ``high`` is excluded, as in dcos-net."""

    family: int
    low: int
    high: int

    @classmethod
    def parse(cls, low: str, high: str) -> Self:
        """Parse two addresses of one family.

        Raises:
            InvalidVIPError: They are invalid, of different families, or not ascending.
        """
        try:
            (family, first), (other, last) = parse_address(low), parse_address(high)
        except ValueError as error:
            raise InvalidVIPError(str(error)) from None
        if family != other or first >= last:
            raise InvalidVIPError(f"{low} to {high} is not a range: two addresses of one family, the lower one first")
        return cls(family, int.from_bytes(first, "big"), int.from_bytes(last, "big"))

    @property
    def size(self) -> int:
        return self.high - self.low

    def address(self, slot: int) -> str:
        return format_address((self.low + slot).to_bytes(4 if self.family == IPV4 else 16, "big"))

    def slot(self, address: str) -> int | None:
        """The slot of an address; None if it is outside the range. Raises ValueError for an invalid address."""
        family, packed = parse_address(address)
        slot = int.from_bytes(packed, "big") - self.low
        return slot if family == self.family and 0 <= slot < self.size else None

    def networks(self) -> tuple[str, ...]:
        """Networks that cover the range. They may also include ``high`` and the address after it."""
        kind = IPv4Address if self.family == IPV4 else IPv6Address
        ends = (self.high + 1, self.high, self.high - 1)
        last = next((end for end in ends if _is_network(self.low, end)), self.high)
        return tuple(map(str, summarize_address_range(kind(self.low), kind(last))))

    def home(self, name: str) -> int:
        """The slot that a name gets without collisions."""
        return phash2(name, self.size) if self.family == IPV4 else sha1_number(name) % self.size


def _is_network(low: int, last: int) -> bool:
    size = last - low + 1
    return size & (size - 1) == 0 and low % size == 0


IPV4_RANGE: Final = AddressRange.parse("198.19.0.1", "198.19.255.255")
"""The default, which ``minuteman init`` proposes too. It belongs to nobody on the Internet (RFC 2544)."""
IPV4_NETWORK: Final = "198.19.0.0/16"
MESOS_RANGE: Final = AddressRange.parse("11.0.0.0", "11.255.255.254")
"""The range of Mesos's Minuteman and of dcos-net. It is public address space."""
MESOS_NETWORK: Final = "11.0.0.0/8"
IPV6_RANGE: Final = AddressRange.parse("fd01:c::", "fd01:c::ffff:ffff:ffff:ffff")
"""dcos-net's range. These are unique local addresses, which the Internet does not route (RFC 4193)."""
DEFAULT_ZONE: Final = "l4lb.minuteman.internal"
"""The DNS zone of names. ``internal`` is reserved for private use (ICANN, 2024): no resolver finds it elsewhere."""


def default_ipv4_range(allowed: Iterable[str]) -> AddressRange:
    """The range of names if none is given, and VIPs are limited to these networks.

    A user who allows Minuteman's network and not all of ours has chosen it. The names would otherwise not be served at all.
    """
    networks = [network for text in allowed if isinstance(network := ip_network(text, strict=False), IPv4Network)]
    whole = list(collapse_addresses(networks))
    if all(any(IPv4Network(part).subnet_of(network) for network in whole) for part in IPV4_RANGE.networks()):
        return IPV4_RANGE
    return MESOS_RANGE if any(network.overlaps(IPv4Network(MESOS_NETWORK)) for network in networks) else IPV4_RANGE


class Allocation:
    """The addresses of names in one range. Tests replace ``home``, a name's home slot, to force collisions."""

    def __init__(self, addresses: AddressRange, home: Callable[[str], int] | None = None) -> None:
        self._range = addresses
        self._home = addresses.home if home is None else home
        self._probes = min(_PROBES_MAX, addresses.size)
        self._homes: dict[str, int] = {}
        self._slots: dict[str, int] = {}
        self._holders: dict[int, str | None] = {}  # None: reserved
        self._homeless: dict[str, None] = {}
        self._moved: set[str] = set()

    def __contains__(self, name: str) -> bool:
        return name in self._homes

    def __len__(self) -> int:
        return len(self._homes)

    def address(self, name: str) -> str | None:
        """The name's address; None if the name is unknown, or the range is too full for it."""
        slot = self._slots.get(name)
        return None if slot is None else self._range.address(slot)

    def is_displaced(self, name: str) -> bool:
        """Whether a name is not in its home slot."""
        return self._slots.get(name) != self._homes.get(name)

    @property
    def homeless(self) -> list[str]:
        """Names that found no address because the range is too small; sorted."""
        return sorted(self._homeless)

    def take_moved(self) -> list[str]:
        """The names added, removed or displaced since the last call; sorted."""
        assert len(self._slots) + len(self._homeless) == len(self._homes), "a name has one address, or none was free"
        moved = sorted(self._moved)
        self._moved.clear()
        return moved

    def add(self, name: str) -> None:
        if name not in self._homes:
            self._homes[name] = self._home(name) % self._range.size
            self._place(name, 0)

    def remove(self, name: str) -> None:
        """Remove a name. Names that it displaced move back."""
        if name not in self._homes:
            return
        slot = self._slots.pop(name, None)
        self._homeless.pop(name, None)
        self._moved.add(name)
        del self._homes[name]
        if slot is not None:
            self._vacate(slot)

    def reserve(self, address: str) -> None:
        """Keep an address from being allocated. One outside the range is ignored; an invalid one raises ValueError."""
        slot = self._range.slot(address)
        if slot is None or (slot in self._holders and self._holders[slot] is None):
            return
        displaced = self._holders.get(slot)
        self._holders[slot] = None
        if displaced is not None:
            del self._slots[displaced]
            self._place(displaced, self._distance(displaced, slot) + 1)

    def release(self, address: str) -> None:
        """Free an address, however often it was reserved. Raises ValueError for an invalid one."""
        slot = self._range.slot(address)
        if slot is not None and slot in self._holders and self._holders[slot] is None:
            self._vacate(slot)

    def _distance(self, name: str, slot: int) -> int:
        return (slot - self._homes[name]) % self._range.size

    def _place(self, name: str, distance: int) -> None:
        size, homes, holders = self._range.size, self._homes, self._holders
        home = homes[name]
        while distance < self._probes:
            slot = (home + distance) % size
            if slot not in holders:
                self._settle(name, slot)
                return
            holder = holders[slot]
            if holder is not None:
                held = (slot - homes[holder]) % size
                if distance < held or (distance == held and name < holder):
                    del self._slots[holder]
                    self._settle(name, slot)
                    name, distance, home = holder, held, homes[holder]
            distance += 1
        self._homeless[name] = None
        self._moved.add(name)

    def _settle(self, name: str, slot: int) -> None:
        assert self._holders.get(slot, name) is not None, "no name gets a reserved address"
        self._slots[name] = slot
        self._holders[slot] = name
        self._homeless.pop(name, None)
        self._moved.add(name)

    def _vacate(self, slot: int) -> None:
        """Refill a slot with its preferred displaced name, then the slot that this name leaves, and so on.

        The vacancy only moves forward, so one walk to the end of the occupied run finds every candidate, in order of preference
        for each home. All positions are relative to ``slot``.
        """
        size = self._range.size
        waiting = self._waiting_beyond(slot)
        homes = deque(sorted(waiting))
        passed: list[int] = []  # homes at or before the vacancy; the nearest, which wins, is last
        vacant = 0
        while True:
            del self._holders[(slot + vacant) % size]
            while homes and homes[0] <= vacant:
                passed.append(homes.popleft())
            while passed and not _has_candidate(waiting[passed[-1]], vacant, vacant - passed[-1] < self._probes):
                passed.pop()
            if not passed:
                return
            at, name = waiting[passed[-1]].popleft()
            self._slots.pop(name, None)
            self._settle(name, (slot + vacant) % size)
            if at == size:
                return
            vacant = at

    def _waiting_beyond(self, slot: int) -> dict[int, deque[tuple[int, str]]]:
        """The names after a slot with their positions, by home. Names without a slot are at the range's size."""
        size = self._range.size
        waiting: dict[int, deque[tuple[int, str]]] = {}
        for step in range(1, size):
            at = (slot + step) % size
            if at not in self._holders:
                break
            holder = self._holders[at]
            if holder is not None:
                waiting.setdefault(step - self._distance(holder, at), deque()).append((step, holder))
        for name in sorted(self._homeless):
            home = -self._distance(name, slot)
            for around in (home, home + size):  # its search may have gone around the whole range
                waiting.setdefault(around, deque()).append((size, name))
        return waiting


def _has_candidate(queue: deque[tuple[int, str]], vacant: int, within: bool) -> bool:
    """Drop names at or before the vacancy; return whether the next name in the queue can move there."""
    while queue and queue[0][0] <= vacant:
        queue.popleft()
    return bool(queue) and within
