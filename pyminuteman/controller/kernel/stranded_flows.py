"""Finds the flows that began while their service, its address or our rules were missing. Pure.

Conntrack fixes a flow's translation with its first packet (ip_vs_update_conntrack and nf_nat_setup_info both skip a confirmed
entry), and every later packet renews the entry. So such a flow stays unanswered until its entry is deleted.

1. A start or a repair calls for a search, because flows may have begun during the fault.
2. So does a service of UDP or SCTP that is new, has lost the flag ``ops``, or has other ports. No other edit does.
3. A flow that IPVS has balanced stays if it is masqueraded or has had a reply.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from pyminuteman.controller.kernel.sync_steps import SyncResult
from pyminuteman.host.kernel_calls.nfnetlink import Flow, RawEndpoint
from pyminuteman.ipvs import AddService, EditService, ForwardingMethod, Plan, Protocol, ServiceFlags, ServiceKey, Snapshot
from pyminuteman.ipvs.port_groups import PortGroup, group_at
from pyminuteman.ipvs.records import Command


class Search(NamedTuple):
    """One search of conntrack. ``backends`` has those with NAT, by the address and port of their service.

    ``groups`` are those of the services that have further ports.
    """

    family: int
    protocol: Protocol
    backends: dict[RawEndpoint, frozenset[RawEndpoint]]
    groups: list[PortGroup]

    def targets(self) -> list[RawEndpoint]:
        return [*self.backends, *((group.key.address, 0) for group in self.groups)]

    def _backends_of(self, flow: Flow) -> frozenset[RawEndpoint] | None:
        if group := group_at(self.groups, ServiceKey(self.protocol, *flow.target)) if self.groups else None:
            first = self.backends[group.key.address, group.key.port]
            return frozenset((address, flow.target[1] if port == group.key.port else port) for address, port in first)
        return self.backends.get(flow.target)

    def has_missed_service(self, flow: Flow) -> bool:
        return flow.server not in (self._backends_of(flow) or ())

    def may_be_stranded(self, flow: Flow) -> bool:
        if self._backends_of(flow) is None:  # it is for another port of a group's address
            return False
        if self.has_missed_service(flow):
            return True
        if flow.has_reply:
            return False
        return not flow.is_masqueraded  # one-way UDP never has a reply


def searches(table: Snapshot, services: Iterable[ServiceKey], groups: Iterable[PortGroup] = ()) -> list[Search]:
    """The searches that cover these services of the kernel's table."""
    found: dict[tuple[int, Protocol], Search] = {}
    by_key = {group.key: group for group in groups}
    for key in services:
        if key.protocol is None:  # an adopted firewall mark
            continue
        rows = table.destinations(key)
        with_nat = frozenset((row.address, row.port) for row in rows if row.forward is ForwardingMethod.MASQUERADE)
        # IPVS leaves the entries of routed and tunnelled flows unchanged, so the working ones would look stranded.
        if len(with_nat) < len(rows):
            continue
        search = found.setdefault((key.family, key.protocol), Search(key.family, key.protocol, {}, []))
        search.backends[key.address, key.port] = with_nat
        if key in by_key:
            search.groups.append(by_key[key])
    return list(found.values())


def services_to_search(before: SyncResult | None, after: SyncResult) -> frozenset[ServiceKey]:
    """The services at which flows may be stranded after a sync. ``before`` is the last one, if its result is known."""
    if before is None:
        return after.served
    if after.report.attempts > 1:  # another program has changed the table, and the plan is only that of the last attempt
        return after.served
    services = set(_restored(before, after.report.plan))
    services.update(group.key for group in after.groups - before.groups if group.key.protocol is not Protocol.TCP)
    if after.served is not before.served:
        services.update(key for key in after.served - before.served if key.protocol is not Protocol.TCP)
    return frozenset(services)


def _restored(before: SyncResult, plan: Plan) -> Iterator[ServiceKey]:
    """The services that another program had removed, and those that lose the flag ``ops``."""
    if plan.tally().keys().isdisjoint((Command.ADD_SERVICE, Command.EDIT_SERVICE)):  # unpacking a large plan takes long
        return
    for operation in plan:
        match operation:
            case AddService(service) if service.key in before.served:
                yield service.key
            case EditService(service) if not service.flags & ServiceFlags.ONE_PACKET:
                old = before.table.service(service)
                if old is not None and old.flags & ServiceFlags.ONE_PACKET:
                    yield service.key
