"""Decides which services of one table may shrink without being held back, because somebody has ordered or confirmed it.

The ledger remembers who defined each service, and which confirmations this table has seen. A host that was away therefore
knows what a missing VIP means, and no confirmation counts twice. It also has the addresses of names, so a name
that has moved, even across a restart, is not taken for a loss.
"""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from pyminuteman.addresses import address_family
from pyminuteman.controller.kernel.held_back import QUIET_SECONDS, Unsettled
from pyminuteman.controller.kernel.intentions import Author, Intentions, listed_backends, read_sizes
from pyminuteman.controller.kernel.ledger import Ledger
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.desired import DesiredState, NameRecord
from pyminuteman.vips.table.sorted_map import differing


class _Permit(NamedTuple):
    """Lets a service shrink to a size. It lasts for a while, because a confirmation may overtake the removal itself."""

    size: int
    until: float


class Consent:
    """The orders and confirmations for the services in one ledger. Use it in the thread that programs the table."""

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._intentions = Intentions()
        self._resolutions: Mapping[VIPKey, Resolution] = {}
        self._giving_orders: set[Author] = set()
        self._permits: dict[ServiceKey, _Permit] = {}
        self._listed: dict[ServiceKey, int] = {}
        self._behind_ports: dict[ServiceKey, list[ServiceKey]] = {}
        """For each host port, the last services of its VIP. A confirmation from another host names only those."""
        self._moved: set[ServiceKey] = set()

    def follow(self, state: DesiredState, intentions: Intentions, unsettled: Unsettled, now: float) -> None:
        """Prepare a sync. ``unsettled`` has the services that it leaves alone, because a source cannot be read."""
        self._note_moves(state.names)
        self._note_authors(state, intentions)
        self._note_ports(state)
        if intentions.written != self._intentions.written:
            self._giving_orders = intentions.giving_orders()
        self._intentions, self._resolutions = intentions, state.resolutions
        for key, permit in tuple(self._permits.items()):
            if key in unsettled:
                self._permits[key] = _Permit(permit.size, now + QUIET_SECONDS)
            elif now >= permit.until:
                del self._permits[key]
        if intentions.confirmations is not None:
            self._open_permits(intentions.confirmations, now)
        self._listed = listed_backends(state) if self._permits else {}

    def is_ordered(self, key: ServiceKey) -> bool:
        author = self._ledger.author_of(key)
        if self._intentions.refused & {(author, key), (author, None)}:
            return False  # its author still wants it, and the policy may be the mistake
        return author in self._giving_orders

    def has_moved(self, key: ServiceKey) -> bool:
        """Whether it is the service of a name that is now served at another address."""
        return key in self._moved

    def is_confirmed(self, key: ServiceKey) -> bool:
        return any(map(self._is_permitted, (key, *self._behind_ports.get(key, ()))))

    def _is_permitted(self, key: ServiceKey) -> bool:
        permit = self._permits.get(key)
        return permit is not None and self._listed.get(key, 0) >= permit.size

    def carried_out(self, unsettled: Unsettled) -> None:
        """End the permits that a sync has used up, so that they do not cover a registry's next fault."""
        for key, permit in tuple(self._permits.items()):
            if key not in unsettled and self._listed.get(key, 0) <= permit.size:
                del self._permits[key]

    def _note_moves(self, names: Mapping[str, NameRecord]) -> None:
        self._moved = {key for key in self._moved if key in self._ledger}
        before, after = differing(self._ledger.names, names)
        for name in before.keys() & after.keys():
            self._moved.update(_left_behind(before[name], after[name]))

    def _note_ports(self, state: DesiredState) -> None:
        before, self._behind_ports = self._behind_ports, {}
        for port, vip in state.host_ports.items():
            present = state.resolutions[vip].own_keys if vip in state.resolutions else []
            self._behind_ports[port] = present or before.get(port, [])

    def _note_authors(self, state: DesiredState, intentions: Intentions) -> None:
        before, changed = differing(self._resolutions, state.resolutions)
        for resolution in before.values():
            for service, _ in resolution.services:
                if service.key not in self._ledger:  # it never became ours, so nothing else would forget it
                    self._ledger.note_author(service.key, None)
        _, moved = differing(self._intentions.authors, intentions.authors)
        for vip in changed.keys() | moved.keys():
            for service, _ in state.resolutions[vip].services:
                self._ledger.note_author(service.key, intentions.authors.get(vip))
                self._moved.discard(service.key)  # another VIP has the address now

    def _open_permits(self, confirmations: Mapping[str, bytes], now: float) -> None:
        for name in confirmations.keys() - self._ledger.confirmations:
            for key, size in read_sizes(confirmations[name]).items():
                if key not in self._ledger:
                    continue
                earlier = self._permits.get(key)
                smallest = size if earlier is None else min(size, earlier.size)
                self._permits[key] = _Permit(smallest, now + QUIET_SECONDS)
        self._ledger.note_confirmations(frozenset(confirmations))


def _left_behind(before: NameRecord, after: NameRecord) -> Iterator[ServiceKey]:
    """The services of a name that have a successor at another address."""
    families = set(map(address_family, after.addresses))
    for address in set(before.addresses).difference(after.addresses):
        if address_family(address) in families:
            yield from (
                ServiceKey(protocol, address, port) for protocol, port in before.ports if (protocol, port) in after.ports
            )
