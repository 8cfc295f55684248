"""The address book: named VIPs and their IPv4 and IPv6 addresses. Pure.

1. Addresses depend only on the current names and reservations, not on their history.
2. If VIP names share a DNS name, the lowest (framework, label) gets it. The others get no address.
3. A name has an address in both families even without backends there, so backend changes move nothing.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping

from pyminuteman.vips.allocation import IPV4_RANGE, IPV6_RANGE, AddressRange, Allocation
from pyminuteman.vips.model import InvalidVIPError, VIPName
from pyminuteman.vips.names import dns_name


class AddressBook:
    """Names with their addresses, taken from one range per family. A family without a range has no named VIPs.

    Raises:
        InvalidVIPError: Two ranges have the same family.
    """

    def __init__(self, ranges: Iterable[AddressRange] = (IPV4_RANGE, IPV6_RANGE)) -> None:
        self._allocations: dict[int, Allocation] = {}
        for addresses in ranges:
            if addresses.family in self._allocations:
                raise InvalidVIPError(
                    "two ranges of one family were given; names can use only one range for each address family"
                )
            self._allocations[addresses.family] = Allocation(addresses)
        self._dns_names: dict[VIPName, str] = {}
        self._nameless: dict[VIPName, str] = {}
        self._claimants: dict[str, set[VIPName]] = {}
        self._uses: Counter[VIPName] = Counter()
        self._reserved: Counter[str] = Counter()
        self._changed: set[VIPName] = set()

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
            for allocation in self._allocations.values():
                allocation.remove(dns)

    def reserve(self, address: str) -> None:
        """Reserve the address of a VIP, so that no name gets it. Reservations are counted."""
        self._reserved[address] += 1
        if self._reserved[address] == 1:
            for allocation in self._allocations.values():
                allocation.reserve(address)

    def release(self, address: str) -> None:
        """Drop one reservation. Unreserved addresses are ignored."""
        if address not in self._reserved:
            return
        self._reserved[address] -= 1
        if not self._reserved[address]:
            del self._reserved[address]
            for allocation in self._allocations.values():
                allocation.release(address)

    # Queries

    @property
    def families(self) -> tuple[int, ...]:
        return tuple(sorted(self._allocations))

    def take_changed(self) -> set[VIPName]:
        """The names that may have changed since the last call."""
        changed, self._changed = self._changed, set()
        for allocation in self._allocations.values():
            for dns in allocation.take_moved():
                changed |= self._claimants.get(dns, set())
        return changed

    def dns_name(self, name: VIPName) -> str | None:
        """The DNS name without its zone; None if the name is unknown or does not own one."""
        dns = self._dns_names.get(name)
        return dns if dns is not None and self._owner(dns) == name else None

    def address(self, name: VIPName, family: int) -> str | None:
        """The address of the name in that family; None if it has none (:meth:`reason` says why)."""
        dns = self.dns_name(name)
        allocation = self._allocations.get(family)
        return None if dns is None or allocation is None else allocation.address(dns)

    def reason(self, name: VIPName, family: int) -> str:
        """Why the name has no address in that family; empty when it has one."""
        dns = self._dns_names.get(name)
        if dns is None:
            return self._nameless.get(name, f"{name} is not in the address book")
        if (owner := self._owner(dns)) != name:
            return f"{owner} also has the DNS name {dns}, and takes precedence"
        if family not in self._allocations:
            return "no range of addresses of this family was given"
        return "" if self._allocations[family].address(dns) else f"the range of addresses is too full for {dns}"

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
