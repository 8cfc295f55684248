"""The check of ``minuteman doctor`` for floating addresses.

It sends nothing, so only the daemon can tell who answers on the LAN.
"""

from collections.abc import Collection, Iterator
from typing import Final

from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.floating.arp import how_to_correct_arp, wrong_arp_settings
from pyminuteman.host.floating.forwarding import why_not_forwarding
from pyminuteman.host.floating.lan import Lan, all_devices, find_lan, why_unusable
from pyminuteman.host.floating.leases import DeviceAddress, read_addresses, used_by_others
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.options import HostSettings

_WHY: Final = (
    "one node at a time answers for a floating address on its LAN. It passes outside clients on to the backends, and forwards "
    "the replies. `minuteman status` shows which node that is"
)
_WHY_ARP: Final = (
    "every node has the VIP's address. Without arp_ignore and arp_announce, "
    "a node that is not the holder draws outside clients to itself. With host.sysctls = false, the daemon does not set them"
)


def check_floating(host: HostSettings, netns: str | None = None) -> list[Finding]:
    """For each floating address, a finding for everything that is wrong, or else one that names its device."""
    if not host.floating:
        return []
    return in_namespace(netns, lambda: list(_findings(host)))


def _findings(host: HostSettings) -> Iterator[Finding]:
    devices = {device.index: device for device in all_devices()}
    present = read_addresses(host.device)
    for address in host.floating:
        lan = find_lan(address, present, devices)
        if reason := why_unusable(address, lan, present):
            yield _error(f"this host cannot hold {address}", reason)
            continue
        assert lan is not None  # it would be unusable
        faults = list(_faults(address, lan, present, sets_sysctls=host.sysctls))
        yield from faults or [Finding("network.floating", Severity.OK, f"{address} can float on {lan.device}", _WHY)]


def _faults(address: str, lan: Lan, present: Collection[DeviceAddress], *, sets_sysctls: bool) -> Iterator[Finding]:
    if used_by_others(present, [address]):  # only a warning, because a migration from keepalived begins like this
        what = f"no node takes {address}, because another program has given it to this host"
        fix = "remove it there, as by stopping keepalived, or put a free address into host.floating"
        yield Finding("network.floating", Severity.WARNING, what, _WHY, fix)
    if reason := why_not_forwarding(address):
        yield _error(f"outside clients of {address} would get no replies from backends on other hosts", reason)
    if sets_sysctls or ":" in address:  # the daemon corrects the ARP settings itself, and IPv6 needs none
        return
    if wrong := wrong_arp_settings(lan.device):
        what = f"this host cannot hold {address}: {lan.device} has the wrong {' and '.join(wrong)}"
        yield Finding("network.floating", Severity.ERROR, what, _WHY_ARP, how_to_correct_arp(lan.device))


def _error(effect: str, reason: str) -> Finding:
    """``reason`` is a text of the daemon's status, in which a sentence with the cause is followed by the fix."""
    cause, _, fix = reason.partition(". ")
    fix = fix.removeprefix("Type: ")
    return Finding("network.floating", Severity.ERROR, f"{effect}: {cause}", _WHY, fix[:1].lower() + fix[1:])
