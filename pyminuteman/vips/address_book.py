"""The address book: named VIPs and their IPv4 and IPv6 addresses. Pure.

1. Addresses depend only on the current names, reservations and pins, not on their history.
2. If VIP names share a DNS name, the lowest (framework, label) gets it. The others get no address.
3. A name has an address in both families even without backends there, so backend changes move nothing.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from itertools import product

from pyminuteman.vips.model import InvalidVIPError, VIPName
from pyminuteman.vips.naming.allocation import IPV4_RANGE, IPV6_RANGE, AddressRange, Allocation
from pyminuteman.vips.naming.names import dns_name

NameInFamily = tuple[str, int]
"""A DNS name and an address family."""


class AddressBook:
    """Names with their addresses, taken from one range per family. A family without a range has no named VIPs.

    Raises:
        InvalidVIPError: Two ranges have the same family.
    """

    def __init__(self, ranges: Iterable[AddressRange] = (IPV4_RANGE, IPV6_RANGE)) -> None:
        self._allocations: dict[int, Allocation] = {}
        self._ranges: dict[int, AddressRange] = {}
        for addresses in ranges:
            if addresses.family in self._allocations:
                raise InvalidVIPError(
                    "two ranges of one family were given; names can use only one range for each address family"
                )
            self._allocations[addresses.family] = Allocation(addresses)
            self._ranges[addresses.family] = addresses
        self._dns_names: dict[VIPName, str] = {}
        self._nameless: dict[VIPName, str] = {}
        self._claimants: dict[str, set[VIPName]] = {}
        self._uses: Counter[VIPName] = Counter()
        self._reserved: Counter[str] = Counter()
        self._changed: set[VIPName] = set()
        self._pins: dict[NameInFamily, str] = {}
        self._watches: list[set[NameInFamily]] = []

    def __len__(self) -> int:
        return len(self._uses)

    # Updates

    def add(self, name: VIPName) -> None:
        """Add a reference to a name, which VIPs on several ports may share."""
        self._uses[name] += 1
        if self._uses[name] > 1:
            return
        self._changed.add(name)
        try:
            dns = dns_name(name)
        except InvalidVIPError as error:
            self._nameless[name] = str(error)
            return
        self._dns_names[name] = dns
        claimants = self._claimants.setdefault(dns, set())
        self._changed |= claimants  # one of them may have to give it up
        claimants.add(name)
        if len(claimants) == 1:
            for allocation in self._allocations.values():
                allocation.add(dns)
            self._note_moved()

    def remove(self, name: VIPName) -> None:
        """Drop a reference to a name. Unknown names are ignored."""
        if name not in self._uses:
            return
        self._uses[name] -= 1
        if self._uses[name]:
            return
        del self._uses[name]
        self._changed.add(name)
        self._nameless.pop(name, None)
        dns = self._dns_names.pop(name, None)
        if dns is None:
            return
        claimants = self._claimants[dns]
        claimants.discard(name)
        self._changed |= claimants
        if not claimants:
            del self._claimants[dns]
            for family, allocation in self._allocations.items():
                self._unpin((dns, family))
                allocation.remove(dns)
            self._note_moved()

    def reserve(self, address: str) -> None:
        """Reserve the address of a VIP, so that no name gets it. Reservations are counted."""
        self._reserved[address] += 1
        if self._reserved[address] == 1:
            for name in [name for name, pinned in self._pins.items() if pinned == address]:
                self._unpin(name)
            for allocation in self._allocations.values():
                allocation.reserve(address)
            self._note_moved()

    def release(self, address: str) -> None:
        """Drop one reservation. Unreserved addresses are ignored."""
        if address not in self._reserved:
            return
        self._reserved[address] -= 1
        if not self._reserved[address]:
            del self._reserved[address]
            for allocation in self._allocations.values():
                allocation.release(address)
            self._note_moved()

    def _note_moved(self) -> None:
        for family, allocation in self._allocations.items():
            for dns in allocation.take_moved():
                self._changed.update(self._claimants.get(dns, ()))
                for changed in self._watches:
                    changed.add((dns, family))

    # Pins, by which a node keeps names at their addresses

    def pin(self, pins: Mapping[NameInFamily, str]) -> None:
        """Internal. Give just these names fixed addresses, which must differ and pass :meth:`may_pin`."""
        for name, _ in self._pins.items() - pins.items():
            self._unpin(name)
        for (dns, family), address in pins.items() - self._pins.items():
            self._pins[dns, family] = address
            self._allocations[family].remove(dns)
            self._allocations[family].reserve(address)
        self._note_moved()

    def _unpin(self, name: NameInFamily) -> None:
        if name in self._pins:
            dns, family = name
            self._allocations[family].release(self._pins.pop(name))
            self._allocations[family].add(dns)

    def may_pin(self, name: NameInFamily, address: str) -> bool:
        """Internal."""
        if not self.has(name) or self.is_reserved(address):
            return False
        return self._ranges[name[1]].slot(address) is not None

    def is_in_range(self, address: str) -> bool:
        """Internal. Whether a name may get this address."""
        return any(addresses.slot(address) is not None for addresses in self._ranges.values())

    def has(self, name: NameInFamily) -> bool:
        """Internal."""
        return name[0] in self._claimants and name[1] in self._ranges

    def is_reserved(self, address: str) -> bool:
        """Internal."""
        return address in self._reserved

    def address_of(self, name: NameInFamily) -> str | None:
        """Internal. The name's address."""
        return self._pins.get(name) or self._allocations[name[1]].address(name[0])

    def is_displaced(self, name: NameInFamily) -> bool:
        """Internal. Whether a name that has an address, but no pin, is not where its hash points."""
        return self._allocations[name[1]].is_displaced(name[0])

    def watch(self) -> set[NameInFamily]:
        """Internal. A set to which the book adds each name that comes, goes or moves. Its reader empties it."""
        self._watches.append(set(product(self._claimants, self._ranges)))
        return self._watches[-1]

    # Queries

    @property
    def families(self) -> tuple[int, ...]:
        return tuple(sorted(self._allocations))

    def take_changed(self) -> set[VIPName]:
        """The names that may have changed since the last call."""
        changed, self._changed = self._changed, set()
        return changed

    def dns_name(self, name: VIPName) -> str | None:
        """The DNS name without its zone; None if the name is unknown or does not own one."""
        dns = self._dns_names.get(name)
        return dns if dns is not None and self._owner(dns) == name else None

    def address(self, name: VIPName, family: int) -> str | None:
        """The address of the name in that family; None if it has none (:meth:`reason` says why)."""
        dns = self.dns_name(name)
        return None if dns is None or family not in self._ranges else self.address_of((dns, family))

    def reason(self, name: VIPName, family: int) -> str:
        """Why the name has no address in that family; empty when it has one."""
        dns = self._dns_names.get(name)
        if dns is None:
            return self._nameless.get(name, f"{name} is not in the address book")
        if (owner := self._owner(dns)) != name:
            return f"{owner} also has the DNS name {dns}, and takes precedence"
        if family not in self._allocations:
            return "no range of addresses of this family was given"
        return "" if self.address_of((dns, family)) else f"the range of addresses is too full for {dns}"

    @property
    def shadowed(self) -> Mapping[VIPName, VIPName]:
        """Names that lost their DNS name to another, each with the winner; sorted."""
        owners = {name: owner for name, dns in self._dns_names.items() if (owner := self._owner(dns)) != name}
        return {name: owners[name] for name in sorted(owners)}

    @property
    def nameless(self) -> Mapping[VIPName, str]:
        """Names without a valid DNS name, each with the reason; sorted."""
        return {name: self._nameless[name] for name in sorted(self._nameless)}

    def homeless(self, family: int) -> list[str]:
        """DNS names that found no address in that family: its range is too small."""
        return self._allocations[family].homeless if family in self._allocations else []

    def _owner(self, dns: str) -> VIPName:
        return min(self._claimants[dns], key=lambda name: (name.framework, name.label))
