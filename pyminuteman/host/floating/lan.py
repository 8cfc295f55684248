"""Finds the LAN of a floating address among this host's devices, by rtnetlink(7). Calls block, and may raise OSError."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from errno import ENODEV
from ipaddress import ip_address
from struct import Struct
from typing import Final

from pyminuteman.addresses import parse_address
from pyminuteman.host.floating.leases import DeviceAddress
from pyminuteman.host.interfaces.gateways import gateway_of
from pyminuteman.host.interfaces.links import GET_LINK, IFF_UP, IFLA_IFNAME, LINK, kind_of
from pyminuteman.host.kernel_calls import netlink

# The numbers and layouts of include/uapi/linux/{rtnetlink,if_link,if,if_arp}.h.
_COUNTER: Final = Struct("=Q")
_NUMBER: Final = Struct("=I")
_IFLA_ADDRESS, _IFLA_MTU, _IFLA_MASTER, _IFLA_STATS64 = 1, 4, 10, 23
_IFF_NOARP, _IFF_LOWER_UP = 0x80, 0x10000
_ETHERNET: Final = 1


@dataclass(frozen=True, slots=True)
class Device:
    """An Ethernet device that uses ARP.

    Attributes:
        received: The number of packets that have arrived.
        may_answer: Whether ARP requests reach it. Those for a port of a bridge or a bond go to that instead.
        master: The index of that bridge or bond; otherwise 0.
    """

    index: int
    name: str
    mac: bytes
    has_carrier: bool
    received: int
    kind: str = ""
    may_answer: bool = True
    mtu: int = 1500
    master: int = 0


@dataclass(frozen=True, slots=True)
class Lan:
    """This host's attachment to a LAN, for one address family.

    Attributes:
        own_address: The source of the packets that need one.
        gateway: The router that this device leads to; None if there is none.
    """

    device: str
    index: int
    mac: bytes
    own_address: str
    gateway: str | None


def read_device(index: int) -> Device | None:
    """The device with this index; None if there is none, or if it does not use ARP on Ethernet."""
    try:
        (payload,) = netlink.request(GET_LINK, netlink.ACKNOWLEDGE, LINK.pack(0, 0, index, 0, 0))
    except OSError as error:
        if error.errno == ENODEV:
            return None
        raise
    return _device(payload)


def all_devices() -> list[Device]:
    """All devices that use ARP on Ethernet."""
    payloads = netlink.request(GET_LINK, netlink.DUMP, LINK.pack(0, 0, 0, 0, 0))
    return list(filter(None, map(_device, payloads)))


def _device(payload: bytes) -> Device | None:
    _, kind, index, flags, _ = LINK.unpack_from(payload)
    if kind != _ETHERNET or flags & _IFF_NOARP:
        return None
    values = netlink.attributes(payload, LINK.size)
    name = values[IFLA_IFNAME].rstrip(b"\0").decode(errors="surrogateescape")
    (received,) = _COUNTER.unpack_from(values[_IFLA_STATS64])
    may_answer = bool(flags & IFF_UP) and _IFLA_MASTER not in values
    mtu, master = (_NUMBER.unpack(values.get(kind, bytes(4)))[0] for kind in (_IFLA_MTU, _IFLA_MASTER))
    has_carrier = bool(flags & _IFF_LOWER_UP)
    return Device(index, name, values[_IFLA_ADDRESS], has_carrier, received, kind_of(values), may_answer, mtu, master)


def find_lan(address: str, present: Collection[DeviceAddress], devices: Mapping[int, Device]) -> Lan | None:
    """The LAN of the device whose subnet contains the address; None if there is none."""
    near = [assigned for assigned in present if assigned.index in devices and assigned.is_subnet_of(address)]
    if not near:
        return None
    # The kernel, too, prefers the smallest subnet, and a device that works.
    chosen = min(near, key=lambda assigned: (-assigned.prefix, not devices[assigned.index].has_carrier, assigned.index))
    link_local = (assigned for assigned in present if assigned.index == chosen.index and assigned.address.startswith("fe80:"))
    source = next(link_local, chosen) if ":" in address else chosen
    device = devices[chosen.index]
    return with_gateway(Lan(device.name, device.index, device.mac, source.address, None))


def with_gateway(lan: Lan) -> Lan:
    """Look the gateway up. A link that is down keeps the last gateway."""
    gateway = gateway_of(lan.index, parse_address(lan.own_address)[0])
    return lan if gateway is None else replace(lan, gateway=gateway)


def why_unusable(address: str, lan: Lan | None, present: Collection[DeviceAddress]) -> str:
    """Why this host must not use an address, with the fix; empty if it may."""
    if lan is None:
        return (
            "no Ethernet device of this host has an address in its subnet. "
            "Choose a free address in the hosts' LAN, or remove it from host.floating on this node"
        )
    if address == lan.gateway:
        return f"it is the gateway of {lan.device}. Put a free address into host.floating"
    for assigned in present:
        if assigned.is_subnet_of(address) and ip_address(address) in assigned.reserved():
            return f"it is reserved in the subnet {assigned.subnet}. Put a free address into host.floating"
    return ""
