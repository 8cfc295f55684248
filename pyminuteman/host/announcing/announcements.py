"""Announces VIP addresses on this host, so that their packets reach IPVS.

Only our own device is read or changed, and only routes with our protocol number (77). Changes are idempotent.
"""

import os
import socket
import threading
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from errno import EACCES, EPERM
from types import TracebackType
from typing import Self

from pyminuteman._util.strings import abbreviate
from pyminuteman.host.announcing.client_routes import ClientRoutes, Needs
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces.links import Announce, Link, Links
from pyminuteman.host.interfaces.source_address import source_address, with_other_source
from pyminuteman.host.interfaces.survey import global_addresses
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.options import DEVICE as DEVICE


class VIPAddresses:
    """The VIP addresses of one network namespace. Calls block on the kernel: use a worker thread.

    Args:
        netns: Path of the namespace; None for ours. Opening another needs CAP_SYS_ADMIN.
        device: Their device, created by :class:`~pyminuteman.host.announcing.device.DummyDevice`. It is assumed to be ours
        alone.
        mode: Whether to use addresses or local routes.
        floating: Those of IPv4 among these always get a route. With ``route_localnet``, which kube-proxy sets, no value of
            ``arp_ignore`` but the strict ones hides an address (confirm_addr_indev in net/ipv4/devinet.c).
    """

    def __init__(
        self,
        netns: str | None = None,
        device: str = DEVICE,
        mode: Announce = Announce.ADDRESS,
        *,
        floating: Collection[str] = (),
    ) -> None:
        self.netns = netns
        self.device = device
        self.mode = mode
        self._routed = frozenset(address for address in floating if ":" not in address)
        self._client_routes = ClientRoutes(mode, floating)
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
        return self._ask(self._present)

    def _present(self, links: Links, link: Link | None) -> frozenset[str]:
        self._client_routes.forget()  # whoever asks wants to know what other programs have done
        if link is None:
            return frozenset()
        return frozenset().union(*self._forms(links, link).values()) - self._client_routes.sources(links, link)

    def _forms(self, links: Links, link: Link) -> dict[Announce, frozenset[str]]:
        """What the device has, by the way in which it is announced."""
        forms = {self.mode: links.addresses(self.mode, link)}
        if self.mode is Announce.ADDRESS:  # also those that floated in an earlier run
            forms[Announce.ROUTE] = links.routed(link)
        return forms

    def form_of(self, address: str) -> Announce:
        """The way in which this address is announced."""
        if self.mode is Announce.ADDRESS and address in self._routed:
            return Announce.ROUTE
        return self.mode

    def elsewhere(self) -> frozenset[str]:
        """The addresses that other devices have. Raises HostSetupError if the kernel could not be asked."""
        return self._ask(Links.elsewhere)

    def demote(self, vips: frozenset[str]) -> bool:
        """Correct those of these addresses that are announced in the wrong way; return whether there were any.

        An address from a plain ``ip address add`` can become the source of other traffic. An address may also have begun or
        ceased to float.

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
        """The new form comes before the old one goes, so that the address stays local."""
        changed: set[str] = set()
        if not self._routed and not links.routed(link):  # as on most hosts, which are spared another listing
            return frozenset()
        forms = self._forms(links, link)
        for form, present in forms.items():
            for address in present & vips:
                wanted = self.form_of(address)
                if wanted is not form and not links.change(wanted, link, [address], add=True):
                    links.change(form, link, [address], add=False)
                    changed.add(address)
        if changed:
            self._restore(links, link, self._routed & frozenset().union(*forms.values()))
        return frozenset(changed)

    def _ask[T](self, question: Callable[[Links, Link | None], T]) -> T:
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

    def route_clients(self, needs: Needs) -> None:
        """Give announced addresses their routes for this host's own clients (:mod:`.client_routes`).

        Raises:
            HostSetupError: The kernel refused some. Those VIPs work all the same, as by the kernel's own route.
        """
        source = source_address(self.netns, self.device) if self.mode is Announce.INSIDE else None
        host = in_namespace(self.netns, _name_of_host) if needs.hashed else ""

        def follow(links: Links, link: Link | None) -> None:
            if link is not None and (failed := self._client_routes.follow(links, link, needs, inside_source=source, host=host)):
                raise HostSetupError(
                    "addresses", f"the routes for this host's own clients cannot be changed: {_reasons(failed)}"
                )

        self._ask(follow)

    def client_sources(self) -> Mapping[str, str]:
        """The sources that :meth:`route_clients` has added, by VIP. Raises HostSetupError if the kernel could not be asked."""
        return self._ask(self._client_routes.by_address)

    def unroute_clients(self) -> bool:
        """Undo :meth:`route_clients`; return whether there was anything. Raises HostSetupError if the kernel refused."""
        self._ask(lambda _links, _link: self._client_routes.forget())
        addresses = self._ask(self._client_routes.remove_all)
        # The kernel makes its own route only for a new address.
        ipv6 = [address for address in addresses & self.present() if ":" in address]
        self.withdraw(ipv6)
        self.announce(ipv6)
        return bool(addresses)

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
                failed = self._add(links, wanted - sourceless, source) if add else self._remove(links, wanted)
            except HostSetupError:
                self._drop()
                raise
        if sourceless:
            hint = "will retry; give one of its devices an address, or add its entry later"
            raise HostSetupError("addresses", "the namespace has no IPv4 address that connections could come from", hint)
        if failed:
            hints = {
                EPERM: "run as root, or with CAP_NET_ADMIN",
                EACCES: f"IPv6 is switched off there: sysctl -w net.ipv6.conf.{self.device}.disable_ipv6=0",
            }
            hint = next((text for errno, text in hints.items() if errno in failed.values()), "")
            verb = "announced on" if add else "withdrawn from"
            msg = f"{len(failed)} of {len(wanted)} addresses could not be {verb} {self.device}: {_reasons(failed)}"
            raise HostSetupError("addresses", msg, hint)

    def _add(self, links: Links, addresses: frozenset[str], source: str | None) -> dict[str, int]:
        link = self._device(links)
        failed: dict[str, int] = {}
        for form in set(map(self.form_of, addresses)):
            alike = [address for address in addresses if self.form_of(address) is form]
            failed |= links.change(form, link, alike, add=True, source=source)
        return failed

    def _remove(self, links: Links, addresses: frozenset[str]) -> dict[str, int]:
        link = links.get(self.device)
        routed = links.routed(link) if link is not None and self.mode is Announce.ADDRESS else frozenset()
        failed = self._client_routes.remove(links, link, addresses)
        if link is not None:
            failed |= links.change(self.mode, link, addresses, add=False)
            failed |= links.change(Announce.ROUTE, link, routed & addresses, add=False)
            self._restore(links, link, routed - addresses)
        return failed

    @staticmethod
    def _restore(links: Links, link: Link, routed: Iterable[str]) -> None:
        """With a device's last IPv4 address, the kernel removes all its routes.

        See fib_inetaddr_event in net/ipv4/fib_frontend.c.
        """
        links.change(Announce.ROUTE, link, routed, add=True)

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
        self._client_routes.forget()
        if self._links is not None:
            self._links.close()
            self._links = None


def _reasons(failed: Mapping[str, int]) -> str:
    return abbreviate([f"{address}: {os.strerror(errno)}" for address, errno in sorted(failed.items())])


def _name_of_host() -> str:
    """A text that is the same after a reboot, and differs between hosts. Cloned machines may have one name."""
    addresses = []
    with suppress(OSError):  # a device has just gone
        addresses = global_addresses()
    return " ".join([socket.gethostname(), *(assigned.address for assigned in addresses[:1])])
