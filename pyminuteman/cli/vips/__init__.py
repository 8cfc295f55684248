"""``minuteman vips``: the command group and its subcommands."""

from typing import Final

import click

from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.groups import LazyGroup
from pyminuteman.cli.options import netns as netns_option

VERBS: Final = {
    "list": ("pyminuteman.cli.vips.list", "List the VIPs that the daemon balances."),
    "check": ("pyminuteman.cli.vips.check", "Test whether a VIP has a working backend."),
    "show": ("pyminuteman.cli.vips.show", "Show the VIPs that sources define, without a daemon."),
    "apply": ("pyminuteman.cli.vips.apply", "Make the kernel's table match sources, without a daemon."),
}


@click.group(cls=LazyGroup, table=VERBS, default_verb="list")
@netns_option
@pass_application
def group(application: Application, *, netns: str | None) -> None:
    """List the daemon's VIPs, or show and apply VIPs on this host without a daemon. Without a subcommand, this lists them."""
    application.netns = netns
