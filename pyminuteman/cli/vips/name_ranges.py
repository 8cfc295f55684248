"""Which addresses ``vips apply`` gives to names, and which ones it gave them in 0.10.0. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

from pyminuteman.ipvs import Scope, ServiceKey
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.naming.allocation import IPV6_RANGE, MESOS_RANGE, default_ipv4_range
from pyminuteman.vips.table.desired import DesiredState, NameRecord


def book_for(scope_words: Sequence[str]) -> AddressBook:
    """The address book for a valid ``--scope``, which counts as ``ipvs.managed`` does in a daemon."""
    networks = ["0.0.0.0/0" if word == "everything" else word for word in scope_words if not word.startswith("fwmark:")]
    return AddressBook((default_ipv4_range(networks), IPV6_RANGE))


def former_services(state: DesiredState, scope: Scope | None) -> frozenset[ServiceKey]:
    """The services that 0.10.0 made for these names, and that are no longer wanted. The command kept no record of them."""
    former = frozenset(key for key in _services_of(former_names(state)) if scope is None or key in scope)
    return former.difference(service.key for service in state.services) if former else former


def former_names(state: DesiredState) -> dict[str, NameRecord]:
    """The names with the IPv4 addresses that 0.10.0 gave them, unless two of them collided."""
    return {name: NameRecord((MESOS_RANGE.address(MESOS_RANGE.home(name)),), now.ports) for name, now in state.names.items()}


def _services_of(names: Mapping[str, NameRecord]) -> Iterator[ServiceKey]:
    for record in names.values():
        yield from (ServiceKey(protocol, record.addresses[0], port) for protocol, port in record.ports)
