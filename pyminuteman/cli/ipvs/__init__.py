"""``minuteman ipvs``: the command group and its subcommands."""

from __future__ import annotations

from typing import Final

import click

from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.groups import LazyGroup
from pyminuteman.cli.options import netns as netns_option

VERBS: Final = {
    "list": ("pyminuteman.cli.ipvs.list", "Services and destinations, in ipvsadm's columns."),
    "plan": ("pyminuteman.cli.ipvs.apply", "Show what would make the table equal to a file."),
    "apply": ("pyminuteman.cli.ipvs.apply", "Make the table, in scope, equal to a file."),
    "export": ("pyminuteman.cli.ipvs.transfer", "The whole table, as ipvsadm -Sn prints it, or as JSON or TOML."),
    "import": ("pyminuteman.cli.ipvs.transfer", "Add and edit services from a file: ipvsadm -R, but all or nothing."),
    "watch": ("pyminuteman.cli.ipvs.watch", "A live table with rates."),
    "drain": ("pyminuteman.cli.ipvs.drain", "Take a destination out of service without cutting connections."),
    "flush": ("pyminuteman.cli.ipvs.apply", "Remove every service in scope."),
    "zero": ("pyminuteman.cli.ipvs.settings", "Set counters to zero."),
    "timeouts": ("pyminuteman.cli.ipvs.settings", "Show or set connection timeouts."),
    "daemons": ("pyminuteman.cli.ipvs.settings", "The connection synchronisation daemons: list, start, stop."),
    "connections": ("pyminuteman.cli.ipvs.list", "The kernel's connection table, in ipvsadm's columns."),
    "info": ("pyminuteman.cli.ipvs.list", "Version and sizes of the kernel's IPVS."),
}


@click.group(cls=LazyGroup, table=VERBS)
@netns_option
@pass_application
def group(application: Application, *, netns: str | None) -> None:
    """The kernel's IPVS table."""
    application.netns = netns
