"""Finds out whether this host can hold a floating address, and makes it forward, which the daemon does not do by itself."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from pyminuteman.cli.setup import choices, machine, texts
from pyminuteman.config.settings import Configuration
from pyminuteman.errors import ConfigurationError
from pyminuteman.host import sysctls
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.floating.forwarding import why_not_forwarding
from pyminuteman.host.floating.lan import all_devices, find_lan, why_unusable
from pyminuteman.host.floating.leases import read_addresses, used_by_others
from pyminuteman.host.journal import Journal
from pyminuteman.host.options import DEVICE
from pyminuteman.host.way_back.routes import has_transparent_proxy
from pyminuteman.host.way_back.settings import INHERITED_MARKS


def why_not(address: str) -> str:
    """Why this host cannot hold an address; empty if it can."""
    present = read_addresses(DEVICE)
    if choices.is_hosts_own(address, present):
        return "it is this host's own address"
    lan = find_lan(address, present, {device.index: device for device in all_devices()})
    # The second sentence says how to correct the configuration, which is not written yet.
    return why_unusable(address, lan, present).partition(". ")[0]


def require_usable(addresses: Sequence[str]) -> None:
    """Check the addresses of ``--floating``.

    Raises:
        ConfigurationError: This host cannot hold one of them.
    """
    for address in addresses:
        if reason := why_not(address):
            text = f"{address} cannot float, because {reason}. Choose a free address of the hosts' LAN; nothing was changed"
            raise ConfigurationError(None, "--floating", text)


def prepare(config: Configuration) -> Iterator[str]:
    """Make the host forward for the families of its floating addresses, and yield what the user should know."""
    floating = config.host.floating
    if not floating:
        return
    for address in sorted(used_by_others(read_addresses(config.host.device), floating)):
        yield (
            f"This host has {address} already, probably from a program such as keepalived. "
            "The nodes leave the address alone until that program gives it up on all hosts."
        )
    if not config.host.sysctls:  # the operator looks after them
        return
    if any(":" not in address for address in floating):
        yield from _forward("IPv4", "net.ipv4.ip_forward", config.node.state_directory)
    if any(":" in address for address in floating):
        yield from _forward("IPv6", "net.ipv6.conf.all.forwarding", config.node.state_directory)
    if not has_transparent_proxy():
        yield from _inherit_marks(config.node.state_directory)


def left_to_do(config: Configuration, path: Path) -> Iterator[str]:
    """What :func:`prepare` would have changed, for a configuration whose author looks after the host."""
    for reason in dict.fromkeys(filter(None, map(why_not_forwarding, config.host.floating))):
        yield (
            f"Forwarding is left alone, because this command did not write {path}. "
            f"To hold a floating address, it must be on: {reason}"
        )


def _forward(family: str, name: str, state_directory: Path) -> Iterator[str]:
    """A failure does not stop the set-up: the node works for this host's own clients, and another node holds the address."""
    (setting,) = (setting for setting in sysctls.settings(forward=True, ipv6=True) if setting.name == name)
    found = sysctls.step_of(Journal(), setting).check()
    if machine.is_container():  # its /proc/sys is read-only, and its /etc/sysctl.d is not the host's
        if not found.ok:
            yield f"To hold a floating address, the host must forward {family}. On the host, type: {found.fix}"
        return
    path = machine.SYSCTLS / f"90-minuteman-forward-{family.lower()}.conf"
    try:
        if not found.ok:
            machine.make_state_directory(state_directory)
            sysctls.step_of(Journal(state_directory), setting).apply()
        # It is written even if the host forwards already, because whoever switched that on may not do so at the next boot.
        is_new = machine.create(path, texts.sysctls({**_router_advertisements(family), name: "1"}))
    except (HostSetupError, OSError) as error:
        fix = found.fix or sysctls.how_to_set({name: "1"})
        yield (
            f"Problem: {family} forwarding, which a floating address needs, could not be set up ({error}). As root, type: {fix}"
        )
        return
    if is_new or not found.ok:
        yield f"This host forwards {family}, now and at every boot ({path}). Its firewall should limit what it forwards."
    for other in machine.files_that_switch_off(name, after=path):
        yield f"Problem: {other} sets {name} to 0 at every boot, and then this host cannot hold the address. Remove that line."


def _inherit_marks(state_directory: Path) -> Iterator[str]:
    """The daemon sets this by itself, but not under systemd or in a container."""
    values = {INHERITED_MARKS.name: INHERITED_MARKS.value}
    with suppress(HostSetupError, OSError):
        if not machine.is_container():
            machine.make_state_directory(state_directory)
            sysctls.step_of(Journal(state_directory), INHERITED_MARKS).apply()
            machine.create(machine.SYSCTLS / "90-minuteman-forward-replies.conf", texts.sysctls(values))
            return
    yield f"To let this host's servers see their clients' addresses, type on the host: {sysctls.how_to_set(values)}"


def _router_advertisements(family: str) -> dict[str, str]:
    """The settings without which the host would lose its IPv6 default route at the next boot: see ``ForwardingStep``."""
    if family != "IPv6":
        return {}
    return {name: value for name, value in sysctls.read_of_devices("net.ipv6.conf", "accept_ra").items() if value == "2"}
