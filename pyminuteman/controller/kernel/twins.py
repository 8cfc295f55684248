"""Keeps the twins of a table's services (:mod:`pyminuteman.ipvs.port_groups`) equal to those services. Calls block.

1. A twin belongs to whoever owns its service, and follows what the kernel has there. So it drains, and is held back, with it.
2. It gains no port that another service or twin has. So of two VIPs whose ports overlap, the one that works stays.
3. If its VIP is not known, it keeps its ports. If the VIP no longer has several, it stays until its connections have ended.
4. A TCP server that loses its weight without failing keeps its sessions for as long as it has a connection.
"""

from collections.abc import Callable, Container, Iterable
from contextlib import suppress

from pyminuteman._util.port_ranges import Ranges, common, joined, texts, without
from pyminuteman.ipvs import ApplyError, ApplyReport, NoSuchService, Protocol, ServiceKey, Snapshot, TableBackend
from pyminuteman.ipvs.planning.twin_rows import twin_of
from pyminuteman.ipvs.port_groups import GROUPS_MAX, Groups, PortGroup, free_mark, groups_in, marked_services
from pyminuteman.ipvs.records import Entry
from pyminuteman.ipvs.snapshot import pack_service
from pyminuteman.ipvs.statistics import Connections
from pyminuteman.vips.ports import Together
from pyminuteman.vips.resolution import Resolution


class Twins:
    """Those of one table. ``backend`` must be set before the first :meth:`write`; a table without one gets no twins.

    Attributes:
        groups: The twins that the kernel has. It is replaced and never changed, so any thread may read it.
        keeps_sessions: Whether rule 4 needs another :meth:`write` soon.
        problems: The ports that services lack, in sentences.
    """

    def __init__(self) -> None:
        self.backend: TableBackend | None = None
        self.groups: Groups = {}
        self.keeps_sessions = False
        self.problems: tuple[str, ...] = ()
        self._wanted: dict[ServiceKey, Together] = {}
        self._there: dict[bytes, Entry] = {}
        self._taken: set[ServiceKey] = set()
        self._inputs: dict[ServiceKey, tuple[Entry, Together | None]] = {}
        """What each twin was last made from, unless time alone can change it."""

    def follow(self, before: Iterable[Resolution], after: Iterable[Resolution]) -> None:
        """Take the resolutions that have changed."""
        for twin in (twin for resolution in before for twin in resolution.twins):
            self._wanted.pop(twin.key, None)
        self._wanted |= {twin.key: twin for resolution in after for twin in resolution.twins}

    def write(
        self, table: Snapshot, is_ours: Callable[[ServiceKey], bool], desired: Container[ServiceKey], *, is_fresh: bool
    ) -> None:
        """Follow the services of the kernel's table. If that ``is_fresh``, it also says which twins there are.

        Raises:
            IPVSError: The kernel refused. The next table must be fresh.
        """
        if self.backend is None:
            return
        if is_fresh:
            self.groups, self._taken, self._inputs = groups_in(table), set(marked_services(table)), {}
            self._there = {group.twin.packed: table.entries[group.twin.packed] for group in self.groups.values()}
        groups = {key: group for key, group in self.groups.items() if key.packed in table.entries}
        entries = {group.twin.packed: self._there[group.twin.packed] for group in groups.values()}
        self._inputs = {key: inputs for key, inputs in self._inputs.items() if key in groups}
        self.keeps_sessions = False
        for key in sorted(key for key in groups.keys() | self._wanted.keys() if key.packed in table.entries):
            inputs = table.entries[key.packed], self._wanted.get(key)
            if self._inputs.get(key) == inputs or not is_ours(key):
                continue
            self._inputs[key] = inputs
            if group := self._group_for(key, groups, table, is_desired=key in desired):
                groups[key], entries[group.twin.packed] = group, self._entry(group, table)
            elif ended := groups.pop(key, None):
                del entries[ended.twin.packed]
        self._carry_out(self.backend, entries)
        self.problems = tuple(self._lacks(groups, table, is_ours))
        self.groups = groups

    def _group_for(self, key: ServiceKey, groups: Groups, table: Snapshot, *, is_desired: bool) -> PortGroup | None:
        had, wanted = groups.get(key), self._wanted.get(key)
        if wanted is None:  # rule 3
            assert had is not None
            if not is_desired:
                return had
            is_used = any(counted.active or counted.inactive for counted in self._connections(had).values())
            return had._replace(ranges=()) if had.ranges or is_used else None  # the packet filter may still mark for it
        ranges, own = wanted.ranges, () if had is None else had.ranges
        if gained := without(ranges, own):  # rule 2
            ranges = without(ranges, common(gained, _ports_of_others(key, groups, table)))
        if ranges != wanted.ranges:
            del self._inputs[key]  # the other service may go
        group = PortGroup(key, free_mark(key, self._taken) if had is None else had.mark, ranges)
        if not group.mark:
            return None
        self._taken.add(group.twin)
        return group

    def _entry(self, group: PortGroup, table: Snapshot) -> Entry:
        service, rows, wanted = table.service(group.key), table.destinations(group.key), self._wanted.get(group.key)
        assert service is not None
        there = Snapshot(self._there)
        before = there.service(group.twin) or service
        stopped = {row.address for row in rows if not row.weight and row.port == group.key.port}
        stopped -= wanted.failing if wanted else frozenset()
        held = stopped.intersection(row.address for row in there.destinations(group.twin) if row.weight)
        if held and group.key.protocol is Protocol.TCP:  # rule 4
            held.intersection_update(address for address, counted in self._connections(group).items() if counted.active)
        else:
            held.clear()
        if held:
            self.keeps_sessions = True
            self._inputs.pop(group.key, None)
        return pack_service(*twin_of(group, service, rows, wanted.persistence if wanted else before.persistence, held))

    def _connections(self, group: PortGroup) -> dict[str, Connections]:
        assert self.backend is not None
        with suppress(NoSuchService):
            rows = self.backend.statistics(group.twin)[group.twin].destinations
            return {row.address: counted.connections for row, counted in rows.items() if not row.port}
        return {}

    def _carry_out(self, backend: TableBackend, entries: dict[bytes, Entry]) -> None:
        if entries == self._there:
            return
        plan = backend.diff(Snapshot(self._there), Snapshot(entries))
        self._taken -= set(map(ServiceKey.from_packed, self._there.keys() - entries.keys()))
        self._there = entries
        if errors := backend.execute(plan):
            raise ApplyError(ApplyReport(plan, 0.0, errors))

    def _lacks(self, groups: Groups, table: Snapshot, is_ours: Callable[[ServiceKey], bool]) -> Iterable[str]:
        for key, wanted in self._wanted.items():
            if key not in groups:
                if key.packed in table.entries and is_ours(key):
                    yield f"{key} has only its first port, because a host can give {GROUPS_MAX:,} VIPs more_ports"
            elif groups[key].ranges != wanted.ranges:
                ports = ", ".join(texts(without(wanted.ranges, groups[key].ranges)))
                yield f"{key} lacks port {ports}, which another service has. See 'minuteman ipvs list'"


def _ports_of_others(key: ServiceKey, groups: Groups, table: Snapshot) -> Ranges:
    place = key.packed[:-4]  # all but the port: see records.SERVICE_KEY
    others = [ServiceKey.from_packed(packed) for packed in table.entries if packed.startswith(place) and packed != key.packed]
    of_twins = (pair for other in others if other in groups for pair in groups[other].ranges)
    return joined([*((other.port, other.port) for other in others), *of_twins])
