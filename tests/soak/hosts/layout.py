"""The machines of a site, and their addresses. Pure.

    container --- host 0 --+-- server
    container --- host 1 --+-- direct server
                           +-- outsider

The hosts are twins: their bridges and their containers have the same addresses.
The server is an ordinary backend. Its replies to a VIP or a container get lost, so it works only with masquerading.
The direct server also has the VIPs' addresses and routes to one host's container, as direct routing and tunnels need.
The outsider is a client without a daemon. It is also everybody's gateway, and forwards nothing.
"""

from dataclasses import dataclass
from typing import Final, NamedTuple

MANAGED: Final = ("198.18.0.0/15", "fd00:18::/64", "fd01:c::/64")
VIP_ADDRESSES: Final = ("198.18.0.1", "198.18.0.2", "198.18.0.3", "fd00:18::1", "fd00:18::2")
FLOATING: Final = ("10.61.9.1", "fd61::9:1")
PORTS: Final = (80, 8001)
"""Every machine but the outsider serves these, with TCP and UDP."""


class Target(NamedTuple):
    protocol: str
    address: str
    port: int

    @property
    def is_ipv6(self) -> bool:
        return ":" in self.address

    @property
    def endpoint(self) -> str:
        return f"[{self.address}]:{self.port}" if self.is_ipv6 else f"{self.address}:{self.port}"

    def __str__(self) -> str:
        return f"{self.protocol}://{self.endpoint}"


class Way(NamedTuple):
    """How a client reaches a VIP through a host. The client is ``host``, ``container`` or ``outsider``."""

    host: int
    client: str
    target: Target

    def __str__(self) -> str:
        return f"from the {self.client} to {self.target}"


@dataclass(frozen=True, slots=True)
class Layout:
    """The numbers of the machines, for a site of `size` hosts."""

    size: int

    @property
    def hosts(self) -> range:
        return range(self.size)

    @property
    def server(self) -> int:
        return self.size

    @property
    def direct_server(self) -> int:
        return self.size + 1

    @property
    def outsider(self) -> int:
        return self.size + 2


def address_of(machine: int, *, ipv6: bool = False) -> str:
    """The address that ClusterNamespaces gives a machine."""
    return f"fd61::{machine + 1:x}" if ipv6 else f"10.61.0.{machine + 1}"
