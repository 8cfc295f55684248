"""A network namespace on the way of a connection, and what can be asked about it. Calls block."""

from collections.abc import Callable, Iterable
from functools import cached_property
from ipaddress import IPv4Interface, IPv6Interface
from shlex import quote

from pyminuteman.host.announcing.announcements import DEVICE
from pyminuteman.host.interfaces.links import Announce, Link, Links
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.sysctls import read_sysctl
from pyminuteman.host.trace import kernel, rules
from pyminuteman.host.trace.rules import Drop, Packet, Table


class Station:
    """``name`` is what messages call it, and ``netns`` is its path, or None for our own namespace."""

    def __init__(self, name: str, netns: str | None, version: int) -> None:
        self.name, self.netns, self.version = name, netns, version
        self.tables, self.unread = self.inside(lambda: kernel.firewall(version))
        self._routes: dict[str, kernel.Route | None] = {}

    def inside[T](self, work: Callable[[], T]) -> T:
        return in_namespace(self.netns, work)

    def route_to(self, address: str) -> kernel.Route | None:
        if address not in self._routes:
            self._routes[address] = self.inside(lambda: kernel.route_to(address))
        return self._routes[address]

    def device_to(self, address: str) -> str:
        """The device that leads to an address; empty if there is no route."""
        route = self.route_to(address)
        return route.device if route else ""

    def link(self, device: str) -> Link | None:
        with Links(self.netns) as links:
            return links.get(device)

    def announces(self, vip: str) -> bool:
        """Whether our device carries the address."""
        with Links(self.netns) as links:
            link = links.get(DEVICE)
            return link is not None and any(vip in links.addresses(how, link) for how in (Announce.ADDRESS, Announce.ROUTE))

    @cached_property
    def networks(self) -> list[tuple[str, IPv4Interface | IPv6Interface]]:
        return [(device, own) for device, own in self.inside(kernel.networks) if own.version == self.version]

    @property
    def forwarding_setting(self) -> str:
        return "net.ipv4.ip_forward" if self.version == 4 else "net.ipv6.conf.all.forwarding"  # noqa: PLR2004 - IPv4

    def setting(self, name: str) -> str | None:
        return read_sysctl(name, self.netns)

    def command(self, line: str) -> str:
        """A command, as it is typed outside of this namespace."""
        return line if self.netns is None else f"nsenter --net={quote(self.netns)} {line}"

    def certain_drops(self, packets: Iterable[Packet]) -> list[Drop]:
        return [drop for drop in rules.drops(self.tables, packets) if drop.is_certain]

    def suspect(self, packets: Iterable[Packet], *, is_refused: bool) -> tuple[Drop | None, bool]:
        """The rule that most likely dropped one of these packets, and whether that is proved.

        A rule is proved by its counter, or because the packet has no other way. A rule whose counter stood still is ruled out.
        The counters are read at the first call, so call it when all connections have been tried. If the client
        ``is_refused``, only a rule that rejects can be the cause.
        """
        before, after = self._counters
        certain: list[Drop] = []
        counted: list[Drop] = []
        possible: list[Drop] = []
        for drop in rules.drops(self.tables, packets):
            if is_refused and drop.rule.action != "reject":
                continue
            has_counted = after[drop.key] != before[drop.key] if drop.key in before and drop.key in after else None
            if has_counted:
                counted.append(drop)
            elif has_counted is None or not drop.rule.number:  # iptables-nft does not always count for a policy
                (certain if drop.is_certain else possible).append(drop)
        # Other traffic moves counters too, so a rule that is known to match comes first.
        if proved := sorted(counted, key=lambda drop: not drop.is_certain) or certain:
            return proved[0], True
        return (possible[-1] if possible else None), False

    @cached_property
    def _counters(self) -> tuple[dict[tuple[str, str, str, str], int], ...]:
        now: list[Table] = self.inside(lambda: kernel.firewall(self.version))[0]
        return rules.counters(self.tables), rules.counters(now)
