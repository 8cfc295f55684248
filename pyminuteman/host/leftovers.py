"""Removes what earlier settings have left on the host, as the journal records it. Calls block, and may raise HostSetupError.

1. Only a process that lists the VIPs prunes. ``doctor --fix`` does not, since its options may differ from a running daemon's.
2. The settings of IPVS and of forwarding stay until the undo. Others may rely on them by now, or have set the same value.
3. The undo goes by the journal, so it also covers the steps that the present settings lack.
"""

from pyminuteman.host import sysctls
from pyminuteman.host.announcing.announcements import VIPAddresses
from pyminuteman.host.announcing.device import AnnouncementStep, DummyDevice
from pyminuteman.host.announcing.places import Place, Places, vacate
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.sets import Parts
from pyminuteman.host.filter.step import FirewallStep
from pyminuteman.host.floating import leases
from pyminuteman.host.floating.arp import ARPSettings
from pyminuteman.host.idle_timeout import IdleTimeoutStep
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.options import HostSettings
from pyminuteman.host.steps import Undoable
from pyminuteman.host.way_back.settings import INHERITED_MARKS
from pyminuteman.host.way_back.step import WayBackStep


class Leftovers:
    """The leftovers in one namespace. ``addresses`` is where the present settings announce. Not thread safe.

    Attributes:
        lingering: The old sources of sticky VIPs that open connections still need.
    """

    def __init__(self, settings: HostSettings, journal: Journal, netns: str | None, addresses: VIPAddresses | None) -> None:
        self._settings, self._journal, self._netns, self._addresses = settings, journal, netns, addresses
        self._places = Places(journal, netns, settings.device)
        self._device = DummyDevice(journal, netns, settings.device)
        self._filter = FirewallStep(journal, "auto", Parts(masquerade=False), netns)  # a removal needs none of NAT's modules
        self._arp = ARPSettings(journal, netns)
        self.way_back = WayBackStep(journal, netns)
        self.lingering: frozenset[str] = frozenset()

    def all_steps(self) -> list[Undoable]:
        """The steps of any settings, in the order of set-up."""
        return [
            self._arp,
            *(sysctls.step_of(self._journal, setting, self._netns) for setting in sysctls.settings(ipv6=True)),
            sysctls.step_of(self._journal, INHERITED_MARKS, self._netns),
            self.way_back,
            self._device,
            self._filter,
            IdleTimeoutStep(self._journal, self._netns),
            AnnouncementStep(self._journal, VIPAddresses(self._netns, self._settings.device), announces=False),
        ]

    def prune_addresses(self, vips: frozenset[str]) -> None:
        """Move these VIPs from the old places to the present one, and remove the rest there, with the devices."""
        new, lingering = self._addresses, frozenset[str]()
        if new is None and not self._places.are_managed():  # the addresses may be those that the VIPs now rely on
            return
        for place in self._places.used():
            if new is not None:
                if place == Place(new.mode, new.device):
                    continue
                self._places.enter(new)
                new.close()  # what it has read will be out of date
            vacated = vacate(self._netns, place, new, vips=vips, spared=self._places.found().get(place, frozenset()))
            lingering |= vacated.lingering
            if not vacated.lingering:
                self._places.leave(place)
        self.lingering = lingering
        needed = {place.device for place in self._places.used()}
        self._device.prune(needed if new is None else needed | {new.device})
        self._places.set_managed(are_managed=bool(needed))

    def prune_protection(self, vips: frozenset[str]) -> None:
        """Remove the rules and ARP settings that are not wanted. Call it once the addresses that they protect have gone."""
        if not self._settings.parts:
            self._filter.prune()
        if not self._settings.floating:
            self.way_back.undo()
        if self._may_restore_arp(vips):
            self._arp.undo()

    def may_have_changed_tool(self) -> bool:
        """Whether the second chance of a killed process may be in another tool than the next one will use."""
        # Settings without rules of their own give it nftables, and the journal does not record that.
        return self._filter.has_used_iptables()

    def _may_restore_arp(self, vips: frozenset[str]) -> bool:
        if not self._journal.recall(namespace_id(self._netns), self._arp.name):
            return False
        if not self._settings.sysctls:  # they are the operator's now
            return False
        if any(":" not in address for address in self._settings.floating):
            return False
        try:
            own = leases.read_addresses(self._settings.device, self._netns)
        except OSError as error:
            raise HostSetupError(self._arp.name, f"the addresses of the devices cannot be read: {error}") from error
        # A VIP in a LAN may still float among other nodes, and this host would draw their clients away.
        ipv4 = {vip for vip in vips if ":" not in vip} - {entry.address for entry in own if not entry.is_lease}
        return not any(any(map(entry.is_subnet_of, ipv4)) for entry in own)
