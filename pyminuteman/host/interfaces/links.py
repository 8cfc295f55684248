"""Reads and changes devices, addresses and routes, by rtnetlink(7). Calls block.

Not thread safe; :class:`~pyminuteman.host.announcing.announcements.VIPAddresses` has the lock.
"""

import os
import socket
import time
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import IntEnum
from errno import EACCES, EADDRNOTAVAIL, EEXIST, ENODEV, ENOENT, EOPNOTSUPP, EPERM, ESRCH
from struct import Struct
from types import TracebackType
from typing import Final, Self

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.interfaces import messages
from pyminuteman.host.interfaces.messages import LOCAL_TABLE, LOOPBACK_INDEX, MAIN_TABLE, SCOPE_HOST, Address, Route
from pyminuteman.host.kernel_calls import netlink
from pyminuteman.host.kernel_calls.netlink import Request

DEVICE_NAME_MAX: Final = 15
"""In bytes: IFNAMSIZ without the terminating NUL."""
LOOPBACK: Final = "lo"
# The numbers and layouts of include/uapi/linux/{netlink,rtnetlink,if_link,if}.h.
LINK: Final = Struct("=BxHiII")
_NEW_LINK, _DELETE_LINK, GET_LINK = 16, 17, 18
IFLA_IFNAME, _IFLA_MTU, _IFLA_LINKINFO, _IFLA_INFO_KIND = 3, 4, 18, 1
IFF_UP: Final = 1
_NUMBER: Final = Struct("=I")
_SOL_NETLINK, _STRICT_CHECKING = 270, 12
_ALREADY_GONE: Final = frozenset({EADDRNOTAVAIL, ESRCH, ENOENT})
_LOCAL_ROUTE_TRIES, _LOCAL_ROUTE_PAUSE_SECONDS = 1000, 0.001
_PERMISSION_HINT: Final = "run as root, or with CAP_NET_ADMIN"


class Announce(IntEnum):
    """The way a VIP is made local, so that its packets reach IPVS."""

    ADDRESS = 0
    """``/32`` or ``/128`` on the device: visible in ``ip address``, usable as a source address."""
    ROUTE = 1
    """A local route, as dcos-net had it: visible in ``ip route show table local proto 77``."""
    INSIDE = 2
    """A local route with one of the namespace's own addresses as source, for containers that forward no traffic.
    Replies need no masquerade, and backends in the same namespace are reachable.
    """

    @classmethod
    def parse(cls, text: str) -> Self:
        return cls[text.upper()]


@dataclass(frozen=True, slots=True)
class Link:
    """A network device."""

    index: int
    kind: str
    """``dummy``, ``bridge``, ``veth``, ...; empty for hardware and lo."""
    is_up: bool
    mtu: int


def kind_of(values: Mapping[int, bytes]) -> str:
    """The kind of a device, from the attributes of its message."""
    kind = netlink.attributes(values.get(_IFLA_LINKINFO, b"")).get(_IFLA_INFO_KIND, b"")
    return kind.rstrip(b"\0").decode("ascii", "replace")


class Links:
    """A routing socket. All methods raise HostSetupError if the kernel refuses, or does not answer.

    Args:
        netns: Path of the network namespace; None for this thread's.
        timeout_seconds: The longest wait for any one answer of the kernel.

    Raises:
        HostSetupError: There is no such namespace, or we may not enter it.
    """

    def __init__(self, netns: str | None = None, timeout_seconds: float = 5.0) -> None:
        with _Explained("open a routing socket"):
            self._socket = netlink.open_socket(netns=netns)
        self._close = weakref.finalize(self, self._socket.close)
        self._socket.settimeout(timeout_seconds)
        with suppress(OSError):  # before Linux 4.20, dumps are not filtered, and the readers skip what they did not ask for
            self._socket.setsockopt(_SOL_NETLINK, _STRICT_CHECKING, 1)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        self._close()

    # Devices

    def get(self, name: str) -> Link | None:
        body = LINK.pack(0, 0, 0, 0, 0) + netlink.attribute(IFLA_IFNAME, _name(name))
        with _Explained(f"look for the device {name}", except_for=ENODEV):
            (payload,) = self._ask(GET_LINK, 0, body)
            _, _, index, flags, _ = LINK.unpack_from(payload)
            values = netlink.attributes(payload, LINK.size)
            return Link(index, kind_of(values), bool(flags & IFF_UP), _NUMBER.unpack(values[_IFLA_MTU])[0])
        return None

    def add(self, name: str, kind: str = "dummy") -> bool:
        """Create a device and bring it up; return False if it exists.

        Raises:
            HostSetupError: Not permitted; or the kernel has no such kind of device.
        """
        body = LINK.pack(0, 0, 0, IFF_UP, IFF_UP) + netlink.attribute(IFLA_IFNAME, _name(name))
        body += netlink.attribute(_IFLA_LINKINFO | netlink.NESTED, netlink.attribute(_IFLA_INFO_KIND, kind.encode()))
        with _Explained(f"make the {kind} device {name}", except_for=EEXIST):
            try:
                self._ask(_NEW_LINK, netlink.CREATE | netlink.EXCLUSIVE, body)
            except OSError as error:
                if error.errno != EOPNOTSUPP:
                    raise
                at_boot = f"echo {kind} >> /etc/modules-load.d/90-minuteman.conf"
                hint = f"load its module: modprobe {kind}, and for every boot: {at_boot}"
                raise HostSetupError("device", f"this kernel cannot make devices of the kind {kind}", hint) from error
            return True
        return False

    def up(self, link: Link) -> None:
        with _Explained(f"switch device {link.index} on"):
            self._ask(_NEW_LINK, 0, LINK.pack(0, 0, link.index, IFF_UP, IFF_UP))

    def delete(self, link: Link) -> None:
        """Remove a device with its addresses and routes."""
        with _Explained(f"remove device {link.index}", except_for=ENODEV):
            self._ask(_DELETE_LINK, 0, LINK.pack(0, 0, link.index, 0, 0))

    # Reading addresses and routes

    def addresses(self, how: Announce, link: Link) -> frozenset[str]:
        """The virtual addresses on a device. Of routes, only ours (protocol 77) are listed."""
        if how is Announce.ADDRESS:
            return frozenset(assigned.address for assigned in self._single_addresses(link))
        ipv6 = self._routed(socket.AF_INET6, LOCAL_TABLE, LOOPBACK_INDEX)
        if how is Announce.ROUTE:
            ipv6 &= self._routed(socket.AF_INET6, MAIN_TABLE, link.index)
        return self.routed(link) | ipv6

    def routed(self, link: Link) -> frozenset[str]:
        """The IPv4 addresses that have a local route of ours on a device."""
        return self._routed(socket.AF_INET, LOCAL_TABLE, link.index)

    def sources(self, link: Link) -> frozenset[str]:
        """The virtual addresses on a device that the kernel may choose as the source of other traffic."""
        return frozenset(assigned.address for assigned in self._single_addresses(link) if _may_be_a_source(assigned))

    def is_bare(self, link: Link) -> bool:
        """Whether a device has no address but the link-local one that the kernel gives it."""
        found = filter(None, map(messages.decode_address, self._dump_addresses(link.index)))
        return all(entry.address.startswith("fe80:") for entry in found if entry.device == link.index)

    def elsewhere(self, link: Link | None) -> frozenset[str]:
        """The addresses of all other devices."""
        own = 0 if link is None else link.index
        others = (payload for payload in self._dump_addresses(0) if messages.ADDRESS.unpack_from(payload)[-1] != own)
        return frozenset(assigned.address for assigned in filter(None, map(messages.decode_address, others)))

    def routes(self, family: int, device: int, table: int = LOCAL_TABLE) -> list[Route]:
        """Our routes through one device."""
        with _Explained("list routes", except_for=ENOENT):  # a table that was never used does not exist
            payloads = netlink.whole_dump(self._opened(), messages.GET_ROUTE, messages.routes_query(family, table, device))
            # A kernel without IPv6 answers with the routes of all its families (rtnl_dump_all).
            ours = (messages.decode_route(payload) for payload in payloads if payload[0] == family)
            return [route for route in ours if route is not None and (route.table, route.device) == (table, device)]
        return []

    def has_route_to(self, address: str) -> bool:
        """Whether a route other than the default one leads to an address, as to those of a LAN or a VPN."""
        return any(map(messages.is_particular, self._look_up(address, as_listed=True)))

    def is_local_elsewhere(self, address: str, link: Link | None) -> bool:
        """Whether a local route of another device covers an address, as one for a whole network does."""
        own = None if link is None else link.index
        answers = self._look_up(address, as_listed=True)  # otherwise the device is always lo
        return any(messages.is_local(answer) and messages.device_of(answer) != own for answer in answers)

    def _routed(self, family: int, table: int, index: int) -> frozenset[str]:
        return frozenset(route.address for route in self.routes(family, index, table))

    def _single_addresses(self, link: Link) -> list[Address]:
        found = filter(None, map(messages.decode_address, self._dump_addresses(link.index)))
        return [assigned for assigned in found if assigned.device == link.index and assigned.is_single]

    def _dump_addresses(self, index: int) -> list[bytes]:
        with _Explained("list virtual addresses", except_for=ENODEV):
            return netlink.whole_dump(self._opened(), messages.GET_ADDRESS, messages.ADDRESS.pack(0, 0, 0, 0, index))
        return []

    # Changing them

    def change(
        self, how: Announce, link: Link, addresses: Iterable[str], *, add: bool, source: str | None = None
    ) -> Mapping[str, int]:
        """Add or remove virtual addresses in one idempotent call; ``source`` is the IPv4 source for :attr:`Announce.INSIDE`.

        Returns:
            The positive errno of each address that failed.

        Raises:
            HostSetupError: The socket failed, possibly after some changes.
        """
        ordered = sorted(addresses)
        requests = [
            (address, request) for address in ordered for request in _requests(how, link, address, add=add, source=source)
        ]
        failed = self.carry_out(requests, add=add)
        if add and how is Announce.ADDRESS:
            self._wait_until_local(address for address in ordered if ":" in address and address not in failed)
        return failed

    @staticmethod
    def removals(how: Announce, link: Link, addresses: Iterable[str]) -> Iterator[tuple[str, Request]]:
        """The requests for :meth:`carry_out` that remove virtual addresses."""
        for address in addresses:
            for request in _requests(how, link, address, add=False, source=None):
                yield address, request

    def carry_out(self, requests: Sequence[tuple[str, Request]], *, add: bool) -> dict[str, int]:
        """Add or remove, by requests that each belong to an address. Return the first error of each address that failed."""
        with _Explained(f"{'add' if add else 'remove'} virtual addresses"):
            errors = netlink.carry_out(self._opened(), [request for _, request in requests])
        already_so = {EEXIST} if add else _ALREADY_GONE
        failed: dict[str, int] = {}
        for index, errno in errors.items():
            if errno not in already_so:
                failed.setdefault(requests[index][0], errno)
        return failed

    def _wait_until_local(self, addresses: Iterable[str]) -> None:
        """The kernel makes an IPv6 address's local route later, in a worker (addrconf_dad_work in net/ipv6/addrconf.c).

        Until then, packets leave by the device and are lost. Their conntrack entry keeps later ones from being masqueraded.
        """
        tries = _LOCAL_ROUTE_TRIES
        for address in addresses:
            while tries and not self.is_local(address):
                time.sleep(_LOCAL_ROUTE_PAUSE_SECONDS)
                tries -= 1

    def is_local(self, address: str) -> bool:
        """Whether this host takes the packets for an address."""
        return any(map(messages.is_local, self._look_up(address)))

    def _look_up(self, address: str, *, as_listed: bool = False) -> list[bytes]:
        try:
            return self._ask(messages.GET_ROUTE, 0, messages.lookup_query(address, as_listed=as_listed))
        except TimeoutError as error:  # its answer may still come, so the socket must not be used again
            raise HostSetupError("device", f"look up the route to {address}: {error}") from error
        except OSError:  # there is no route at all
            return []

    def _ask(self, kind: int, flags: int, body: bytes) -> list[bytes]:
        return netlink.ask(self._opened(), netlink.message(kind, flags | netlink.ACKNOWLEDGE, body))

    def _opened(self) -> socket.socket:
        if not self._close.alive:
            raise ValueError("these links are closed")
        return self._socket


def _requests(how: Announce, link: Link, address: str, *, add: bool, source: str | None) -> list[Request]:
    if how is Announce.ADDRESS:
        return [messages.address_request(_hidden(address, link), add=add)]
    if ":" not in address:
        return [messages.route_request(Route(address, link.index, source=source), add=add)]
    routes = [Route(address, LOOPBACK_INDEX)]
    if how is Announce.ROUTE:
        routes.append(Route(address, link.index, MAIN_TABLE))
    # The local route comes first and goes last, so that no packet leaves by the device.
    return [messages.route_request(route, add=add) for route in (routes if add else reversed(routes))]


def _hidden(address: str, link: Link) -> Address:
    """An address that does not become the source of other traffic."""
    if ":" in address:  # IPv6 avoids a deprecated address (RFC 6724, section 5, rule 3)
        return Address(address, 128, link.index, preferred_seconds=0)
    return Address(address, 32, link.index, SCOPE_HOST)  # its scope is narrower than any route's (inet_select_addr)


def _may_be_a_source(entry: Address) -> bool:
    if ":" in entry.address:
        return entry.preferred_seconds > 0
    return entry.scope != SCOPE_HOST


@dataclass(frozen=True, slots=True)
class _Explained:
    """A block whose errors from the kernel become ours. The error ``except_for`` only ends the block."""

    what: str
    except_for: int = 0

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> bool:
        if not isinstance(error, OSError):
            return False
        if error.errno == self.except_for:
            return True
        hint = _PERMISSION_HINT if error.errno in {EPERM, EACCES} else ""
        raise HostSetupError("device", f"{self.what}: {error.strerror or error}", hint) from error


def _name(name: str) -> bytes:
    raw = os.fsencode(name)
    if not 0 < len(raw) <= DEVICE_NAME_MAX or b"/" in raw or b"\0" in raw or any(byte <= 0x20 for byte in raw):  # noqa: PLR2004 - space
        raise HostSetupError("device", f"{name!r} is not a valid device name: 1 to {DEVICE_NAME_MAX} bytes, no slash, no space")
    return raw + b"\0"
