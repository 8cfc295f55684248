"""Announces VIP addresses on this host, so that their packets reach IPVS.

Only our own device is read or changed, and only routes with our protocol number (77). Changes are idempotent.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from errno import EACCES, EPERM
from types import TracebackType
from typing import Self

from pyminuteman._util.strings import abbreviate
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces.links import Announce, Link, Links
from pyminuteman.host.interfaces.source_address import source_address, with_other_source
from pyminuteman.host.options import DEVICE as DEVICE


class VIPAddresses:
    """The VIP addresses of one network namespace. Calls block on the kernel: use a worker thread.

    Args:
        netns: Path of the namespace; None for ours. Opening another needs CAP_SYS_ADMIN.
        device: Their device, created by :class:`~pyminuteman.host.device.DummyDevice`. It is assumed to be ours alone.
        mode: Whether to use addresses or local routes.
        floating: Those of IPv4 among these always get a route. With ``route_localnet``, which kube-proxy sets, no value of
            ``arp_ignore`` but the strict ones hides an address (confirm_addr_indev in net/ipv4/devinet.c).
    """

    def __init__(
        self, netns: str | None = None, device: str = DEVICE, mode: Announce = Announce.ADDRESS, *, floating: Iterable[str] = ()
    ) -> None:
        self.netns = netns
        self.device = device
        self.mode = mode
        self._routed = frozenset(address for address in floating if ":" not in address)
        self._lock = threading.Lock()
        self._links: Links | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Close the socket; addresses stay as they are. The next call opens it again."""
        with self._lock:
            self._drop()

    def present(self) -> frozenset[str]:
        """The addresses that the kernel has on the device; empty if the device is missing.

        Raises:
            HostSetupError: The kernel could not be asked.
        """
        return self._ask(
            lambda links, link: frozenset() if link is None else frozenset().union(*self._forms(links, link).values())
        )

    def _forms(self, links: Links, link: Link) -> dict[Announce, frozenset[str]]:
        """What the device has, by the way in which it is announced."""
        forms = {self.mode: links.addresses(self.mode, link)}
        if self.mode is Announce.ADDRESS:  # also those that floated in an earlier run
            forms[Announce.ROUTE] = links.routed(link)
        return forms

    def _form_of(self, address: str) -> Announce:
        if self.mode is Announce.ADDRESS and address in self._routed:
            return Announce.ROUTE
        return self.mode

    def elsewhere(self) -> frozenset[str]:
        """The addresses that other devices have. Raises HostSetupError if the kernel could not be asked."""
        return self._ask(Links.elsewhere)

    def demote(self, vips: frozenset[str]) -> bool:
        """Correct those of these addresses that are announced in the wrong way; return whether there were any.

        Earlier releases and ``ip address add`` leave addresses that can become the source of other traffic. An address may also
        have begun or ceased to float.

        Raises:
            HostSetupError: The kernel could not be asked, or refused.
        """
        if self.mode is not Announce.ADDRESS:
            return False
        misplaced = self._ask(lambda links, link: frozenset() if link is None else self._change_forms(links, link, vips))
        wrong = vips & self._ask(lambda links, link: frozenset() if link is None else links.sources(link))
        for address in wrong:  # one by one, so that each is missing only for a moment
            if ":" not in address:  # the scope of an IPv4 address cannot be changed (inet_rtm_newaddr)
                self.withdraw([address])
            self.announce([address])
        return bool(wrong or misplaced)

    def _change_forms(self, links: Links, link: Link, vips: frozenset[str]) -> frozenset[str]:
        """The new form comes before the old one goes, so that the address is local all the time."""
        changed: set[str] = set()
        for form, present in self._forms(links, link).items():
            for address in present & vips:
                wanted = self._form_of(address)
                if wanted is not form and not links.change(wanted, link, [address], add=True):
                    links.change(form, link, [address], add=False)
                    changed.add(address)
        return frozenset(changed)

    def _ask(self, question: Callable[[Links, Link | None], frozenset[str]]) -> frozenset[str]:
        with self._lock:
            try:
                links = self._open()
                return question(links, links.get(self.device))
            except HostSetupError:
                self._drop()
                raise

    def announce(self, new: Iterable[str]) -> None:
        """Make these addresses local. Call it last, after IPVS and the firewall are updated.

        Raises:
            HostSetupError: The device is missing, the kernel refused some addresses, or (:attr:`Announce.INSIDE`) the namespace
                has no IPv4 source address yet. Unaffected addresses are announced.
            ValueError: An address is invalid.
        """
        self._change(new, add=True)

    def withdraw(self, gone: Iterable[str]) -> None:
        """Remove these addresses from the host. Call it first, before IPVS is updated.

        Raises:
            HostSetupError: The kernel refused some; the others are gone.
            ValueError: An address is invalid.
        """
        self._change(gone, add=False)

    def withdraw_stale(self) -> frozenset[str]:
        """Withdraw and return the :attr:`Announce.INSIDE` routes whose source address is out of date.

        Raises:
            HostSetupError: The kernel could not be asked, or refused.
        """
        if self.mode is not Announce.INSIDE:
            return frozenset()
        ipv4 = [vip for vip in self.present() if ":" not in vip]
        stale = with_other_source(self.netns, self.device, ipv4) if ipv4 else frozenset()
        self.withdraw(stale)
        return stale

    def _change(self, addresses: Iterable[str], *, add: bool) -> None:
        wanted = frozenset(addresses)
        if not wanted:
            return
        source, sourceless = None, frozenset[str]()
        if add and self.mode is Announce.INSIDE and (ipv4 := frozenset(vip for vip in wanted if ":" not in vip)):
            source = source_address(self.netns, self.device)
            sourceless = ipv4 if source is None else sourceless
        with self._lock:
            try:
                links = self._open()
                link = self._device(links) if add else links.get(self.device)
                failed = {} if link is None else self._apply(links, link, wanted - sourceless, add=add, source=source)
            except HostSetupError:
                self._drop()
                raise
        if sourceless:
            hint = "will retry; give one of its devices an address, or add its entry later"
            raise HostSetupError("addresses", "the namespace has no IPv4 address that connections could come from", hint)
        if failed:
            reasons = abbreviate([f"{address}: {os.strerror(errno)}" for address, errno in sorted(failed.items())])
            hints = {
                EPERM: "run as root, or with CAP_NET_ADMIN",
                EACCES: f"IPv6 is switched off there: sysctl -w net.ipv6.conf.{self.device}.disable_ipv6=0",
            }
            hint = next((text for errno, text in hints.items() if errno in failed.values()), "")
            verb = "announced on" if add else "withdrawn from"
            msg = f"{len(failed)} of {len(wanted)} addresses could not be {verb} {self.device}: {reasons}"
            raise HostSetupError("addresses", msg, hint)

    def _apply(self, links: Links, link: Link, addresses: frozenset[str], *, add: bool, source: str | None) -> dict[str, int]:
        if self.mode is not Announce.ADDRESS:
            return dict(links.change(self.mode, link, addresses, add=add, source=source))
        routed = addresses & (self._routed if add else links.routed(link))
        plain = addresses - routed if add else addresses
        return {**links.change(Announce.ROUTE, link, routed, add=add), **links.change(Announce.ADDRESS, link, plain, add=add)}

    def _device(self, links: Links) -> Link:
        link = links.get(self.device)
        if link is None:
            hint = f"ip link add {self.device} type dummy && ip link set {self.device} up; or: minuteman doctor --fix"
            raise HostSetupError("addresses", f"there is no device {self.device}", hint)
        if not link.is_up:  # addresses of a device that is down are not local
            links.up(link)
        return link

    def _open(self) -> Links:
        if self._links is None:
            self._links = Links(self.netns)
        return self._links

    def _drop(self) -> None:
        if self._links is not None:
            self._links.close()
            self._links = None
