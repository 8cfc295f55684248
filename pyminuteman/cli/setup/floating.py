"""Finds out whether this host can hold a floating address, and makes it forward, which the daemon does not do by itself."""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from pyminuteman.cli.setup import choices, machine, texts
from pyminuteman.cli.setup.outcome import Outcome, say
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


def prepare(config: Configuration, outcome: Outcome) -> None:
    """Make the host forward for the families of its floating addresses."""
    floating, state_directory = config.host.floating, config.node.state_directory
    if not floating:
        return
    for address in sorted(used_by_others(read_addresses(config.host.device), floating)):
        say(
            f"This host has {address} already, probably from a program such as keepalived. "
            "The nodes leave the address alone until that program gives it up on all hosts."
        )
    if not config.host.sysctls:  # the operator looks after them
        return
    if any(":" not in address for address in floating):
        _forward("IPv4", "net.ipv4.ip_forward", state_directory, outcome)
    if any(":" in address for address in floating):
        _forward("IPv6", "net.ipv6.conf.all.forwarding", state_directory, outcome)
    if not has_transparent_proxy():
        _inherit_marks(state_directory, outcome)


def report_left_to_do(config: Configuration, path: Path, outcome: Outcome) -> None:
    """Say what :func:`prepare` would have changed, for a configuration whose author looks after the host."""
    for reason in dict.fromkeys(filter(None, map(why_not_forwarding, config.host.floating))):
        outcome.problem(
            f"Forwarding is left alone, because this command did not write {path}. "
            f"To hold a floating address, it must be on: {reason}"
        )


def _forward(family: str, name: str, state_directory: Path, outcome: Outcome) -> None:
    """The set-up goes on after a failure: the node works for this host's own clients, and another node holds the address."""
    (setting,) = (setting for setting in sysctls.settings(forward=True, ipv6=True) if setting.name == name)
    found = sysctls.step_of(Journal(), setting).check()
    if machine.is_container():  # its /proc/sys is read-only, and its /etc/sysctl.d is not the host's
        if not found.ok:
            outcome.problem(f"To hold a floating address, the host must forward {family}. On the host, type: {found.fix}")
        return
    try:
        _switch_on(setting, state_directory, outcome)
    except (HostSetupError, OSError) as error:
        outcome.failures.append(
            f"{family} forwarding, which a floating address needs, could not be switched on ({error}). "
            f"As root, type: {found.fix}"
        )
        return
    path = machine.SYSCTLS / f"90-minuteman-forward-{family.lower()}.conf"
    try:
        # It is written even if the host forwards already, because whoever switched that on may not do so at the next boot.
        is_new = machine.create(path, texts.sysctls({**_router_advertisements(family), name: "1"}))
    except OSError as error:  # the VIPs work, and a host whose /etc is read-only gets its sysctls in another way
        outcome.problem(f"This host forwards {family} only until its next boot ({error}). Set {name} = 1 at every boot.")
        return
    outcome.changed |= is_new
    if is_new or not found.ok:
        say(f"This host forwards {family}, now and at every boot ({path}). Its firewall should limit what it forwards.")
    for other in machine.files_that_switch_off(name, after=path):
        outcome.problem(
            f"{other} sets {name} to 0 at every boot, and then this host cannot hold the address. Remove that line."
        )


def _switch_on(setting: sysctls.Setting, state_directory: Path, outcome: Outcome) -> None:
    before = sysctls.read_sysctl(setting.name)
    if before is not None and not setting.suits(before):
        machine.make_state_directory(state_directory)
        sysctls.step_of(Journal(state_directory), setting).apply()
        outcome.changed = True


def _inherit_marks(state_directory: Path, outcome: Outcome) -> None:
    """The daemon sets this by itself, but not under systemd or in a container."""
    values = {INHERITED_MARKS.name: INHERITED_MARKS.value}
    with suppress(HostSetupError, OSError):
        if not machine.is_container():
            _switch_on(INHERITED_MARKS, state_directory, outcome)
            outcome.changed |= machine.create(machine.SYSCTLS / "90-minuteman-forward-replies.conf", texts.sysctls(values))
            return
    say(f"To let this host's servers see their clients' addresses, type on the host: {sysctls.how_to_set(values)}")


def _router_advertisements(family: str) -> dict[str, str]:
    """The settings without which the host would lose its IPv6 default route at the next boot: see ``ForwardingStep``."""
    if family != "IPv6":
        return {}
    return {name: value for name, value in sysctls.read_of_devices("net.ipv6.conf", "accept_ra").items() if value == "2"}
