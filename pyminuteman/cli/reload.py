"""``minuteman reload``: makes the daemon read its configuration again."""

import json
from pathlib import Path

import click

from pyminuteman.api.client import DaemonClient
from pyminuteman.cli import exit_codes
from pyminuteman.cli.daemon_api import socket_option
from pyminuteman.cli.options import output
from pyminuteman.cli.terminal import clean, err, out


@click.command("reload")
@socket_option
@output("table", "json")
def reload_command(*, path: Path, form: str) -> int:
    """Reload the daemon's configuration, and show what has changed and what needs a restart.

    It also reads the VIP files again.
    If the configuration is invalid, nothing changes. You can check it first with 'minuteman check-config'.
    """
    with DaemonClient(path) as client:
        answer = client.post("/v1/reload")
    if form == "json":
        out(json.dumps(answer, indent=2))
        return exit_codes.OK
    changes, restart, remarks = (
        [clean(str(line)) for line in (answer.get(name, ()) if isinstance(answer, dict) else ())]
        for name in ("changes", "restart", "remarks")
    )
    out("".join(f"{line}\n" for line in (*changes, *(f"{line} (takes a restart)" for line in restart))))
    err(remarks)
    if not (changes or restart):
        err("nothing has changed")
    return exit_codes.OK
