"""Finds where masquerading would give a connection another source address than a direct connection has. Pure.

Masquerading ignores a route's ``src``. In IPv4 it takes an address of the outgoing device or, if that has none, the host's
first (inet_select_addr in net/ipv4/devinet.c). So it is wrong in three cases:

1. The backend is on this host, and not at its first address. The outgoing device is then lo.
2. The route has a ``src`` that masquerading would not choose, as in routed racks.
3. The device is a tunnel. The kernel forgets masqueraded connections when it goes down (masq_device_event in
   net/netfilter/nf_nat_masquerade.c), and direct ones outlast that.

Everywhere else masquerading stays, because it follows a new address by itself, also while no daemon runs.
The rules go by routes and not by backends, so they are there before a backend's first connection.
"""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from ipaddress import IPv4Address, IPv6Network, ip_network
from typing import Final, NamedTuple

from pyminuteman.host.interfaces.messages import LOOPBACK_INDEX
from pyminuteman.host.interfaces.routing import Assigned, Device, Hop, IPAddress, IPNetwork, Span

SOURCES_MAX: Final = 1000
"""Each new connection through a VIP is compared with them in turn."""
_FEW: Final = 8
_QUICKLY_REDONE: Final = 100
_PLAIN_NAME: Final = re.compile(r"(?!@)[\w.@=-]+", re.ASCII)
"""Both tools take some other characters in a device's name for wildcards, quotes or the name of a set."""
_OF_KUBE_PROXY: Final = re.compile(r"kube-ipvs\d+")
"""That device has an address for each service of Kubernetes, and none of them is a backend."""


class Source(NamedTuple):
    """The source of the connections that leave by a device for a network. If ``address`` is empty, they are masqueraded."""

    device: str
    network: str
    address: str

    @property
    def version(self) -> int:
        return 6 if ":" in self.network else 4

    @property
    def is_for_all(self) -> bool:
        return self.network.endswith("/0")

    @property
    def fallback(self) -> Source:
        """See :func:`with_fallbacks`."""
        return Source(self.device, "::/0" if ":" in self.network else "0.0.0.0/0", "")


Sources = tuple[Source, ...]
"""The first that fits a connection counts. Those of IPv4 come first."""
_Rule = tuple[Span, str]
_Exit = tuple[int, int]
"""An address family, and the index of a device."""


class Fixing(Enum):
    """Which addresses may become fixed sources. Unless somebody follows the routes, those that come and go should not."""

    ALL = "all"
    LASTING = "none of a tunnel, and none that may float"


class SourcePlan:
    """The sources that a host needs; none on an ordinary LAN. Its work grows with the changes, unless they alter a rule.

    Args:
        devices: The caller keeps them up to date. Other addresses need a new plan.

    Attributes:
        has_moved: Set when a network's connections get another source. Whoever moves the open flows clears it.
        odd_names: The devices that :meth:`sources` has left out, because a rule cannot name them.
    """

    def __init__(self, devices: Mapping[int, Device], addresses: Sequence[Assigned], fixing: Fixing) -> None:
        self.has_moved = True
        self.odd_names: set[str] = set()
        self._devices, self._fixing = devices, fixing
        self._first = _first_of_host(addresses)
        self._of_own = list(_of_own_addresses(devices, addresses))
        self._own: dict[tuple[int, int], list[Assigned]] = {}
        for assigned in addresses:
            self._own.setdefault((assigned.address.version, assigned.device), []).append(assigned)
        self._needed: dict[_Exit, dict[Span, str]] = {}
        self._rules: dict[_Exit, list[_Rule]] = {}
        """The rules for what is needed, as far as they are still right."""
        self._devices_of: dict[Span, tuple[int, ...]] = {}
        self._in_use: dict[Span, tuple[str, ...]] = {}
        """The sources of the route that each network takes, or took last."""
        self._by_gateway: dict[tuple[int, IPAddress, IPAddress | None], str] = {}

    def note(self, span: Span, chosen: Sequence[Hop], spare: Sequence[Hop] = ()) -> None:
        """Take the ways to the part of a network that no narrower one covers."""
        needed = {hop.device: self._known_source_of(hop) for hop in (*spare, *chosen)}
        for device in needed.keys() | self._devices_of.get(span, ()):
            self._set((span.family, device), span, needed.get(device))
        self._devices_of[span] = tuple(needed)
        if in_use := tuple(sorted({needed[hop.device] for hop in chosen if not self._leads_to_container(span, hop)})):
            self.has_moved = self.has_moved or self._last_in_use(span) not in {None, in_use}
            self._in_use[span] = in_use

    def _leads_to_container(self, span: Span, hop: Hop) -> bool:
        """Such routes come and go all day, and a container can answer any address of its host."""
        if span.first != span.last or hop.gateway is not None:
            return False
        return hop.device not in self._devices or not self._devices[hop.device].is_tunnel

    def _last_in_use(self, span: Span) -> tuple[str, ...] | None:
        wider = (Span.of(span.family, span.first, length) for length in range(span.length, -1, -1))
        return next(filter(None, map(self._in_use.get, wider)), None)

    def _set(self, key: _Exit, span: Span, source: str | None) -> None:
        needed = self._needed.setdefault(key, {})
        ruled, present = next((rule for rule in self._rules.get(key, ()) if rule[0].covers(span)), (None, ""))
        if source is None:
            del needed[span]
            alters_a_rule = ruled == span
        else:
            needed[span] = source
            alters_a_rule = source != present
        # Otherwise the rules stay right, although fewer might do.
        if alters_a_rule or len(needed) <= _QUICKLY_REDONE:
            self._rules.pop(key, None)
        if not needed:
            del self._needed[key]

    def _known_source_of(self, hop: Hop) -> str:
        """Thousands of routes share a few gateways. In IPv4, the network behind one does not matter."""
        if not isinstance(hop.gateway, IPv4Address):
            return self._source_of(hop)
        key = hop.device, hop.gateway, hop.source
        if key not in self._by_gateway:
            self._by_gateway[key] = self._source_of(hop)
        return self._by_gateway[key]

    def _source_of(self, hop: Hop) -> str:
        """The source of a direct connection; empty if masquerading does as well, or if that source is not known."""
        device = self._devices.get(hop.device)
        is_tunnel = self._fixing is Fixing.ALL and device is not None and device.is_tunnel
        if hop.source is None and not is_tunnel:
            return ""
        own = self._own.get((hop.network.version, hop.device), [])
        is_ipv6 = isinstance(hop.network, IPv6Network)
        masqueraded = _chosen_in_ipv6(hop, own) if is_ipv6 else _chosen_in_ipv4(hop, own) or self._first
        direct = hop.source or masqueraded
        if direct == masqueraded and not is_tunnel:
            return ""
        if self._fixing is Fixing.LASTING and _may_float(direct, own):
            return ""
        return str(direct or "")

    def sources(self) -> Sources:
        """It stops soon after :data:`SOURCES_MAX` for each device."""
        found, self.odd_names = list(self._of_own), set()
        for key in sorted(self._needed):
            family, index = key
            if key not in self._rules:
                self._rules[key] = _fewest(self._needed[key], family)
            if not self._rules[key] or index == LOOPBACK_INDEX or index not in self._devices:
                continue
            name = self._devices[index].name
            if _PLAIN_NAME.fullmatch(name):
                found += [Source(name, str(span.network()), source) for span, source in self._rules[key]]
            else:
                self.odd_names.add(name)
        return tuple(found)


def with_fallbacks(sources: Sources) -> Sources:
    """Add a last source without an address for each device. It masquerades where a fixed address has left the host.

    lo needs none, because its backends leave with their address.
    """
    fallbacks = dict.fromkeys(source.fallback for source in sources if source.device != "lo")
    return tuple(sorted((*sources, *fallbacks), key=lambda source: source.version))


def _of_own_addresses(devices: Mapping[int, Device], assigned: Iterable[Assigned]) -> Iterator[Source]:
    """A secondary address is reached from its subnet's primary one (fib_add_ifaddr). IPv6 prefers the destination itself."""
    addresses = [one for one in assigned if one.address.version == 4]  # noqa: PLR2004 - IPv4
    primaries = {(one.device, one.subnet): one.address for one in reversed(addresses) if not one.is_secondary}
    first, seen = _first_of_host(addresses), set[IPAddress]()
    for one in addresses:
        source = primaries.get((one.device, one.subnet), one.address)
        device = devices.get(one.device)
        if source != first and one.address not in seen and device and not _OF_KUBE_PROXY.fullmatch(device.name):
            yield Source("lo", str(ip_network(one.address)), str(source))
        seen.add(one.address)


def _may_float(address: IPAddress | None, own: Sequence[Assigned]) -> bool:
    """Whether it stands beside a device's own address in that one's subnet, which is how keepalived adds its addresses."""
    is_added = any(one.address == address and (one.is_secondary or one.subnet.num_addresses == 1) for one in own)
    return is_added and any(address in one.subnet for one in own if one.address != address)


def _chosen_in_ipv4(hop: Hop, own: Sequence[Assigned]) -> IPAddress | None:
    towards = hop.gateway or hop.network.network_address
    primaries = [one for one in own if not one.is_secondary]
    fitting = [one for one in primaries if towards in one.subnet] or primaries
    return fitting[0].address if fitting else None


def _first_of_host(addresses: Iterable[Assigned]) -> IPAddress | None:
    primaries = (one for one in addresses if one.address.version == 4 and not one.is_secondary)  # noqa: PLR2004 - IPv4
    first = min(primaries, key=lambda one: one.device, default=None)
    return None if first is None else first.address


def _chosen_in_ipv6(hop: Hop, own: Sequence[Assigned]) -> IPAddress | None:
    """None unless RFC 6724 leaves one choice for the whole network."""
    fitting = [one for one in own if _is_within(hop.network, one.subnet)] or own
    return fitting[0].address if len(fitting) == 1 else None


def _is_within(network: IPNetwork, wider: IPNetwork) -> bool:
    return network.prefixlen >= wider.prefixlen and network.network_address in wider


def _fewest(needed: Mapping[Span, str], family: int) -> list[_Rule]:
    """A device's networks, each before those that cover it, without those that a wider one serves as well.

    Only its own routes lead to a device. So a source that all or many of them have can stand for all, and then covers later
    routes too.
    """
    if not any(needed.values()):
        return []
    ((commonest, count),) = Counter(needed.values()).most_common(1)
    everywhere = Span.of(family)
    usual = needed.get(everywhere, commonest if count == len(needed) or count > _FEW else "")
    covering = [(everywhere, usual)]
    kept = [(everywhere, usual)] if usual else []
    for span in sorted(needed):
        while covering[-1][0].last < span.first:
            covering.pop()
        if needed[span] != covering[-1][1]:
            covering.append((span, needed[span]))
            kept.append(covering[-1])
            if len(kept) > SOURCES_MAX:
                break
    return kept[::-1]
