"""The kernel's settings that a floating address depends on (Documentation/networking/ip-sysctl.rst). Calls block.

Every node has the VIP on its own device. By default, Linux would answer ARP for it on any device, and would name it as the sender
of its own ARP requests. Both would draw clients away from the holder. IPv6 does neither.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.host import netlink
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.floating.lan import LINK
from pyminuteman.host.floating.leases import index_of
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.namespaces import in_namespace
from pyminuteman.host.sysctls import how_to_set, read_sysctl

STEP: Final = "arp"
_SET_LINK, _IFLA_AF_SPEC, _IFLA_INET_CONF = 19, 26, 1
_VALUE: Final = Struct("=I")


class _Setting(NamedTuple):
    number: int
    """IPV4_DEVCONF_* of include/uapi/linux/ip.h."""
    wanted: int
    good: frozenset[int]


_SETTINGS: Final = {
    # 3 hides only the addresses of scope host, which VIPs are. 1 and 2 hide more, on which other software may depend.
    "arp_ignore": _Setting(19, wanted=3, good=frozenset({1, 2, 3})),
    "arp_announce": _Setting(18, wanted=2, good=frozenset({2})),
}


def _sysctl(device: str, key: str) -> str:
    return f"net.ipv4.conf.{device.replace('.', '/')}.{key}"


def _read(device: str, key: str, netns: str | None = None) -> int:
    return int(read_sysctl(_sysctl(device, key), netns) or 0)


def wrong_arp_settings(device: str) -> list[str]:
    """The keys of the settings that are wrong for a device. It takes no lock of the kernel, so it may be called in a loop."""
    wrong = []
    for key, setting in _SETTINGS.items():
        in_effect = max(_read("all", key), _read(device, key))
        if in_effect not in setting.good:
            wrong.append(key)
    return wrong


def how_to_correct_arp(device: str) -> str:
    """The commands by which an operator corrects a device's settings."""
    values = {}
    for key in wrong_arp_settings(device):
        is_of_all = _read("all", key) > _SETTINGS[key].wanted
        values[_sysctl("all" if is_of_all else device, key)] = str(_SETTINGS[key].wanted)
    return how_to_set(values)


def correct_arp_settings(device: str, journal: Journal) -> None:
    """Raise the settings that are too low. A device on which the operator has switched ARP off is left alone.

    Raises:
        HostSetupError: The journal or the kernel refused.
    """
    for key in wrong_arp_settings(device):
        before = _read(device, key)
        if max(before, _read("all", key)) < _SETTINGS[key].wanted:
            journal.remember(namespace_id(None), STEP, {f"{key} {device}": str(before)})
            _write(device, key, _SETTINGS[key].wanted)


class ARPSettings:
    """Undoes :func:`correct_arp_settings`. It needs only the journal, so it also works once ``host.floating`` is removed."""

    name = STEP

    def __init__(self, journal: Journal, netns: str | None) -> None:
        self._journal, self._netns = journal, netns

    def undo(self) -> bool:
        """Restore the settings that nobody else has changed since; return whether there were any."""
        namespace, restored = namespace_id(self._netns), False
        for entry, before in self._journal.recall(namespace, STEP).items():
            key, _, device = entry.partition(" ")
            # The daemon's user can write the journal, and this may run as root.
            if key not in _SETTINGS or before not in {"0", "1", "2"}:
                continue
            if _read(device, key, self._netns) == _SETTINGS[key].wanted:
                _write(device, key, int(before), self._netns)
                restored = True
        self._journal.forget(namespace, STEP)
        return restored


def _write(device: str, key: str, value: int, netns: str | None = None) -> None:
    """Write by netlink, which also works where /proc/sys is read-only, as it is under the systemd unit."""
    nested = netlink.attribute(_SETTINGS[key].number, _VALUE.pack(value))
    for kind in (_IFLA_INET_CONF, socket.AF_INET, _IFLA_AF_SPEC):
        nested = netlink.attribute(kind | netlink.NESTED, nested)
    index = in_namespace(netns, lambda: index_of(device))
    try:
        netlink.request(_SET_LINK, netlink.ACKNOWLEDGE, LINK.pack(0, 0, index, 0, 0) + nested, netns=netns)
    except OSError as error:
        reason = f"{_sysctl(device, key)} cannot be set to {value}: {error.strerror}"
        raise HostSetupError(STEP, reason, "run as root, or with CAP_NET_ADMIN") from error


def why_not_forwarding(address: str, devices: Iterable[str] = ()) -> str:
    """Why this host cannot pass the replies of other hosts' backends on to clients, with the fix; empty if it can.

    ``devices`` lead to the backends. In IPv4, the device on which a packet arrives decides (IN_DEV_FORWARD in net/ipv4/route.c).
    """
    if ":" in address:
        name = "net.ipv6.conf.all.forwarding"
        # 'doctor --fix' also keeps the routes from router advertisements, which IPv6 forwarding would remove.
        return f"{name} is 0. Type: minuteman doctor --fix --forward" if read_sysctl(name) == "0" else ""
    for name in ("net.ipv4.ip_forward", *(_sysctl(device, "forwarding") for device in devices)):
        if read_sysctl(name) == "0":
            return f"{name} is 0. Type: {how_to_set({name: '1'})}"
    return ""
