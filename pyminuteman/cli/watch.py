"""``minuteman watch``: events as they happen."""

import json
import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any, Final

import click

from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonRefused, DaemonUnreachable
from pyminuteman.cli import exit_codes
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.columns import Plain
from pyminuteman.cli.daemon_api import ask, socket_option
from pyminuteman.cli.options import Number, Seconds, examples, output
from pyminuteman.cli.terminal import clean, err, out
from pyminuteman.controller.event_kinds import KINDS

_PAUSE_SECONDS: Final = 0.5


@click.command("watch", epilog=examples("minuteman watch --since 0 --kind member_down --count 10"))
@click.option(
    "--since",
    type=Number(0),
    metavar="ID",
    help="Start after the event with this id. Use 0 for all events that the daemon still has.",
)
@click.option(
    "--kind",
    "kinds",
    multiple=True,
    metavar="KIND",
    help=f"Show only events of this kind; repeatable. The kinds are {', '.join(sorted(KINDS))}. "
    "An event of the kind missed, which stands for events that were lost, is always shown.",
)
@click.option("--count", type=Number(1), metavar="N", help="Stop after N events.")
@click.option(
    "--wait",
    type=Seconds(0, 3600),
    default=30.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait for the daemon to come back if it stops.",
)
@socket_option
@output("table", "json")
@pass_application
def watch_command(
    application: Application,
    *,
    since: int | None,
    kinds: tuple[str, ...],
    count: int | None,
    wait: float,
    path: Path,
    form: str,
) -> int:
    """Print the daemon's events, one per line.

    The command runs until it has printed --count events or you press Ctrl-C, and then exits with 0. If the daemon restarts, the
    command waits for it. The exit code is 69 if the daemon does not come back.
    """
    for kind in kinds:
        if kind not in {*KINDS, "missed"}:  # not an error, because a newer daemon may have it
            err(f"warning: this release has no events of the kind {kind!r:.40}; 'minuteman watch --help' lists the kinds")
    events = (event for event in _events(application, path, since, wait) if not kinds or event["kind"] in {*kinds, "missed"})
    with suppress(KeyboardInterrupt):
        for event in islice(events, count):
            out(json.dumps(event) if form == "json" else event_line(event))
            sys.stdout.flush()
    return exit_codes.OK


def _events(application: Application, path: Path, since: int | None, wait: float) -> Iterator[dict[str, Any]]:
    """Yield events across daemon restarts. Give up if a reconnection ends without any event."""
    with DaemonClient(path) as client:
        _check_daemon(client)
    life, received = "", True  # the first connection has just been checked
    while True:
        with DaemonClient(path) as client:
            try:
                for event in client.events(since, life=life):
                    since = event.get("id", since)
                    if event["kind"] == "hello":
                        if life and life != event["life"]:
                            err("the daemon has restarted: its events are counted from 1 again")
                        life = event["life"]
                        continue
                    received = True
                    yield event
                why = "the daemon has ended"
            except DaemonUnreachable as error:
                why = str(error)
        if not received or not wait:
            raise DaemonUnreachable(why)
        err(f"{why}; waiting up to {wait:g} s for it to be back")
        _wait_for(application, path, wait)
        received = False


def _check_daemon(client: DaemonClient) -> None:
    """Raise unless a compatible daemon answers."""
    ask(client, "/v1/status", lambda status: status["node"]["id"])


def _wait_for(application: Application, path: Path, wait: float) -> None:
    """Wait up to ``wait`` seconds for the daemon to answer, then raise the last error."""
    end = application.clock() + wait
    while True:
        try:
            with DaemonClient(path, timeout_seconds=max(0.1, min(5.0, wait))) as client:
                _check_daemon(client)
                return
        except DaemonUnreachable, DaemonRefused:  # refused: still starting
            if application.clock() >= end:
                raise
        application.sleep(_PAUSE_SECONDS)


def event_line(event: Plain) -> str:
    """Format an event as one line."""
    return clean(f"{event.get('time', '')} {event['kind']:<14} {event.get('text', '')}".strip())
