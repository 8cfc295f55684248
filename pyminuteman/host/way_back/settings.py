"""The kernel settings without which a host must not send replies back. Calls block, and may raise HostSetupError or OSError."""

from contextlib import suppress
from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.floating.arp import sysctl_of
from pyminuteman.host.journal import Journal
from pyminuteman.host.sysctls import Setting, SysctlStep, how_to_set, read_sysctl
from pyminuteman.host.way_back.routes import has_transparent_proxy

INHERITED_MARKS: Final = Setting(
    "net.ipv4.tcp_fwmark_accept",
    "1",
    "without it, a firewall's reload would reset the connections whose servers see their clients' addresses",
)
"""It holds for IPv6 too."""
_STRICT: Final = "1"


def inherit_marks(journal: Journal, *, may_write: bool) -> str:
    """Let sockets inherit the mark of their first packet. Return why they do not, with the fix; empty if they do."""
    step = SysctlStep(journal, INHERITED_MARKS)
    has_proxy = has_transparent_proxy()
    with suppress(HostSetupError):  # under systemd, /proc/sys is read-only
        if may_write and has_proxy:  # its replies would inherit the mark that keeps packets on this host
            step.undo()
        elif may_write:
            step.apply()
    if read_sysctl(INHERITED_MARKS.name) == INHERITED_MARKS.value:
        return ""
    if has_proxy:
        return f"its host has a transparent proxy, which {INHERITED_MARKS.name} would break"
    return f"its host has {INHERITED_MARKS.name} = 0. Type there: {how_to_set({INHERITED_MARKS.name: INHERITED_MARKS.value})}"


def is_strict(device: str) -> bool:
    """Whether a device drops the IPv4 packets of senders that this host reaches by another."""
    # The larger value counts (Documentation/networking/ip-sysctl.rst).
    return max(read_sysctl(sysctl_of(name, "rp_filter")) or "0" for name in (device, "all")) == _STRICT


def why_filtered(device: str) -> str:
    """The obstacle of a strict host whose uplink is another device."""
    name = sysctl_of(device, "rp_filter")
    return f"its host has a strict rp_filter, and its default route is not on {device}. Type there: {how_to_set({name: '2'})}"
