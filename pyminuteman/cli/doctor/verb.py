"""``minuteman doctor``: checks this host for what VIPs need, and sets it up."""

import os
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import click
from click.core import ParameterSource

from pyminuteman._system.fips import require_blake2
from pyminuteman._util.strings import counted
from pyminuteman.addresses import GOSSIP_PORT, Endpoint, parse_contact
from pyminuteman.cli import exit_codes
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.config_options import config_file, settings
from pyminuteman.cli.doctor.config import (
    check_configuration,
    host_check_options,
    options_of,
    read,
    suggest_sources,
    unless_missing,
)
from pyminuteman.cli.doctor.host_ports import undo_host_ports
from pyminuteman.cli.options import PATH, Number, Seconds, examples, netns, output
from pyminuteman.cli.terminal import clean, err, out, out_json, wants_color
from pyminuteman.config.settings import Configuration
from pyminuteman.doctor.diagnosis import examine, fix, undo
from pyminuteman.errors import ConfigurationError
from pyminuteman.host.announcing.announcements import DEVICE
from pyminuteman.host.findings import Finding, Severity

_COLORS: Final = {Severity.OK: "green", Severity.INFO: "blue", Severity.WARNING: "yellow", Severity.ERROR: "red"}


def _endpoint(_context: click.Context, _parameter: click.Parameter, text: Any) -> Any:
    try:
        if isinstance(text, tuple):
            return tuple(parse_contact(contact, default_port=GOSSIP_PORT) for contact in text)
        return None if text is None else Endpoint.parse(text, default_port=GOSSIP_PORT)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error


@click.command("doctor", epilog=examples("minuteman doctor --all", "sudo minuteman doctor --fix"))
@config_file
@settings
@click.option("--no-config", is_flag=True, help="Ignore the daemon's configuration.")
@click.option("--fix", "fixing", is_flag=True, help="Repair the problems that can be repaired automatically.")
@click.option("--undo", "undoing", is_flag=True, help="Undo what --fix and the daemon have changed on this host.")
@click.option("--all", "everything", is_flag=True, help="Also show checks that passed.")
@netns
@click.option(
    "--device", default=DEVICE, show_default=True, metavar="NAME", help="The network device that holds the VIP addresses."
)
@click.option("--announce", type=click.Choice(["address", "route", "none"]), default="address", show_default=True,
              help="How this host accepts packets for VIP addresses.")  # fmt: skip
@click.option("--masquerade", type=click.Choice(["auto", "nft", "iptables", "none"]), default="auto", show_default=True,
              help="The tool that masquerades connections.")  # fmt: skip
@click.option("--guard/--no-guard", default=True, show_default=True, help="Block the host's own ports on VIP addresses.")
@click.option(
    "--bypass/--no-bypass", default=True, show_default=True, help="Exempt VIP addresses from other programs' host-port rules."
)
@click.option("--sysctls/--no-sysctls", default=True, show_default=True, help="Set the sysctls that VIPs need.")
@click.option("--forward", is_flag=True, help="Assume that this host forwards connections of other machines or containers.")
@click.option("--routed", is_flag=True, help="Assume that some VIPs use direct routing or a tunnel.")
@click.option("--ipv6", is_flag=True, help="Assume that some VIPs have IPv6 addresses.")
@click.option("--scheduler", "schedulers", multiple=True, default=("rr", "wlc"), show_default=True, metavar="NAME",
              help="Check that the kernel has this scheduler; repeatable.")  # fmt: skip
@click.option("--bind", metavar="ADDRESS[:PORT]", callback=_endpoint, help=f"The gossip port; {GOSSIP_PORT} by default.")
@click.option("--contact", "contacts", multiple=True, metavar="ADDRESS[:PORT]", callback=_endpoint,
              help="Check that this member can be reached; repeatable.")  # fmt: skip
@click.option("--cluster", default="minuteman", show_default=True, metavar="NAME", help="The cluster's name.")
@click.option("--key-file", type=PATH, metavar="FILE", help="The file with the cluster's key.")
@click.option("--insecure", is_flag=True, help="Assume that the cluster has no key.")
@click.option("--state-directory", type=PATH, metavar="DIR", default="/var/lib/minuteman", show_default=True,
              help="The daemon's state directory; --fix records its changes there.")  # fmt: skip
@click.option(
    "--api-socket",
    type=PATH,
    metavar="FILE",
    default="/run/minuteman/api.sock",
    show_default=True,
    help="The path of the daemon's API socket.",
)
@click.option("--nodes", type=Number(0, 100_000), default=0, metavar="N", help="How many nodes the cluster has.")
@click.option("--timeout", "timeout_seconds", type=Seconds(0.05, 60), default=1.0, show_default=True, metavar="SECONDS",
              help="Timeout for each attempt to reach a member.")  # fmt: skip
@output("text", "json")
@pass_application
def doctor_command(application: Application, /, **options: Any) -> int:
    """Check that this host has everything that VIPs need. With --fix, repair what is missing.

    The daemon's configuration and the options below decide what is required.
    """
    if options["fixing"] and options["undoing"]:
        raise click.UsageError("give --fix or --undo, not both")
    if options["insecure"] and options["key_file"]:
        raise click.UsageError("give --key-file or --insecure, not both")
    require_blake2()
    path, configuration = _configuration(options)
    if isinstance(configuration, ConfigurationError) and (options["fixing"] or options["undoing"]):
        raise configuration
    check_options = host_check_options(_merged(options, configuration if isinstance(configuration, Configuration) else None))
    if options["undoing"]:
        undone = [*undo_host_ports(check_options.state_directory, check_options.netns), *undo(check_options)]
        err([f"undone: {name}" for name in undone] or "there was nothing to undo")
        return exit_codes.OK
    done = fix(check_options) if options["fixing"] else []
    findings = [*check_configuration(path, configuration), *suggest_sources(configuration), *examine(check_options)]
    if options["form"] == "json":
        out_json({"version": 1, "fixed": done}, "findings", (finding.plain() for finding in findings))
    else:
        err([f"done: {line}" for line in done])
        is_other_user = _is_other_user(check_options.state_directory)
        _show(
            [finding for finding in findings if finding.ok or not (is_other_user and finding.id.startswith("files."))],
            everything=options["everything"],
            color=wants_color(sys.stdout, no_color=application.no_color),
        )
        if is_other_user:
            err("this user cannot check everything, such as the daemon's files. Run: sudo minuteman doctor")
    return _exit_code(findings)


def _is_other_user(directory: Path | None) -> bool:
    """Whether this user is neither root nor the daemon's. Then unreadable daemon files are expected, not a fault."""
    try:
        return directory is not None and os.geteuid() not in {0, directory.stat().st_uid}
    except OSError:
        return False


def _configuration(options: dict[str, Any]) -> tuple[Path | None, Configuration | ConfigurationError | None]:
    """The configuration's path and the result of reading it. A missing default file is ignored."""
    is_default = click.get_current_context().get_parameter_source("path") is ParameterSource.DEFAULT
    path: Path | None = options["path"]
    if options["no_config"]:
        if not is_default or options["overrides"]:
            raise click.UsageError("--no-config cannot be combined with --config or --set")
        path = None
    elif is_default and path is not None:
        path = unless_missing(path)
    return path, read(path, options["overrides"])


def _merged(options: dict[str, Any], config: Configuration | None) -> dict[str, Any]:
    """Merge options: the command line wins over the configuration, which wins over defaults."""
    merged = {"api_tcp": None, "dns_bind": None, "namespaces": None} | options
    if config is not None:
        context = click.get_current_context()
        given = {name for name in options if context.get_parameter_source(name) is not ParameterSource.DEFAULT}
        if given & {"key_file", "insecure"}:  # either option overrides both settings
            given |= {"key_file", "insecure"}
        merged |= {name: value for name, value in options_of(config).items() if name not in given}
    return merged


def _exit_code(findings: Sequence[Finding]) -> int:
    wrong = [finding for finding in findings if finding.severity is Severity.ERROR or (finding.fixable and not finding.ok)]
    if not wrong:
        return exit_codes.OK
    if any(finding.id == "rights.net_admin" for finding in wrong):
        return exit_codes.NOT_PERMITTED
    return exit_codes.CHANGES if all(finding.fixable for finding in wrong) else exit_codes.FAILED


def _show(findings: Sequence[Finding], *, everything: bool, color: bool) -> None:
    for finding in findings:
        if finding.ok and not everything and not (finding.severity is Severity.INFO and finding.fix):
            continue
        word = click.style(f"{finding.severity.value:<7}", fg=_COLORS[finding.severity], bold=None if finding.ok else True)
        lines = [f"{word}  {clean(finding.what)}  [{finding.id}]"]
        if not finding.ok or everything:
            lines.append(f"         why: {clean(finding.why)}")
        if finding.fix:
            lines.append(f"         fix: {clean(finding.fix)}{'  (--fix does it)' if finding.fixable else ''}")
        out("\n".join(lines), color=color)
    counts = Counter(finding.severity for finding in findings)
    parts = [f"{counts[severity]} {severity.value}" for severity in reversed(Severity) if counts[severity]]
    err(f"{counted(len(findings), 'finding')}: {', '.join(parts)}" + ("" if everything else "; --all shows passed checks too"))
