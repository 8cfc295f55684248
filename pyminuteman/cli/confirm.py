"""``minuteman confirm``: applies changes that the daemon holds back."""

import json
from pathlib import Path
from typing import Any

import click

from pyminuteman.api.client import DaemonClient
from pyminuteman.cli import exit_codes
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.daemon_api import ask, socket_option
from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.cli.options import dry_run, output, yes
from pyminuteman.cli.status import held_back
from pyminuteman.cli.terminal import clean, err, out


@click.command("confirm")
@click.option(
    "--namespace", metavar="NAME", help="Confirm only the changes in this network namespace. Use '' for the host's own."
)
@dry_run
@yes
@socket_option
@output("table", "json")
@pass_application
def confirm_command(application: Application, *, namespace: str | None, dry_run: bool, yes: bool, path: Path, form: str) -> int:
    """Apply changes that this node or others hold back because they would remove too much.

    The command shows the changes and asks first. If they are no longer the same when you answer, it applies nothing. You
    confirm once, on any host: the other nodes follow, and so does a node that is away at the moment.
    """

    def view(status: Any) -> tuple[list[dict[str, Any]], set[str]]:
        return held_back(status), {kernel["namespace"] for kernel in status["kernel"]}

    with DaemonClient(path) as client:
        _, (held, known) = ask(client, "/v1/status", view)
        if namespace is not None and namespace not in known:
            msg = f"the daemon has no network namespace {namespace!r}; it has {', '.join(map(repr, sorted(known))) or 'none'}"
            raise Stopped(msg)
        held = [plan for plan in held if namespace in {None, plan["namespace"]}]
        lines = [line for plan in held for line in _describe(plan)]
        if not held:
            err("nothing is held back")
        elif not dry_run:
            application.confirm(lines, "apply these changes", yes=yes)
            for plan in held:
                client.post("/v1/confirm", {"namespace": plan["namespace"], "id": plan["id"]})
    if form == "json":
        out(json.dumps({"version": 1, "dry_run": dry_run, "confirmed": [] if dry_run else held, "held_back": held}, indent=2))
    else:
        out("".join(f"{'held back' if dry_run else 'confirmed'}: {clean(line)}\n" for line in lines))
    return exit_codes.OK


def _describe(held: dict[str, Any]) -> list[str]:
    where = held["namespace"] or "this host"
    if held.get("elsewhere"):
        where = "other hosts"
    return [f"{where}: removes {held['text']}", *(f"{where}: {service}" for service in held["services"])]
