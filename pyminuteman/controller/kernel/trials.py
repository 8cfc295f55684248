"""Lets a destination that is on trial have exactly one more connection. Calls block on the table.

A desired row says so with an upper threshold of 1. The kernel compares a threshold with all connections of the destination,
closed ones included, and its schedulers skip one that has reached it (``IP_VS_DEST_F_OVERLOAD`` in ip_vs_conn.c). So each table
adds the connections that the destination has there when the trial begins.
"""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from pyminuteman.ipvs import Destination, IPVSError, IPVSTable, Service, ServiceKey
from pyminuteman.vips.resolution import Resolution

_Services = Mapping[Service, tuple[Any, ...]]


class Trials:
    """The trials in one table."""

    def __init__(self) -> None:
        self._connections: dict[ServiceKey, dict[bytes, int]] = {}
        """By service that has a trial, and by destination once they have been counted."""

    def follow(self, before: Iterable[Resolution], after: Iterable[Resolution]) -> None:
        """Take the resolutions that have changed."""
        known = {
            service.key: self._connections.pop(service.key, {}) for resolution in before for service, _ in resolution.services
        }
        for service, rows in (pair for resolution in after if resolution.exclusions for pair in resolution.services):
            if keys := {row.key for row in rows if row.upper_threshold}:
                counted = known.get(service.key, {})
                self._connections[service.key] = {key: counted[key] for key in keys & counted.keys()}

    def apply(self, table: IPVSTable, services: _Services) -> _Services:
        """The services, with the thresholds that this table needs."""
        if not self._connections:
            return services
        return {
            service: tuple(self._row(table, service.key, row) for row in rows) if service.key in self._connections else rows
            for service, rows in services.items()
        }

    def _row(self, table: IPVSTable, service: ServiceKey, row: Destination) -> Destination:
        if not row.upper_threshold:
            return row
        counted = self._connections[service]
        if row.key not in counted:
            counted[row.key] = _connections(table, service, row)
        return replace(row, upper_threshold=counted[row.key] + row.upper_threshold)


def _connections(table: IPVSTable, service: ServiceKey, row: Destination) -> int:
    with suppress(IPVSError):  # at worst the trial gets no connection, and then it soon ends
        for there, statistics in table.statistics(service)[service].destinations.items():
            if there.key == row.key:
                return statistics.connections.active + statistics.connections.inactive
    return 0
