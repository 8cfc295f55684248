"""Follows the named VIPs of the desired table, and keeps their DNS records. Pure."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from pyminuteman.addresses import IPV4, address_family
from pyminuteman.ipvs.service import Protocol
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.model import VIP, VIPKey, VIPName
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.sorted_map import SortedMap


@dataclass(frozen=True, slots=True)
class NameRecord:
    """The DNS data of a named VIP.

    Attributes:
        addresses: One per family in which it has a service, IPv4 first.
        ports: Its protocols and ports, sorted.
    """

    addresses: tuple[str, ...] = ()
    ports: tuple[tuple[Protocol, int], ...] = ()


class NamedVIPs:
    """The VIPs of each name.

    Attributes:
        records: By DNS name.
        unaddressed: The names that lack an address in at least one family, with the reason.
    """

    def __init__(self, book: AddressBook) -> None:
        self._book = book
        self._by_name: dict[VIPName, set[VIPKey]] = {}
        self._dns_names: dict[VIPName, str] = {}
        # Replaced, never mutated: states share them, and compare them by identity.
        self.records = SortedMap[str, NameRecord](str)
        self.unaddressed = SortedMap[VIPName, str](lambda name: (name.label, name.framework))

    def add(self, name: VIPName, key: VIPKey) -> None:
        self._book.add(name)
        self._by_name.setdefault(name, set()).add(key)

    def remove(self, name: VIPName, key: VIPKey) -> None:
        self._book.remove(name)
        self._by_name[name].remove(key)
        if not self._by_name[name]:
            del self._by_name[name]

    def vips_of(self, name: VIPName) -> Collection[VIPKey]:
        return self._by_name.get(name, ())

    def empty_families(self, name: VIPName, vips: Mapping[VIPKey, VIP], own_addresses: Iterable[str]) -> set[int]:
        """The families in which those of a name's VIPs that have no backends refuse their clients.

        These are the families of the name's other backends, so that no address is added at which its other ports do not
        answer. Without any, the name keeps the addresses that it has, or else gets one in this node's own family.
        """
        if families := {backend.family for key in self.vips_of(name) for backend in vips[key].backends}:
            return families
        record = self.records.get(self._dns_names.get(name, ""), NameRecord())
        return set(map(address_family, record.addresses)) or {min(map(address_family, own_addresses), default=IPV4)}

    def update(self, names: Collection[VIPName], resolutions: Mapping[VIPKey, Resolution]) -> None:
        """Update the records of these names, removals first, since a DNS name may pass from one VIP name to another."""
        records: dict[str, NameRecord | None] = {}
        for name in names:
            before = self._dns_names.get(name)
            if before is not None and before != self._book.dns_name(name):
                del self._dns_names[name]
                records[before] = None
        reasons: dict[VIPName, str | None] = {}
        for name in names:
            dns = self._book.dns_name(name)
            if dns is not None:
                self._dns_names[name], records[dns] = dns, _record(self._by_name[name], resolutions)
            families = self._book.families if name in self._by_name else ()
            reasons[name] = next((reason for family in families if (reason := self._book.reason(name, family))), None)
        self.records = self.records.with_news(records)
        self.unaddressed = self.unaddressed.with_news(reasons)


def _record(keys: Collection[VIPKey], resolutions: Mapping[VIPKey, Resolution]) -> NameRecord:
    services = {service for key in keys for service in resolutions[key].own_keys}
    places = sorted({(service.family, service.address) for service in services})
    ports = sorted({(key.protocol, key.port) for key in keys})
    return NameRecord(tuple(address for _, address in places), tuple(ports))
