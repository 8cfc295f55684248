"""Timeouts, synchronisation daemons and the version of the kernel's IPVS. Pure."""

from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from pyminuteman.addresses import PORT_MAX, canonical_address
from pyminuteman.ipvs.validation import check_number

TIMEOUT_MAX_SECONDS: Final = 2147483
"""Beyond it the kernel's clock ticks overflow (``ip_vs_set_timeout``: ``INT_MAX / HZ``, with 1,000 ticks a second)."""


class SyncRole(IntEnum):
    """The role of a synchronisation daemon (``IP_VS_STATE_*`` in linux/ip_vs.h)."""

    MASTER = 1
    """Multicasts this host's connections."""
    BACKUP = 2
    """Receives a master's connections."""


@dataclass(frozen=True, slots=True)
class Timeouts:
    """Seconds without a packet after which the kernel forgets a connection. 0 in a request leaves that one as it is.

    Raises:
        ValueError: Not whole numbers from 0 to :data:`TIMEOUT_MAX_SECONDS`.
    """

    tcp: int = 0
    """Established TCP connections; 900 by default."""
    tcp_fin: int = 0
    """TCP connections after a FIN; 120 by default."""
    udp: int = 0
    """UDP flows; 300 by default. For short exchanges, 5 to 30 is enough."""

    def __post_init__(self) -> None:
        for name in ("tcp", "tcp_fin", "udp"):
            check_number(f"{name} timeout", getattr(self, name), 0, TIMEOUT_MAX_SECONDS)


@dataclass(frozen=True, slots=True)
class KernelInformation:
    """The IPVS version and connection table size."""

    version: tuple[int, int, int]
    """The version of IPVS, not of Linux: (1, 2, 1) for many years."""
    connection_table_size: int
    """Buckets of the connection hash table (module parameter ``conn_tab_bits``)."""


@dataclass(frozen=True, slots=True)
class SyncDaemon:
    """A connection synchronisation daemon of the kernel. One master and one backup may run, each on one interface.

    Raises:
        ValueError: A number or the multicast group is out of its range.
    """

    role: SyncRole
    interface: str
    """It must be up and have multicast (a dummy device has none)."""
    sync_id: int = 0
    """0 to 255. A backup accepts messages with its own id, or with any id if its own is 0."""
    payload_bytes: int = 0
    """Longest UDP payload of a message; 0 for what the interface's MTU allows."""
    group: str = ""
    """Multicast group, IPv4 or IPv6; empty for 224.0.0.81."""
    port: int = 0
    """First UDP port; 0 for 8848."""
    ttl: int = 0
    """Multicast TTL; 0 for the default of 1, the local link."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "role", SyncRole(self.role))
        if not 0 < len(self.interface.encode("utf-8", "surrogateescape")) <= 15:  # noqa: PLR2004 - IFNAMSIZ, with the terminating zero, is 16
            raise ValueError(f"interface {self.interface!r} is not a name of 1 to 15 bytes")
        check_number("sync id", self.sync_id, 0, 255)
        check_number("payload", self.payload_bytes, 0, PORT_MAX)
        check_number("port", self.port, 0, PORT_MAX)
        check_number("ttl", self.ttl, 0, 255)
        if self.group:
            object.__setattr__(self, "group", canonical_address(self.group))  # as the kernel reports it
