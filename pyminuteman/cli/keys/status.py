"""``minuteman keys status``: which node has and uses which key."""

import json
from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from pyminuteman._util.strings import counted
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonUnreachable
from pyminuteman.cli.columns import aligned
from pyminuteman.cli.daemon_api import socket_option
from pyminuteman.cli.keys.holders import Holder, expected, holders
from pyminuteman.cli.options import output
from pyminuteman.cli.terminal import err, out


@click.command("status")
@socket_option
@output("table", "json")
def status_command(*, path: Path, form: str) -> None:
    """Show the id of the key that each node encrypts with, and the ids of the other keys that it can decrypt with.

    For a node that is unreachable, the command shows what it last reported.
    """
    try:
        with DaemonClient(path) as client:
            nodes = holders(client)
    except DaemonUnreachable:
        err("to make a key file, which needs no daemon: minuteman keys generate --output FILE")
        raise
    if form == "json":
        rows = [
            {"id": node.id, "name": node.name, "status": node.status, "uses": node.uses or None, "holds": list(node.keys)}
            for node in nodes
        ]
        out(json.dumps({"version": 1, "nodes": rows}, indent=2))
        return
    rows_ = [("NODE", "STATUS", "USES", "ALSO HAS")]
    rows_ += [
        (node.label + ("*" if node.is_local else ""), node.status, node.uses or "-", " ".join(node.keys[1:])) for node in nodes
    ]
    out("\n".join(aligned(rows_)))
    err(_summary(expected(nodes)))


def _summary(nodes: Sequence[Holder]) -> Iterator[str]:
    """A line for each key: how many use it, and who lacks it."""
    keys = dict.fromkeys(key for node in nodes for key in node.keys)
    if not keys:
        yield "this cluster has no keys"
    for key in keys:
        lacking = [str(node) for node in nodes if key not in node.keys]
        yield f"{key}: used by {counted(sum(node.uses == key for node in nodes), 'node')}" + (
            f"; lacked by {', '.join(lacking)}" if lacking else "; all nodes have it"
        )
