"""The kernel's connection table, ``/proc/net/ip_vs_conn``. Pure: lines in, objects out.

The file is text, with addresses and ports in hexadecimal, its columns unchanged since Linux 2.6 except for the persistence
engine's two at the end (ip_vs_conn_seq_show in net/netfilter/ipvs/ip_vs_conn.c).
"""

from collections.abc import Container, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from pyminuteman.addresses import canonical_address, format_address, format_endpoint
from pyminuteman.ipvs.destination import Destination, ForwardingMethod
from pyminuteman.ipvs.service import Service, ServiceKey, key_of

_COLUMNS = 9  # Pro FromIP FPrt ToIP TPrt DestIP DPrt State Expires
_QUIET_SECONDS: Final = 5
"""Usually longer than a retransmission takes, and far shorter than the two minutes that the kernel waits."""
HANDSHAKE_SECONDS: Final = 60
"""The kernel's timeout in SYN_RECV, which cannot be set (``tcp_timeouts`` in ip_vs_proto_tcp.c). Each packet restarts it."""


@dataclass(frozen=True, slots=True)
class Connection:
    """One connection, or persistence template, as the director sees it."""

    protocol: str
    """``TCP``, ``UDP``, ``SCTP``; ``IP`` for the template of a firewall mark."""
    client: str
    client_port: int
    """0 in a persistence template."""
    virtual: str
    virtual_port: int
    destination: str
    destination_port: int
    state: str
    """``ESTABLISHED``, ``TIME_WAIT`` and so on; ``NONE`` for a template."""
    expires_seconds: int
    engine: str = ""
    """Persistence engine, for its templates."""
    engine_data: str = ""
    seen_as: tuple[str, int] | None = field(default=None, compare=False, repr=False, kw_only=True)
    """Internal. The client's address and port as the server sees them. Only conntrack knows that."""
    is_answered: bool = field(default=False, compare=False, repr=False, kw_only=True)
    """Internal. Whether conntrack has seen a packet from the server."""
    first_port: int = field(default=0, compare=False, repr=False, kw_only=True)
    """Internal. That of its service, if this has several. Only a search sets it."""

    @property
    def has_ended(self) -> bool:
        """Whether both ends have closed, and the entry is kept only for late packets."""
        return self.state in {"TIME_WAIT", "CLOSE", "CLOSED"}

    @property
    def is_abandoned(self) -> bool:
        """Internal. Whether it is a handshake in which neither end has sent anything for a few seconds."""
        return self.state == "SYN_RECV" and HANDSHAKE_SECONDS - self.expires_seconds > _QUIET_SECONDS

    def is_over(self, destination: Destination, fin_timeout_seconds: int) -> bool:
        """Whether the connection is finished, as far as the director can see.

        Without masquerading, replies bypass the director. The connection then stays in FIN_WAIT after the client's FIN (the
        INPUT-ONLY states of ip_vs_proto_tcp.c), and each client packet restarts its timer. The client acknowledges for as long
        as the server sends, so a few seconds of silence mean that the connection has ended.

        ``fin_timeout_seconds`` is the kernel's ``tcp_fin`` timeout.
        """
        if self.has_ended or self.is_abandoned:
            return True
        quiet_seconds = fin_timeout_seconds - self.expires_seconds - 1  # the kernel cuts fractions off
        sees_replies = destination.forward == ForwardingMethod.MASQUERADE
        return self.state == "FIN_WAIT" and not sees_replies and quiet_seconds >= _QUIET_SECONDS

    def concerns(self, key: ServiceKey | Service, destination: Destination) -> bool:
        """Whether it goes to this destination through this service; a firewall mark matches any virtual address.

        A destination with port 0 matches every port: its connections keep the port that the client connected to
        (``ip_vs_schedule`` in ip_vs_core.c).
        """
        if (
            self.client_port == 0
            or self.destination != destination.address
            or destination.port not in {0, self.destination_port}
        ):
            return False
        key = key_of(key)
        protocol = key.protocol.name if key.protocol else ""
        return key.mark > 0 or (
            self.protocol == protocol and self.virtual == key.address and key.port in {0, self.virtual_port}
        )

    def __str__(self) -> str:
        """``TCP 10.0.0.9:4711 > 198.18.0.1:80 > 10.0.0.5:8080 ESTABLISHED 900``."""
        ends = (
            (self.client, self.client_port),
            (self.virtual, self.virtual_port),
            (self.destination, self.destination_port),
        )
        path = " > ".join(format_endpoint(address, port) for address, port in ends)
        return f"{self.protocol} {path} {self.state} {self.expires_seconds}"


def _address(text: str) -> str:
    """Parse ``0A000001``, or an IPv6 address in full; whether that has brackets depends on the kernel."""
    if ":" in text:
        return canonical_address(text.strip("[]"))
    return format_address(bytes.fromhex(text.zfill(8)))


def parse_connections(lines: Iterable[str], *, destinations: Container[str] | None = None) -> Iterator[Connection]:
    """Parse the lines of ``/proc/net/ip_vs_conn``, with or without the heading.

    Malformed lines (cut off while the table changed) are skipped: the file is not a consistent snapshot.
    Pass ``destinations`` to get only the connections to these addresses, in a quarter of the time.
    """
    wanted: dict[str, bool] = {}
    for line in lines:
        columns = line.split()
        if len(columns) < _COLUMNS or columns[0] == "Pro":
            continue
        try:
            if destinations is not None:
                address = columns[5]
                if address not in wanted:
                    wanted[address] = _address(address) in destinations
                if not wanted[address]:
                    continue
            yield Connection(
                columns[0],
                _address(columns[1]),
                int(columns[2], 16),
                _address(columns[3]),
                int(columns[4], 16),
                _address(columns[5]),
                int(columns[6], 16),
                columns[7],
                int(columns[8]),
                *columns[9:11],
            )
        except ValueError:
            continue
