"""Weight 0 under the hashing schedulers. Pure.

Weight 0 should send new connections elsewhere. But ``mh``, ``sh`` and ``dh`` still choose such a destination, and then refuse
the client (``ip_vs_mh_get``, ``ip_vs_sh_get`` and ``ip_vs_dh_schedule`` in net/netfilter/ipvs). So where we take a
backend out, in a drain or behind a VIP, its service is adjusted. A table that the user states is never adjusted.

1. ``mh`` and ``sh`` get the fallback flag while any destination of the service has weight 0. The kernel reads it at each
   choice, and it does not affect clients whose own destination takes connections. ``sh`` then searches all its buckets. ``mh``
   tries 4093 at random, which finds a destination unless only a few thousandths of the weight take connections.
2. ``dh`` has no such flag, so its destinations of weight 0 are removed if any other takes connections. That cuts their
   connections.
"""

from collections.abc import Iterable
from typing import Final

from pyminuteman.ipvs.plan import Plan, select
from pyminuteman.ipvs.records import (
    COUNTED_SERVICE,
    DESTINATION_SIZE,
    OPERATION,
    OPERATION_SIZE,
    SERVICE,
    SERVICE_KEY_SIZE,
    WEIGHT,
    WEIGHT_0,
    Command,
    Entry,
    destination_rows,
)
from pyminuteman.ipvs.service import ServiceFlags
from pyminuteman.ipvs.snapshot import Snapshot

_SCHEDULER: Final = slice(SERVICE_KEY_SIZE, SERVICE_KEY_SIZE + 16)
HASHING: Final = frozenset({"mh", "sh", "dh"})
_HASHING: Final = {name.encode().ljust(16, b"\0") for name in HASHING}
_DH: Final = b"dh".ljust(16, b"\0")


def can_hold_weight_0(entry: Entry) -> bool:
    """Whether destinations of this service can stay at weight 0, keeping their connections."""
    service, destinations = entry
    return service[_SCHEDULER] != _DH or all(row[WEIGHT] == WEIGHT_0 for row in destination_rows(destinations))


def service_to_hold(entry: Entry) -> Entry:
    """Adjust a service so that its destinations of weight 0 refuse no clients."""
    service, destinations = entry
    if service[_SCHEDULER] not in _HASHING or not _has_weight_0(destinations):
        return entry
    if service[_SCHEDULER] == _DH:
        return service, b"".join(row for row in destination_rows(destinations) if row[WEIGHT] != WEIGHT_0) or destinations
    key, scheduler, engine, flags, timeout, netmask = SERVICE.unpack(service)
    return SERVICE.pack(key, scheduler, engine, flags | ServiceFlags.SH_FALLBACK, timeout, netmask), destinations


def with_rows_at_0(entry: Entry, rows: Iterable[bytes]) -> Entry:
    """Add these destinations to a service with weight 0, so that they keep their connections and refuse no clients."""
    service, destinations = entry
    held = (row[: WEIGHT.start] + WEIGHT_0 + row[WEIGHT.stop :] for row in rows)
    return service_to_hold((service, b"".join(sorted([*destination_rows(destinations), *held]))))


def in_safe_order(plan: Plan, current: Snapshot, target: Snapshot) -> Plan:
    """Reorder a plan so that a hashing service is edited before rows of weight 0 appear, or after they are gone."""
    commands = plan.operations[::OPERATION_SIZE]
    if Command.EDIT_SERVICE not in commands:
        return plan
    first, last = [], []
    for at, command in enumerate(commands):
        if command == Command.EDIT_SERVICE:
            start = OPERATION.unpack_from(plan.operations, at * OPERATION_SIZE)[1] * COUNTED_SERVICE.size
            key = plan.services[start : start + SERVICE_KEY_SIZE]
            (before, had), (after, has) = current.entries[key], target.entries[key]
            if _HASHING.isdisjoint((before[_SCHEDULER], after[_SCHEDULER])):
                continue
            if _has_weight_0(has):
                first.append(at)
            elif _has_weight_0(had):
                last.append(at)
    if not first and not last:
        return plan
    moved = {*first, *last}
    return select(plan, [*first, *(at for at in range(len(plan)) if at not in moved), *last])


def _has_weight_0(destinations: bytes) -> bool:
    return 0 in memoryview(destinations).cast("I")[WEIGHT.start // 4 :: DESTINATION_SIZE // 4]
