"""Finds out from this host's probes what has become of the hosts whose daemons are not heard.

1. A kernel goes on balancing without its daemon. So a drain waits for such a node until its host is believed to be dead.
2. A listed address that answers while its host is off has moved to another machine.
3. A host may have lost only the cluster's network. So it counts as off only if it has said so, or the address fell silent too.
4. A host whose cluster network starts late looks the same. So a drained one loses only an address that a VIP depends on.
"""

from collections.abc import Collection, Container, Iterator
from typing import Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId, address_family
from pyminuteman.controller.backends.evidence.probe_records import DEAD_SECONDS
from pyminuteman.controller.backends.owners import Owners
from pyminuteman.controller.backends.reachability import addresses_of
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.membership import Member, MemberStatus, Record
from pyminuteman.vips.model import VIP

_PROBED_AHEAD_MAX: Final = 16
"""So many hosts are probed before there is a drain, so that a deploy need not wait for the proof of an old death."""
_MOVED_SECONDS: Final = 3.0
"""The networks of a host do not stop or start at the same moment."""


class AbsentHosts:
    """One node's view of these hosts. ``watched`` has the addresses to probe, each with a port."""

    def __init__(self, states: BackendStates, owners: Owners) -> None:
        self.watched: dict[str, int] = {}
        self._states = states
        self._owners = owners
        self._interrupted: set[str] = set()

    def watch(self, absent: Collection[Member], *, has_drains: bool) -> bool:
        """Have the hosts of these members probed. Return whether that needs a new decision."""
        lost = [member.record.id for member in absent if member.status is not MemberStatus.LEFT]
        awaited = set(lost if has_drains else lost[:_PROBED_AHEAD_MAX])
        watched: dict[str, int] = {}
        for record in (member.record for member in absent):
            listed = self._owners.in_use(record.id)
            if listed or record.id in awaited:
                watched |= dict.fromkeys((*addresses_of(record), *listed), record.endpoint.port)
        hosts = self._states.decision.hosts
        self._interrupted.update(address for address, probes in hosts.probed.items() if probes.verdict is Verdict.BAD)
        self._interrupted.intersection_update(watched)
        before, self.watched = self.watched, watched
        return watched != before

    def is_dead(self, record: Record) -> bool:
        """Whether a host's silence has lasted or was announced, and this host's own link is not the cause."""
        return self._states.decision.cuts.believed.issuperset(addresses_of(record))

    def is_running(self, record: Record) -> bool:
        """Whether a host has answered for ten seconds without its daemon."""
        probes = self._states.decision.hosts.probed.get(record.endpoint.address)
        if probes is None or probes.verdict is not Verdict.GOOD:
            return False
        return probes.checked_at - probes.since >= DEAD_SECONDS

    def moved(self, member: Member, drained: Container[NodeId]) -> Iterator[str]:
        """The listed addresses that a member's host has lost."""
        record, probed = member.record, self._states.decision.hosts.probed
        own = probed.get(record.endpoint.address)
        if own is None or own.verdict is not Verdict.BAD or not self.is_dead(record):
            return
        has_said_so = member.status is MemberStatus.LEFT or record.id in self._owners.switched_off
        needed_seconds = DEAD_SECONDS if record.id in drained else _MOVED_SECONDS  # a mistake would undo an operator's order
        for address in self._owners.in_use(record.id):
            other = probed.get(address)
            if other is None or other.verdict is not Verdict.GOOD:
                continue
            if not has_said_so and address not in self._interrupted:
                continue
            if record.id in drained and not self._is_only_address_of_a_vip(address):
                continue
            if min(own.checked_at, other.checked_at) - max(own.since, other.since) >= needed_seconds:
                yield address

    def _is_only_address_of_a_vip(self, address: str) -> bool:
        vips = (vip for vip, _ in self._states.table.backends_on(address))
        return any(_main_addresses(vip, family=address_family(address)) == {address} for vip in vips)


def _main_addresses(vip: VIP, *, family: int) -> set[str]:
    of_family = (backend for backend in vip.backends if address_family(backend.agent) == family)
    return {backend.agent for backend in of_family if not backend.backup}
