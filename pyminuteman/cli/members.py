"""``minuteman members``: the command group, and the options of ``members run``."""

from __future__ import annotations

import signal
import socket
from typing import Any, Final, cast

import click

from pyminuteman.addresses import GOSSIP_PORT, Contact, Endpoint, parse_contact
from pyminuteman.cli.groups import LazyGroup
from pyminuteman.cli.options import PATH, examples, output

_HELP: Final = f"""{examples("minuteman members run --bind 10.0.0.1 --contact 10.0.0.2 --key-file cluster.key")}
\b
With -o json, one line per event:
  {{"time_ns": 1700000000000000000, "event": "suspect", "node": "32 hexadecimal digits",
   "name": "web1", "address": "10.0.0.1:{GOSSIP_PORT}"}}
event is up, suspect, unheard, down, left, updated or conflict; the first line is this node's own up.
\b
Signals, once the node runs; before that, HUP and USR1 wait or are ignored:
  TERM, INT   leave the cluster, and end; the second time, end at once
  HUP         read the key file again; an invalid one changes nothing
  USR1        print the state, as a line of JSON
"""


class EndpointType(click.ParamType[Endpoint]):
    """ADDRESS:PORT, or an address with the default port."""

    name = "ADDRESS:PORT"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Endpoint:
        if isinstance(value, Endpoint):
            return value
        try:
            return Endpoint.parse(value, default_port=GOSSIP_PORT)
        except ValueError as error:
            self.fail(
                f"{error}; accepted are 10.0.0.1:{GOSSIP_PORT}, [fd00::1]:{GOSSIP_PORT}, and either without port",
                param,
                ctx,
            )


class ContactType(click.ParamType[Contact]):
    """ADDRESS:PORT or NAME:PORT, or either without the port."""

    name = "ADDRESS:PORT"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Contact:
        if not isinstance(value, str):
            return cast("Contact", value)
        try:
            return parse_contact(value, default_port=GOSSIP_PORT)
        except ValueError:
            self.fail(f"{value!r} is neither ADDRESS:PORT nor NAME:PORT, such as 10.0.0.1:{GOSSIP_PORT}", param, ctx)


class TagType(click.ParamType[tuple[str, str]]):
    """NAME=VALUE."""

    name = "NAME=VALUE"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> tuple[str, str]:
        if isinstance(value, tuple):
            return value
        name, equals, text = str(value).partition("=")
        if not name or not equals:
            self.fail(f"{value!r} is not NAME=VALUE, as in zone=east", param, ctx)
        return name, text


VERBS: Final = {
    "list": ("pyminuteman.cli.members_list", "The members of the cluster that the daemon is in."),
    "forget": ("pyminuteman.cli.members_forget", "Forget a dead member, and remove what only it claimed."),
    "run": ("pyminuteman.cli.members", "Join a cluster and print membership events."),
}


@click.group(cls=LazyGroup, table=VERBS, default_verb="list")
def group() -> None:
    """The members of the cluster. Without a command: list them."""


@click.command("run", epilog=_HELP)
@click.option("--name", default=socket.gethostname, show_default="the host's", help="The node's name: 1 to 64 bytes.")
@click.option(
    "--bind",
    type=EndpointType(),
    required=True,
    help=f"Where to listen, UDP and TCP; port {GOSSIP_PORT} by default, 0 for a free one.",
)
@click.option("--advertise", type=EndpointType(), help="Where others reach this node, if not at --bind.")
@click.option("--dual-stack", is_flag=True, help="With --bind [::]: IPv4 as well.")
@click.option("--contact", "contacts", type=ContactType(), multiple=True, help="A member to join; repeatable.")
@click.option(
    "--key-file",
    type=PATH,
    metavar="FILE",
    help="The cluster's keys.",
)
@click.option("--cluster", default="minuteman", show_default=True, metavar="NAME", help="The cluster's name.")
@click.option("--insecure", is_flag=True, help="Run without a key although others can reach this node.")
@click.option("--state-dir", type=PATH, metavar="DIRECTORY", help="Keeps the node's id and the members that it knew.")
@click.option(
    "--profile",
    type=click.Choice(["lan", "wan", "local"]),
    default="lan",
    show_default=True,
    help="The protocol's timing profile.",
)
@click.option("--tag", "tags", type=TagType(), multiple=True, help="Published to the others; repeatable.")
@click.option("--address", "addresses", multiple=True, metavar="ADDRESS", help="Another address of this host; repeatable.")
@click.option(
    "--priority",
    type=click.Choice(["normal", "realtime"]),
    default="normal",
    show_default=True,
    help="realtime keeps heartbeats on time on a busy machine; needs CAP_SYS_NICE.",
)
@output("text", "json")
def run_command(*, form: str, tags: tuple[tuple[str, str], ...], priority: str, **options: Any) -> int:
    """Join a cluster without balancing, and print membership events."""
    # Ignore these before and after the node handles them: a state request from monitoring must not kill the process.
    for number in (signal.SIGHUP, signal.SIGUSR1):
        signal.signal(number, signal.SIG_IGN)

    import trio  # noqa: PLC0415 - slow to import, and --help does not need it

    from pyminuteman.cli.members_run import NodeProgram  # noqa: PLC0415

    program = NodeProgram(as_json=form == "json", realtime=priority == "realtime", tags=dict(tags), **options)
    return trio.run(program.run)
