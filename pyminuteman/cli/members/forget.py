"""``minuteman members forget``: removes a dead member from the cluster."""

import re
import shlex
from pathlib import Path
from typing import Any

import click

from pyminuteman.api.client import DaemonClient
from pyminuteman.cli import completion, exit_codes
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.daemon_api import ask, socket_option
from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.cli.options import examples
from pyminuteman.cli.options import yes as yes_option
from pyminuteman.cli.terminal import clean, err


@click.command("forget", epilog=examples("minuteman members forget web2"))
@click.argument("node", shell_complete=completion.node)
@yes_option
@socket_option
@pass_application
def forget_command(application: Application, *, node: str, yes: bool, path: Path) -> int:
    """Make all nodes forget a member that this node does not hear. Give its name or its id.

    The VIPs and backends that only this member published are removed, and other machines may then use its addresses. If it
    comes back, it becomes a member again. A name that a live node shares means the dead one.
    """
    with DaemonClient(path) as client:
        name = _label_of(client, node)
        if name is not None:
            confirm_removal(application, client, name, f"forget {name}", yes=yes)
        client.post("/v1/forget", {"node": node})
    err(f"{name or node} is forgotten")
    return exit_codes.OK


def _label_of(client: DaemonClient, node: str) -> str | None:
    """The label of the node that the daemon will choose, so that the question names the right VIPs.

    None means that no VIP can go: the node is alive, is unknown, or is replaced and defines nothing.

    Raises:
        Stopped: Several absent nodes have this name.
    """

    def members(answer: Any) -> list[tuple[str, str, str, str]]:
        return [(member["id"], member["name"], member["label"], member["status"]) for member in answer["members"]]

    def claimants(answer: Any) -> set[str]:
        return {label for vip in answer["vips"] for label in vip["claimed_by"]}

    _, listed = ask(client, "/v1/members", members)
    by_id = [label for identity, _, label, _ in listed if identity == node.lower()]
    absent = [label for _, name, label, status in listed if node in {name, label} and status != "alive"]
    # A node that another has replaced is not listed, and only its claims show its label.
    unlisted = ask(client, "/v1/backends", claimants, backend="")[1] - {label for _, _, label, _ in listed}
    found = by_id or absent or sorted(label for label in unlisted if _is_label_of(label, node))
    if len(found) > 1:
        raise Stopped(f"{len(found)} absent nodes are called {node}: use one of {', '.join(map(shlex.quote, found))}")
    return found[0] if found else None


def _is_label_of(label: str, node: str) -> bool:
    """Whether a label, such as ``web1 (8c0e1a2b)``, belongs to this name or id."""
    if label in {node, node.lower()}:
        return True
    match = re.fullmatch(r"(.*) \(([0-9a-f]{8,})\)", label)
    return match is not None and (node == match[1] or node.lower().startswith(match[2]))


def confirm_removal(application: Application, client: DaemonClient, name: str, action: str, *, yes: bool) -> None:
    """Name the VIPs that go with a member, and ask unless ``yes``.

    Raises:
        Refused: There is no terminal, or the answer was no.
    """

    def only_its(answer: Any) -> list[str]:
        return [vip["vip"] for vip in answer["vips"] if vip["claimed_by"] == [name]]

    _, vips = ask(client, "/v1/backends", only_its, backend="")
    application.confirm(vips, f"{action}, and remove the VIPs that only it defines", yes=yes)
    for vip in vips if yes else ():
        err(clean(f"{vip} will be removed, because only {name} defines it"))
