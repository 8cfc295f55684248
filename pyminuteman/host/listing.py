"""Decides what the packet filter lists, so that its rules touch only what is ours.

1. An address is ours alone if we announce it, no other device has it, and none of its services is exempt by rule 3. Then all
   its ports are masqueraded, bypassed and guarded. At any other address only our own services are listed, and nothing is
   guarded.
2. The guard lets the IPVS services of others pass.
3. An adopted service is not masqueraded if somebody else holds its address, unless our rules masqueraded it when we started.
4. Our own lease of a floating address does not count as another device's. While it lasts, the address is guarded even without a
   VIP.
"""

from collections.abc import Collection
from dataclasses import replace
from functools import partial

from pyminuteman.host.adoptions import Adoptions
from pyminuteman.host.announcing.announcements import VIPAddresses
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.firewall import VIPFirewall
from pyminuteman.host.filter.marks import Marked
from pyminuteman.host.filter.sets import NOTHING, Listed, Port
from pyminuteman.host.filter.step import read_services
from pyminuteman.host.floating import leases
from pyminuteman.host.interfaces.links import Announce
from pyminuteman.host.options import HostSettings
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.port_groups import is_twin


class Listing:
    """The listing of one network namespace. Not thread safe. Calls block, and may raise HostSetupError."""

    def __init__(self, settings: HostSettings, netns: str | None, adoptions: Adoptions) -> None:
        self._settings, self._netns, self._adoptions = settings, netns, adoptions
        self._inherited: Listed | None = None
        """What our rules masqueraded before this process changed them."""
        self._addresses: frozenset[str] = frozenset()
        self._elsewhere: frozenset[str] = frozenset()
        self._leased: frozenset[str] = frozenset()
        self.marked: frozenset[Marked] = frozenset()
        """The ports of the VIPs that have several."""
        self.lingering: frozenset[str] = frozenset()
        """Addresses of ours that may still be on the device of earlier settings."""
        self._there: frozenset[ServiceKey] = frozenset()
        self._ours: set[ServiceKey] = set()
        """Includes removed services while IPVS has them, so that they do not pass for others'."""

    def on_device(self) -> frozenset[str]:
        """The VIP addresses on our device, even if announcing them is left to others."""
        with self._device() as device:
            return device.present()

    def floating_of_others(self) -> frozenset[str]:
        """The floating addresses that the last :meth:`content` left unguarded, because another program had them."""
        return self._elsewhere.intersection(self._settings.floating)

    def content(
        self,
        firewall: VIPFirewall,
        addresses: frozenset[str],
        services: Collection[ServiceKey],
        borrowed: frozenset[str] = frozenset(),
        *,
        reread: bool = False,
    ) -> Listed:
        """The sets for these VIPs. What others have is read when an address is new, and with ``reread``."""
        everything = Listed.of(addresses, services)
        if self._settings.announce == "inside":
            return Listed(everything.addresses, marked=self.marked)
        if self._inherited is None:
            self._inherited = self._masqueraded_by(firewall)
        has_lost_floating = not (self._addresses - everything.addresses).isdisjoint(self._settings.floating)
        if reread or has_lost_floating or not everything.addresses <= self._addresses:
            # The guard of nftables is behind IPVS, and meets only services that end at this host.
            # Those can wait for a rereading.
            self._read_others(with_services=firewall.parts.guard and (reread or firewall.engine.name != "nft"))
        self._addresses = everything.addresses
        self._ours.update(services if firewall.parts.guard else ())
        exempt = (
            self._adoptions.decide(services, partial(self._is_direct, self._inherited)) if firewall.parts.masquerade else ()
        )
        direct = everything.ports.intersection(map(Port.of, exempt))
        if self._settings.announce == "none":
            # A caller that names no port of an address means all of them.
            alone = everything.addresses - {port.address for port in everything.ports if port.port}
        else:
            alone = (everything.addresses | self._leased) - self._elsewhere - {port.address for port in direct}
        alone -= borrowed  # the addresses of host ports, which we do not announce
        others = self._there - self._ours
        passing = Listed.of((), (key for key in others if key.address in alone)).ports
        return Listed(
            alone,
            frozenset(port for port in everything.ports if port.address in alone) | passing,
            shared=frozenset(port for port in everything.ports - direct if port.address not in alone),
            marks=frozenset(key.mark for key in (*others, *services) if key.mark and alone and not is_twin(key)),
            marked=self.marked,
        )

    def _device(self) -> VIPAddresses:
        announce = self._settings.announce
        return VIPAddresses(self._netns, self._settings.device, Announce.parse("address" if announce == "none" else announce))

    def _read_others(self, *, with_services: bool) -> None:
        if self._settings.announce != "none":
            with self._device() as device:
                self._elsewhere = device.elsewhere() - self.lingering
        if floating := self._settings.floating:
            try:
                present = leases.read_addresses(self._settings.device, self._netns)
            except OSError as error:
                raise HostSetupError("addresses", f"the addresses of the devices cannot be read: {error}") from error
            self._leased = frozenset(lease.address for lease in leases.leases_among(present, floating))
            self._elsewhere = self._elsewhere.difference(floating) | leases.used_by_others(present, floating)
        if with_services:
            self._there = read_services(self._netns)
            self._ours &= self._there

    def _masqueraded_by(self, firewall: VIPFirewall) -> Listed:
        current = firewall.current() if firewall.parts.masquerade else NOTHING
        if current.all_but is None:
            return current
        # The catch-all ends now, so it says nothing about services that come later.
        there = Listed.of((), read_services(self._netns)).ports
        return replace(NOTHING, shared=frozenset(filter(current.masquerades, there)))

    def _is_direct(self, inherited: Listed, key: ServiceKey) -> bool:
        port = Port.of(key)
        if port is None or inherited.masquerades(port):
            return False
        return key.address not in self.on_device() if self._settings.announce == "none" else key.address in self._elsewhere
