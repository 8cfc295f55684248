"""Health and addresses in the status updates of a task. Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

from pyminuteman.ipvs.service import Protocol
from pyminuteman.sources.lenient_json import address, number, port, rows, table, text
from pyminuteman.vips.labels import InvalidLabelError, parse_protocol


class PortMapping(NamedTuple):
    """A mapping from a host port to a container port."""

    protocol: Protocol
    container_port: int
    host_port: int


@dataclass(frozen=True, slots=True)
class TaskStatus:
    """A task's merged status updates.

    Attributes:
        timestamp: Unix time on the sender's clock.
        healthy: The health check's result; None without one.
        addresses: The container's IP addresses; empty if unknown.
        running_since: Time of the first TASK_RUNNING; infinity if there was none.
        addresses_before: The previous addresses, if they differed.
    """

    timestamp: float = 0.0
    healthy: bool | None = None
    addresses: tuple[str, ...] = ()
    mappings: tuple[PortMapping, ...] = ()
    running_since: float = inf
    addresses_before: tuple[str, ...] = field(default=(), compare=False)

    def followed_by(self, other: TaskStatus) -> TaskStatus:
        """Merge two statuses: the newer timestamp wins, and the older status fills in missing fields."""
        older, newer = (self, other) if other.timestamp >= self.timestamp else (other, self)
        has_moved = newer.addresses and older.addresses and newer.addresses != older.addresses
        return TaskStatus(
            newer.timestamp,
            older.healthy if newer.healthy is None else newer.healthy,
            newer.addresses or older.addresses,
            newer.mappings or older.mappings,
            newer.running_since if older.running_since == inf else older.running_since,
            older.addresses if has_moved else newer.addresses_before or older.addresses_before,
        )


def newest_status(statuses: Sequence[Mapping[str, Any]]) -> TaskStatus:
    """Parse and merge status updates, given in any order."""
    merged = TaskStatus()
    for status in sorted(map(_status, statuses), key=lambda status: status.timestamp):
        merged = merged.followed_by(status)
    return merged


def port_mappings(value: object) -> list[PortMapping]:
    """Parse the ``port_mappings`` of a container or of its network."""
    mappings = []
    for row in rows(value):
        container, host = port(row.get("container_port")), port(row.get("host_port"))
        try:
            protocol = parse_protocol(text(row.get("protocol")))
        except InvalidLabelError:
            continue  # unsupported protocol, such as SCTP
        if container is not None and host is not None:
            mappings.append(PortMapping(protocol, container, host))
    return mappings


def _status(status: Mapping[str, Any]) -> TaskStatus:
    infos = rows(table(status.get("container_status")).get("network_infos"))
    healthy = status.get("healthy")
    timestamp = number(status.get("timestamp"))
    return TaskStatus(
        timestamp or 0.0,
        healthy if isinstance(healthy, bool) else None,
        tuple(dict.fromkeys(entry for info in infos for entry in _addresses(info))),
        tuple(mapping for info in infos for mapping in port_mappings(info.get("port_mappings"))),
        timestamp if timestamp is not None and status.get("state") == "TASK_RUNNING" else inf,
    )


def _addresses(info: Mapping[str, Any]) -> list[str]:
    reported = [address(row.get("ip_address")) for row in rows(info.get("ip_addresses"))]
    known = [entry for entry in reported if entry is not None]
    single = address(info.get("ip_address"))  # before Mesos 0.26 there was one
    return known or ([single] if single is not None else [])
