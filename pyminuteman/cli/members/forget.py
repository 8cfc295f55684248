"""``minuteman members forget``: removes a dead member from the cluster."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import click

from pyminuteman.api.client import DaemonClient
from pyminuteman.cli import completion, exit_codes
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.daemon_api import ask, socket_option
from pyminuteman.cli.options import examples
from pyminuteman.cli.options import yes as yes_option
from pyminuteman.cli.terminal import clean, err


@click.command("forget", epilog=examples("minuteman members forget web2"))
@click.argument("node", shell_complete=completion.node)
@yes_option
@socket_option
@pass_application
def forget_command(application: Application, *, node: str, yes: bool, path: Path) -> int:
    """Make all nodes forget a member that is down or has left. Give its name or its id.

    The VIPs and backends that only this member published are removed, and other machines may then use its addresses. If it
    comes back, it becomes a member again.
    """

    def name_of(answer: Any) -> str:
        return next((str(member["label"]) for member in answer["members"] if member["id"] == node.lower()), node)

    with DaemonClient(path) as client:
        _, name = ask(client, "/v1/members", name_of)
        confirm_removal(application, client, name, f"forget {name}", yes=yes)
        client.post("/v1/forget", {"node": node})
    err(f"{name} is forgotten")
    return exit_codes.OK


def confirm_removal(application: Application, client: DaemonClient, name: str, action: str, *, yes: bool) -> None:
    """Name the VIPs that go with a member, and ask unless ``yes``.

    Raises:
        Refused: There is no terminal, or the answer was no.
    """

    def only_its(answer: Any) -> list[str]:
        return [vip["vip"] for vip in answer["vips"] if vip["claimed_by"] == [name]]

    _, vips = ask(client, "/v1/backends", only_its)
    application.confirm(vips, f"{action}, and remove the VIPs that only it defines", yes=yes)
    for vip in vips if yes else ():
        err(clean(f"{vip} will be removed, because only {name} defines it"))
