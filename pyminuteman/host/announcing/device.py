"""The dummy device that has the VIP addresses."""

from collections.abc import Collection
from typing import Final

from pyminuteman.host.announcing.announcements import DEVICE, VIPAddresses
from pyminuteman.host.announcing.places import ADDRESS_STEP, DEVICE_STEP, Place, Places, vacate
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.interfaces.links import Announce, Link, Links
from pyminuteman.host.journal import Journal, namespace_id

_WHY: Final = (
    "IPVS receives packets for a VIP from other machines and containers only if the VIP is an address of this host. "
    "This device holds those addresses and nothing else"
)
_WHY_ANNOUNCED: Final = "if a VIP is not an address of this host, its packets are routed elsewhere and its clients time out"


class DummyDevice:
    """The set-up step that creates the dummy device and brings it up."""

    name = DEVICE_STEP

    def __init__(self, journal: Journal, netns: str | None = None, device: str = DEVICE) -> None:
        self._journal, self._netns, self._device = journal, netns, device

    def check(self) -> Finding:
        with Links(self._netns) as links:
            link = links.get(self._device)
        make = f"ip link add {self._device} type dummy && ip link set {self._device} up"
        if link is None:
            return self._finding(Severity.ERROR, f"there is no device {self._device}", make)
        if not link.is_up:
            return self._finding(Severity.ERROR, f"the device {self._device} is down", f"ip link set {self._device} up")
        kind = "" if link.kind == "dummy" else f"; it is a {link.kind or 'real'} device, not a dummy, and is used as it is"
        return Finding("host.device", Severity.OK, f"the device {self._device} is there and up{kind}", _WHY)

    def apply(self) -> None:
        namespace = namespace_id(self._netns)
        with Links(self._netns) as links:
            link = links.get(self._device)
            if link is None:
                self._journal.remember(namespace, self.name, {self._device: "absent"})
                links.add(self._device)
            elif not link.is_up:
                self._journal.remember(namespace, self.name, {self._device: "down"})
                links.up(link)

    def undo(self) -> bool:
        """Remove the device if we created it. One that existed before stays, and stays up."""
        namespace = namespace_id(self._netns)
        before = self._journal.recall(namespace, self.name)
        removed = False
        with Links(self._netns) as links:
            for device, state in before.items():
                link: Link | None = links.get(device) if state == "absent" else None
                if link is not None and link.kind == "dummy":
                    links.delete(link)
                    removed = True
        self._journal.forget(namespace, self.name)
        return removed

    def prune(self, needed: Collection[str]) -> None:
        """Remove the other devices that we have created, unless somebody has given them an address."""
        namespace = namespace_id(self._netns)
        created = {device for device, state in self._journal.recall(namespace, self.name).items() if state == "absent"}
        for device in created.difference(needed):
            with Links(self._netns) as links:
                link = links.get(device)
                if link is not None and link.kind == "dummy":
                    if not links.is_bare(link):
                        continue
                    links.delete(link)
            self._journal.forget(namespace, self.name, [device])

    def _finding(self, severity: Severity, what: str, fix: str) -> Finding:
        return Finding("host.device", severity, what, _WHY, fix, fixable=True)


class AnnouncementStep:
    """The set-up step for VIP addresses. Other addresses on our device are withdrawn, and restored by undo."""

    name = ADDRESS_STEP

    def __init__(self, journal: Journal, addresses: VIPAddresses, *, announces: bool = True) -> None:
        self._addresses = addresses
        self._places = Places(journal, addresses.netns, addresses.device)
        self._configured = Place(addresses.mode, addresses.device) if announces else None

    def check(self) -> Finding:
        how = "as addresses" if self._addresses.mode is Announce.ADDRESS else "by local routes"
        what = f"{len(self._addresses.present())} VIP addresses on {self._addresses.device}, {how}"
        return Finding("host.addresses", Severity.OK, what, _WHY_ANNOUNCED)

    def remember(self) -> None:
        """Record the addresses that are present before our first change."""
        self._places.enter(self._addresses)

    def apply(self) -> None:
        """Nothing to do until there are VIPs."""

    def undo(self) -> bool:
        """Put every place that we have used back as it was, whatever the settings are now."""
        netns, found, changed = self._addresses.netns, self._places.found(), False
        for place in self._places.used():
            earlier = found.get(place, frozenset())
            changed |= bool(vacate(netns, place, None, vips=frozenset(), spared=earlier).gone)
            with VIPAddresses(netns, place.device, place.mode) as addresses:
                if place == self._configured:  # without a daemon, users add the addresses of their VIPs themselves
                    added = addresses.present() - earlier
                    addresses.withdraw(added)
                    changed |= bool(added)
                changed |= addresses.unroute_clients()
        for place, earlier in found.items():
            with Links(netns) as links, VIPAddresses(netns, place.device, place.mode) as addresses:
                if links.get(place.device) is not None:
                    missing = earlier - addresses.present()
                    addresses.announce(missing)
                    changed |= bool(missing)
        self._addresses.close()  # what it has read is out of date
        self._places.forget()
        return changed
