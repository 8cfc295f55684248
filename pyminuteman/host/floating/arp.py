"""Keeps a host that does not hold a floating address from answering for it. Calls block.

Every node has a local route for the VIP. By default, Linux would answer ARP for it on any device, and would name it as the
sender of its own ARP requests. Both would draw clients away from the holder. IPv6 does neither. The settings are described in
Documentation/networking/ip-sysctl.rst.

Nobody knows which of a host's devices reach the LAN, so all get the settings. They are written device by device, because
``all`` can only be written in /proc/sys, and would override a stricter value that an operator has given to one device.
"""

import socket
from collections.abc import Collection
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.floating.lan import Device
from pyminuteman.host.floating.leases import index_of
from pyminuteman.host.interfaces.links import LINK
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.kernel_calls import netlink
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.sysctls import how_to_set, read_sysctl

STEP: Final = "arp"
_SET_LINK, _IFLA_AF_SPEC, _IFLA_INET_CONF = 19, 26, 1
_VALUE: Final = Struct("=I")


class _Setting(NamedTuple):
    key: str
    number: int
    """IPV4_DEVCONF_* of include/uapi/linux/ip.h."""
    wanted: int
    good: frozenset[int]


_SILENT: Final = frozenset({1, 2, 3})
_SETTINGS: Final = {
    # With 3, a device answers for every address of this host, but not for a mere local route. 1 would also hide the addresses
    # of other devices, on which containers with an unnumbered link to their host depend.
    "arp_ignore": _Setting("arp_ignore", 19, wanted=3, good=_SILENT),
    "arp_announce": _Setting("arp_announce", 18, wanted=2, good=frozenset({2})),
    # Proxmox gives each VM a bridge of its own on the LAN. On the holder, all of them would answer every question.
    "arp_ignore_of_bridge": _Setting("arp_ignore", 19, wanted=1, good=_SILENT),
}
"""By their names in the journal."""
_USUAL, _OF_BRIDGE = ("arp_ignore", "arp_announce"), ("arp_ignore_of_bridge", "arp_announce")
_GONE_MAX: Final = 64
"""The journal's entries for devices that have gone, as those of containers do, before they are removed."""


def sysctl_of(device: str, key: str) -> str:
    """The name of a device's setting."""
    return f"net.ipv4.conf.{device.replace('.', '/')}.{key}"


def _read(device: str, key: str, netns: str | None = None) -> int:
    return int(read_sysctl(sysctl_of(device, key), netns) or 0)


def wrong_arp_settings(device: str) -> list[str]:
    """The keys of the settings that are wrong for a device. It takes no lock of the kernel, so it may be called in a loop."""
    wrong = []
    for key in _USUAL:
        in_effect = max(_read("all", key), _read(device, key))
        if in_effect not in _SETTINGS[key].good:
            wrong.append(key)
    return wrong


def how_to_correct_arp(device: str) -> str:
    """The commands by which an operator corrects a device's settings."""
    values = {}
    for key in wrong_arp_settings(device):
        is_of_all = _read("all", key) > _SETTINGS[key].wanted
        values[sysctl_of("all" if is_of_all else device, key)] = str(_SETTINGS[key].wanted)
    return how_to_set(values)


class ARPKeeper:
    """Corrects the settings of this host's devices. With ``may_write`` false, it only says what is wrong."""

    def __init__(self, journal: Journal, *, may_write: bool) -> None:
        self._journal, self._may_write = journal, may_write

    def keep(self, devices: Collection[Device], lans: Collection[str]) -> dict[str, str]:
        """Return what is still wrong with the devices named in ``lans``, with the fix.

        Another device that stays wrong is no fault, since it may not reach the LAN. If it does answer there, other nodes report
        it.
        """
        errors: dict[str, str] = {}
        if self._may_write:
            others = [device for device in devices if device.may_answer and device.name not in lans]
            names = {device.name: _OF_BRIDGE if device.kind == "bridge" else _USUAL for device in others}
            for name, settings in (dict.fromkeys(lans, _USUAL) | names).items():
                try:
                    self._correct(name, settings)
                except HostSetupError as error:
                    errors[name] = str(error)
            self._forget_all_but({device.name for device in devices})
        return {
            name: errors.get(name) or f"the ARP settings of {name} do not suit it. Type: {how_to_correct_arp(name)}"
            for name in lans
            if wrong_arp_settings(name)
        }

    def _correct(self, device: str, names: Collection[str]) -> None:
        """Raise the settings that are too low. A device on which the operator has switched ARP off is left alone."""
        for name in names:
            setting = _SETTINGS[name]
            before = _read(device, setting.key)
            in_effect = max(before, _read("all", setting.key))
            if in_effect not in setting.good and in_effect < setting.wanted:
                self._journal.remember(namespace_id(None), STEP, {f"{name} {device}": str(before)})
                _write(device, setting, setting.wanted)

    def _forget_all_but(self, devices: Collection[str]) -> None:
        namespace = namespace_id(None)
        entries = self._journal.recall(namespace, STEP)
        gone = [entry for entry in entries if entry.partition(" ")[2] not in devices]
        if len(gone) > _GONE_MAX:
            self._journal.forget(namespace, STEP, gone)


class ARPSettings:
    """Undoes :class:`ARPKeeper`. It needs only the journal, so it also works once ``host.floating`` is removed."""

    name = STEP

    def __init__(self, journal: Journal, netns: str | None) -> None:
        self._journal, self._netns = journal, netns

    def undo(self) -> bool:
        """Restore the settings that nobody else has changed since; return whether there were any."""
        namespace, restored = namespace_id(self._netns), False
        for entry, before in self._journal.recall(namespace, STEP).items():
            name, _, device = entry.partition(" ")
            # The daemon's user can write the journal, and this may run as root.
            if name not in _SETTINGS or before not in {"0", "1", "2"}:
                continue
            setting = _SETTINGS[name]
            if _read(device, setting.key, self._netns) == setting.wanted:
                _write(device, setting, int(before), self._netns)
                restored = True
        self._journal.forget(namespace, STEP)
        return restored


def _write(device: str, setting: _Setting, value: int, netns: str | None = None) -> None:
    """Write by netlink, which also works where /proc/sys is read-only, as it is under the systemd unit."""
    nested = netlink.attribute(setting.number, _VALUE.pack(value))
    for kind in (_IFLA_INET_CONF, socket.AF_INET, _IFLA_AF_SPEC):
        nested = netlink.attribute(kind | netlink.NESTED, nested)
    index = in_namespace(netns, lambda: index_of(device))
    try:
        netlink.request(_SET_LINK, netlink.ACKNOWLEDGE, LINK.pack(0, 0, index, 0, 0) + nested, netns=netns)
    except OSError as error:
        reason = f"{sysctl_of(device, setting.key)} cannot be set to {value}: {error.strerror}"
        raise HostSetupError(STEP, reason, "run as root, or with CAP_NET_ADMIN") from error
