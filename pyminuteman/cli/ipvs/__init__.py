"""``minuteman ipvs``: the command group and its subcommands."""

from typing import Final

import click

from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.groups import LazyGroup
from pyminuteman.cli.options import netns as netns_option

VERBS: Final = {
    "list": ("pyminuteman.cli.ipvs.list", "List services and destinations, as ipvsadm does."),
    "plan": ("pyminuteman.cli.ipvs.apply", "Show the changes that would make the table match a file."),
    "apply": ("pyminuteman.cli.ipvs.apply", "Make the services in scope match a file."),
    "export": ("pyminuteman.cli.ipvs.transfer", "Print the whole table as ipvsadm rules, JSON or TOML."),
    "import": ("pyminuteman.cli.ipvs.transfer", "Add and edit services from a file, like ipvsadm -R."),
    "watch": ("pyminuteman.cli.ipvs.watch", "Show the table with live traffic rates."),
    "drain": ("pyminuteman.cli.ipvs.drain", "Take a destination out of service without cutting connections."),
    "flush": ("pyminuteman.cli.ipvs.apply", "Remove every service in scope."),
    "zero": ("pyminuteman.cli.ipvs.settings", "Set counters to zero."),
    "timeouts": ("pyminuteman.cli.ipvs.settings", "Show or set connection timeouts."),
    "daemons": ("pyminuteman.cli.ipvs.settings", "List, start or stop connection synchronisation daemons."),
    "connections": ("pyminuteman.cli.ipvs.list", "List the kernel's connections, as ipvsadm does."),
    "info": ("pyminuteman.cli.ipvs.list", "Show the version and sizes of the kernel's IPVS."),
}


@click.group(cls=LazyGroup, table=VERBS)
@netns_option
@pass_application
def group(application: Application, *, netns: str | None) -> None:
    """Inspect and change the kernel's IPVS table. These commands need no daemon."""
    application.netns = netns
