"""Chooses the address from which this host's own programs connect to a VIP that tells its clients apart by address. Pure.

The address is a managed one, so a firewall that lets the VIPs through lets it through too. It hides any machine that has it,
and a managed network may be somebody's LAN. So only those parts are used in which no machine is to be expected.
"""

from collections.abc import Iterable, Iterator
from hashlib import sha256
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network, summarize_address_range
from typing import Final

_Network = IPv4Network | IPv6Network

_BENCHMARKS: Final = "198.18.0.0/15"
"""It belongs to nobody (RFC 2544)."""
USUAL_NETWORKS: Final = (_BENCHMARKS, "fd01:c::/64")
"""For a program that sets the host up without a configuration. These are the networks that ``minuteman init`` proposes."""
_SPARSE_SIZE: Final = 1 << 48
"""In an IPv6 network of this size, a random address is nobody's."""
_TRIES: Final = 16
"""In a range that is half full, one VIP in 65,536 finds no address."""


def usable_networks(*, managed: Iterable[str], of_names: Iterable[str], barred: Iterable[str]) -> tuple[str, ...]:
    """The networks that sources may be in."""
    ours = [ip_network(text) for text in managed]
    allowed = ours
    for text in barred:
        allowed = [rest for network in allowed for rest in _without(network, ip_network(text))]
    # Any address in the ranges of names may become a VIP without notice, so users keep machines and fixed VIPs out of them.
    named = _common(allowed, [ip_network(text) for text in of_names])
    sparse = [network for network in ours if network.num_addresses >= _SPARSE_SIZE]
    unowned = _common(allowed, [ip_network(_BENCHMARKS), *sparse])
    versions = {network.version for network in named}
    usable = named + [network for network in unowned if network.version not in versions]
    return tuple(sorted(set(map(str, usable))))


def _common(these: list[_Network], those: list[_Network]) -> list[_Network]:
    """Of two networks that overlap, one always contains the other."""
    pairs = ((network, other) for network in these for other in those if network.overlaps(other))
    return [max(pair, key=lambda network: network.prefixlen) for pair in pairs]


def _without(network: _Network, barred: _Network) -> Iterator[_Network]:
    if not network.overlaps(barred):
        yield network
        return
    if int(network[0]) < int(barred[0]):
        yield from summarize_address_range(network[0], barred[0] - 1)
    if int(barred[-1]) < int(network[-1]):
        yield from summarize_address_range(barred[-1] + 1, network[-1])


class Sources:
    """The addresses of some networks."""

    def __init__(self, networks: Iterable[str]) -> None:
        self._networks = [ip_network(text) for text in networks]

    def __contains__(self, address: str) -> bool:
        parsed = ip_address(address)
        return any(parsed in network for network in self._networks)

    def candidates(self, vip: str, host: str) -> Iterator[str]:
        """The addresses that a host tries for a VIP, which are the same after a reboot.

        Two hosts may pick the same one, because it is masqueraded before it leaves them.
        """
        version = ip_address(vip).version
        networks = [network for network in self._networks if network.version == version]
        size = sum(network.num_addresses for network in networks)
        if not size:
            return
        for attempt in range(_TRIES):
            index = int.from_bytes(sha256(f"{host} {vip} {attempt}".encode()).digest()) % size
            for network in networks:
                if 0 <= index < network.num_addresses:
                    yield str(network[index])
                index -= network.num_addresses
