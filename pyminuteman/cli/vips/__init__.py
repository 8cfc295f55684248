"""``minuteman vips``: the command group and its subcommands."""

from __future__ import annotations

from typing import Final

import click

from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.groups import LazyGroup
from pyminuteman.cli.options import netns as netns_option

VERBS: Final = {
    "list": ("pyminuteman.cli.vips.list", "The VIPs that the daemon balances."),
    "check": ("pyminuteman.cli.vips.check", "Whether a VIP has a working backend, as an exit code."),
    "show": ("pyminuteman.cli.vips.show", "The VIPs that sources define, and the resulting services."),
    "apply": ("pyminuteman.cli.vips.apply", "Make the kernel's table equal to them; with --watch, keep it so."),
}


@click.group(cls=LazyGroup, table=VERBS, default_verb="list")
@netns_option
@pass_application
def group(application: Application, *, netns: str | None) -> None:
    """VIPs of the daemon (listed without a command), and of this host alone."""
    application.netns = netns
