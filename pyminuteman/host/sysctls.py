"""Kernel settings that VIPs need, each with its reason. They are written only where they differ, and can be undone.

Names follow sysctl(8): a dot in a device's name becomes a slash, ``net.ipv6.conf.eth0/100.accept_ra``.
"""

import errno
import os
import platform
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.options import HostSettings

_ROOT: Final = "/proc/sys/"
_VALUE_MAX: Final = 4096
_SWAPPED: Final = str.maketrans("./", "/.")
_ROUTE_OF_ROUTER: Final = 0x00010000 | 0x00040000
"""RTF_DEFAULT and RTF_ADDRCONF of linux/ipv6_route.h: a route from a router advertisement."""
REUSE_FIXED: Final = (5, 9)
"""Linux 5.9: conn_reuse_mode=1 no longer delays a SYN by a second, nor sends it to a destination of weight 0."""


@dataclass(frozen=True, slots=True)
class Setting:
    """A sysctl and the value that VIPs need.

    Attributes:
        why: What goes wrong with another value.
        severity: How bad another value is.
        is_written: Whether set-up writes it; otherwise it is only reported.
    """

    name: str
    value: str
    why: str
    severity: Severity = Severity.WARNING
    is_written: bool = True

    def suits(self, value: str) -> bool:
        """Whether a value is acceptable: any non-zero value counts as on (``conn_reuse_mode`` 2 and 3 include 1)."""
        return value == self.value or "0" not in {value, self.value}


_CONNTRACK = Setting(
    "net.ipv4.vs.conntrack",
    "1",
    "without it, conntrack does not track the connections that IPVS forwards, so they are not masqueraded. Replies "
    "from backends then bypass this host or are dropped by a stateful firewall, and clients time out",
    Severity.ERROR,
)
_EXPIRE_NODEST = Setting(
    "net.ipv4.vs.expire_nodest_conn",
    "1",
    "without it, the kernel silently drops the packets of a connection whose backend was removed. A TCP client waits "
    "for minutes instead of getting an error at once, and UDP datagrams keep being lost",
)
_EXPIRE_TEMPLATE = Setting(
    "net.ipv4.vs.expire_quiescent_template",
    "1",
    "without it, the clients of a persistent VIP keep returning to a drained backend (weight 0) until their "
    "persistence template times out",
)
_REUSE = Setting(
    "net.ipv4.vs.conn_reuse_mode",
    "1",
    "with 0, a client that reuses a source port goes to the backend of its old connection, even if that backend is "
    "drained or gone. Since Linux 5.9 the kernel's default, 1, is the right value",
)
_IP_FORWARD: Final = "net.ipv4.ip_forward"
_FORWARDING: Final = "net.ipv6.conf.all.forwarding"
_FORWARD: Final = (
    "without it, this host does not forward packets from other machines or containers to a VIP. Connections from this host "
    "itself do not need it"
)


def settings(*, conntrack: bool = True, persistent: bool = True, forward: bool = False, ipv6: bool = False) -> list[Setting]:
    """The sysctls that a host needs.

    Args:
        conntrack: Whether connections are masqueraded (and not only routed or tunnelled), or a packet filter looks at their
            state.
        persistent: Whether any VIP is persistent, or may become so.
        forward: Whether this host serves other machines, so that set-up may enable IP forwarding.
        ipv6: Whether there are IPv6 VIPs.
    """
    wanted = [*([_CONNTRACK] if conntrack else []), _EXPIRE_NODEST, *([_EXPIRE_TEMPLATE] if persistent else [])]
    if kernel_version() >= REUSE_FIXED:
        wanted.append(_REUSE)
    severity = Severity.WARNING if forward else Severity.INFO
    wanted.append(Setting(_IP_FORWARD, "1", _FORWARD, severity, is_written=forward))
    if ipv6:
        wanted.append(Setting(_FORWARDING, "1", _FORWARD, severity, is_written=forward))
    return wanted


def settings_for(host: HostSettings) -> list[Setting]:
    """The sysctls that this set-up looks after."""
    if not host.sysctls:
        return []
    conntrack = host.parts.masquerade or host.announce == "inside"
    return settings(conntrack=conntrack, persistent=host.persistent, forward=host.forward, ipv6=host.ipv6)


def how_to_set(values: Mapping[str, str]) -> str:
    """The commands that set sysctls, now and at every boot."""
    words = " ".join(f"{name}={value}" for name, value in values.items())
    return f"sysctl -w {words}, and for every boot: printf '%s\\n' {words} >> /etc/sysctl.d/90-minuteman.conf"


def is_writable(name: str) -> bool:
    """Whether this process may write a sysctl of its own namespace."""
    return os.access(_path(name), os.W_OK, effective_ids=True)


def kernel_version() -> tuple[int, int]:
    """The running kernel's version, such as ``(6, 1)``."""
    match = re.match(r"(\d+)\.(\d+)", platform.release())
    return (int(match[1]), int(match[2])) if match else (0, 0)


def read_sysctl(name: str, netns: str | None = None) -> str | None:
    """Read a sysctl, collapsing whitespace; None if it does not exist.

    Raises:
        HostSetupError: It cannot be read.
    """
    path = _path(name)

    def read() -> str | None:
        try:
            with open(path, encoding="ascii", errors="replace") as file:  # noqa: PTH123 - a file of the kernel
                return " ".join(file.read(_VALUE_MAX).split())
        except FileNotFoundError, NotADirectoryError:
            return None
        except OSError as error:
            raise HostSetupError("sysctls", f"{name} cannot be read: {error.strerror}") from error

    return in_namespace(netns, read)


def read_of_devices(conf: str, what: str, netns: str | None = None) -> dict[str, str]:
    """Read setting ``what`` of every device, ``all`` and ``default`` under ``conf`` (such as ``net.ipv4.conf``).

    Raises:
        HostSetupError: One cannot be read.
    """

    def read() -> dict[str, str]:
        devices = sorted(path.name for path in Path(_path(conf)).iterdir())
        names = [f"{conf}.{device.translate(_SWAPPED)}.{what}" for device in devices]
        return {name: value for name in names if (value := read_sysctl(name)) is not None}  # None: the device has just gone

    return in_namespace(netns, read)


def write_sysctl(name: str, value: str, netns: str | None = None) -> None:
    """Write a sysctl.

    Raises:
        HostSetupError: There is none of this name, or the kernel refused.
    """
    path = _path(name)

    def write() -> None:
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)  # without O_CREAT
            try:
                os.write(descriptor, value.encode())
            finally:
                os.close(descriptor)
        except OSError as error:
            hint = "run as root, or with CAP_NET_ADMIN; in a container /proc/sys is often read-only: set it on the host"
            if error.errno == errno.EROFS and netns is None:
                hint = f"on the host, type: {how_to_set({name: value})}"
            raise HostSetupError("sysctls", f"{name} cannot be set to {value}: {error.strerror}", hint) from error

    in_namespace(netns, write)


def _path(name: str) -> str:
    path = name.translate(_SWAPPED)
    if "\0" in path or {"", ".", ".."} & set(path.split("/")):
        raise HostSetupError("sysctls", f"{name!r} is not a valid sysctl name")
    return _ROOT + path


def step_of(journal: Journal, setting: Setting, netns: str | None = None) -> SysctlStep:
    """Create the step for a setting."""
    kind = ForwardingStep if setting.name in {_IP_FORWARD, _FORWARDING} else SysctlStep
    return kind(journal, setting, netns)


class SysctlStep:
    """The set-up step for one sysctl."""

    def __init__(self, journal: Journal, setting: Setting, netns: str | None = None) -> None:
        self._journal, self.setting, self._netns = journal, setting, netns

    @property
    def name(self) -> str:
        return f"sysctl {self.setting.name}"

    def check(self) -> Finding:
        setting = self.setting
        identity = f"sysctl.{setting.name}"
        value = read_sysctl(setting.name, self._netns)
        if value is None:
            what = f"{setting.name} does not exist: its module is not loaded, or this kernel does not have it"
            return Finding(identity, _severity_if_missing(setting.severity), what, setting.why, "load IPVS: modprobe ip_vs")
        if setting.suits(value):
            return Finding(identity, Severity.OK, f"{setting.name} is {value}", setting.why)
        fix = how_to_set({**self._prerequisites(), setting.name: setting.value})
        if setting.severity is Severity.INFO:  # nothing is known to need it, so there is nothing to fix
            return Finding(identity, Severity.INFO, f"{setting.name} is {value}", f"{setting.why}. If you need it: {fix}")
        return Finding(identity, setting.severity, f"{setting.name} is {value}", setting.why, fix, fixable=setting.is_written)

    def apply(self) -> None:
        value = read_sysctl(self.setting.name, self._netns)
        if value is not None and not self.setting.suits(value) and self.setting.is_written:
            self._journal.remember(namespace_id(self._netns), self.name, {"value": value, **self._side_effects()})
            for name, wanted in {**self._prerequisites(), self.setting.name: self.setting.value}.items():
                write_sysctl(name, wanted, self._netns)

    def undo(self) -> bool:
        """Restore the original value, unless somebody else has changed the sysctl since."""
        namespace = namespace_id(self._netns)
        before = self._journal.recall(namespace, self.name)
        if "value" not in before:
            return False
        now = read_sysctl(self.setting.name, self._netns)
        if now == self.setting.value:
            write_sysctl(self.setting.name, before["value"], self._netns)
        if now in {self.setting.value, before["value"]}:
            self._restore(before)
        self._journal.forget(namespace, self.name)
        return now == self.setting.value

    def _prerequisites(self) -> dict[str, str]:
        """Sysctls to write first, to prevent harmful side effects."""
        return {}

    def _side_effects(self) -> dict[str, str]:
        """Original values of other sysctls that change with this one but do not revert with it."""
        return {}

    def _restore(self, before: Mapping[str, str]) -> None:
        """Restore the values from :meth:`_side_effects`."""


class ForwardingStep(SysctlStep):
    """The step for ``net.ipv4.ip_forward`` or ``net.ipv6.conf.all.forwarding``. Writing them has side effects in the kernel.

    1. Enabling IPv6 forwarding removes routes from router advertisements, including the default route, and ignores further
       advertisements, unless the device's ``accept_ra`` is 2 (rt6_purge_dflt_routers in net/ipv6/route.c, ipv6_accept_ra in
       include/net/ipv6.h). So ``accept_ra`` of devices with such routes is set to 2 first, and restored last.
    2. Any change is copied to ``forwarding`` of every device (addrconf_fixup_forwarding in net/ipv6/addrconf.c,
       inet_forward_change in net/ipv4/devinet.c).
    3. Any IPv4 change sets ``conf.all.accept_redirects`` to the opposite value (inet_forward_change).
    """

    @property
    def _conf(self) -> str:
        """``net.ipv4.conf`` or ``net.ipv6.conf``."""
        return f"{self.setting.name[:8]}.conf"

    def _prerequisites(self) -> dict[str, str]:
        if self.setting.name != _FORWARDING:
            return {}
        devices = in_namespace(self._netns, _autoconfigured_devices)
        names = [f"{self._conf}.{device.translate(_SWAPPED)}.accept_ra" for device in devices]
        return {name: "2" for name in names if read_sysctl(name, self._netns) == "1"}

    def _side_effects(self) -> dict[str, str]:
        forwarding = read_of_devices(self._conf, "forwarding", self._netns)
        lost = {name: value for name, value in forwarding.items() if value != "0"}
        redirects = f"{self._conf}.all.accept_redirects"
        if self.setting.name == _IP_FORWARD and read_sysctl(redirects, self._netns) == "0":
            lost[redirects] = "0"
        return {**lost, **dict.fromkeys(self._prerequisites(), "1")}

    def _restore(self, before: Mapping[str, str]) -> None:
        # The daemon's user can write the journal and this may run as root, so ignore any other sysctl that it names.
        mine = [name for name in before if name.startswith(f"{self._conf}.")]
        # Enabling a device's forwarding removes routes too, so restore accept_ra last.
        for name in sorted(mine, key=lambda name: (name.endswith(".accept_ra"), name)):
            if read_sysctl(name, self._netns) not in {None, before[name]}:  # None: the device has gone
                write_sysctl(name, before[name], self._netns)


def _autoconfigured_devices() -> list[str]:
    """Devices in this thread's namespace that have routes from router advertisements."""
    try:
        with open("/proc/thread-self/net/ipv6_route", encoding="utf-8", errors="surrogateescape") as lines:  # noqa: PTH123 - a file of the kernel
            rows = [line.split() for line in lines]
    except FileNotFoundError:  # a kernel without IPv6
        return []
    # Ten columns; a route without a device has nine.
    return sorted({row[9] for row in rows if len(row) > 9 and int(row[8], 16) & _ROUTE_OF_ROUTER})  # noqa: PLR2004 - see above


def _severity_if_missing(severity: Severity) -> Severity:
    """A missing sysctl is at most a warning: another finding reports the cause."""
    return Severity.INFO if severity is Severity.INFO else Severity.WARNING
