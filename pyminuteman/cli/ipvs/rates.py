"""Rates for ``minuteman ipvs watch``, computed from counter differences. Pure.

The kernel's estimates are integers smoothed over about eight seconds; these cover exactly the time between two readings.
"""

import dataclasses
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from pyminuteman.cli.ipvs.tables import service_name
from pyminuteman.cli.kernel_table.desired import to_plain
from pyminuteman.ipvs import Counters, ServiceKey, ServiceStatistics

Table = Mapping[ServiceKey, ServiceStatistics]
_FIELDS = [field.name for field in dataclasses.fields(Counters)]

_NAME_WIDTH: Final = 26
"""The other columns take 52 of 80. IPv6 addresses widen this one."""
_COLUMNS: Final = {"Weight": 7, "Active": 7, "InAct": 6, "CPS": 6, "InPPS": 6, "OutPPS": 7, "InBPS": 6, "OutBPS": 7}
"""Most important first, because a narrow terminal cuts off the rest."""


def rates(before: Counters | None, after: Counters, seconds: float) -> dict[str, float] | None:
    """Per-second rates by :class:`Counters` field; None without an earlier reading.

    A counter that decreased was zeroed or its row recreated, so it counts from zero.
    """
    if before is None or seconds <= 0:
        return None
    pairs = ((name, getattr(before, name), getattr(after, name)) for name in _FIELDS)
    return {name: (new - old if new >= old else new) / seconds for name, old, new in pairs}


def _counters(table: Table, key: ServiceKey) -> Counters | None:
    service = table.get(key)
    return service.counters if service else None


def _destination_counters(table: Table, key: ServiceKey) -> dict[bytes, Counters]:
    service = table.get(key)
    return {row.key: stats.counters for row, stats in service.destinations.items()} if service else {}


def busiest(before: Table, after: Table, seconds: float) -> list[ServiceStatistics]:
    """Services, those with the most new connections (then bytes) first."""

    def order(service: ServiceStatistics) -> tuple[float, float]:
        per_second = rates(_counters(before, service.service.key), service.counters, seconds)
        return (-per_second["connections"], -per_second["in_bytes"] - per_second["out_bytes"]) if per_second else (0.0, 0.0)

    return sorted(after.values(), key=order)


def short(number: float) -> str:
    """Five characters at most: ``99999``, ``100K``, ``12.3M``."""
    if round(number) < 10**5:
        return f"{number:.0f}"
    units = iter("KMGTPEZ")
    while number >= 1000:  # noqa: PLR2004 - the units are of thousands
        number, unit = number / 1000, next(units)
    return f"{number:.0f}{unit}" if round(number, 1) >= 100 else f"{number:.1f}{unit}"  # noqa: PLR2004 - see above


def format_sample(before: Table, after: Table, seconds: float, *, busiest_first: bool = False) -> Iterator[str]:
    """Yield the header lines, then each service with its destinations."""
    services = busiest(before, after, seconds) if busiest_first else list(after.values())
    rows: list[tuple[str, Sequence[object]]] = [("Prot LocalAddress:Port", list(_COLUMNS)), ("  -> RemoteAddress:Port", ())]
    for service in services:
        key = service.service.key
        old = _destination_counters(before, key)
        connections = [stats.connections for stats in service.destinations.values()]
        active, inactive = sum(stats.active for stats in connections), sum(stats.inactive for stats in connections)
        own = rates(_counters(before, key), service.counters, seconds)
        rows.append((service_name(key), ("", short(active), short(inactive), *_rates(own))))
        for row, stats in service.destinations.items():
            now, per_second = stats.connections, rates(old.get(row.key), stats.counters, seconds)
            rows.append((f"  -> {row}", (short(row.weight), short(now.active), short(now.inactive), *_rates(per_second))))
    width = max(_NAME_WIDTH, *(len(name) for name, _ in rows))
    for name, cells in rows:
        columns = "".join(f"{cell:>{size}}" for cell, size in zip(cells, _COLUMNS.values(), strict=False))
        yield f"{name:{width}}{columns}".rstrip()


def _rates(per_second: dict[str, float] | None) -> list[str]:
    return ["-" if per_second is None else short(per_second[name]) for name in _FIELDS]


def plain_sample(before: Table, after: Table, seconds: float, time: str) -> dict[str, Any]:
    """One sample for JSON output."""
    services = []
    for key, service in after.items():
        (plain,) = to_plain([(service.service, tuple(service.destinations))])
        plain["rates"] = _rounded(rates(_counters(before, key), service.counters, seconds))
        plain["statistics"] = dataclasses.asdict(service.counters)
        old = _destination_counters(before, key)
        for row, (destination, stats) in zip(plain["destination"], service.destinations.items(), strict=True):
            row["rates"] = _rounded(rates(old.get(destination.key), stats.counters, seconds))
            row["statistics"] = dataclasses.asdict(stats.counters)
            row["active_connections"] = stats.connections.active
            row["inactive_connections"] = stats.connections.inactive
        services.append(plain)
    return {"version": 1, "time": time, "interval_seconds": round(seconds, 3), "service": services}


def _rounded(per_second: dict[str, float] | None) -> dict[str, float] | None:
    return {name: round(value, 3) for name, value in per_second.items()} if per_second else None
