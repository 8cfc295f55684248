"""``minuteman members``: the command group, and the options of ``members run``."""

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
The event is up, suspect, unheard, down, left, updated or conflict.
The first line is the up event of this node itself.
\b
Signals (HUP and USR1 are delayed or ignored until the node is running):
  TERM, INT   leave the cluster and exit; a second signal exits at once
  HUP         read the key file again; if it is invalid, nothing changes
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
                f"{error}; write it as 10.0.0.1:{GOSSIP_PORT} or [fd00::1]:{GOSSIP_PORT}, where the port is optional",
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
    "list": ("pyminuteman.cli.members.list", "List the members of the daemon's cluster."),
    "forget": ("pyminuteman.cli.members.forget", "Forget a dead member, and the VIPs that only it published."),
    "run": ("pyminuteman.cli.members.verbs", "Join a cluster and print membership events."),
}


@click.group(cls=LazyGroup, table=VERBS, default_verb="list")
def group() -> None:
    """Show and manage the members of the cluster. Without a subcommand, this lists them."""


@click.command("run", epilog=_HELP)
@click.option("--name", default=socket.gethostname, show_default="the host's", help="The node's name: 1 to 64 bytes.")
@click.option(
    "--bind",
    type=EndpointType(),
    required=True,
    help=f"The address to listen on, for UDP and TCP. The default port is {GOSSIP_PORT}, and port 0 picks a free one.",
)
@click.option(
    "--advertise", type=EndpointType(), help="The address at which other nodes reach this one, if it differs from --bind."
)
@click.option("--dual-stack", is_flag=True, help="With --bind [::], accept IPv4 as well.")
@click.option(
    "--contact", "contacts", type=ContactType(), multiple=True, help="A member to join the cluster through; repeatable."
)
@click.option(
    "--key-file",
    type=PATH,
    metavar="FILE",
    help="The file with the cluster's keys.",
)
@click.option("--cluster", default="minuteman", show_default=True, metavar="NAME", help="The cluster's name.")
@click.option("--insecure", is_flag=True, help="Run without a key although others can reach this node.")
@click.option(
    "--state-dir",
    type=PATH,
    metavar="DIRECTORY",
    help="A directory in which the node keeps its id and the members that it knows across restarts.",
)
@click.option(
    "--profile",
    type=click.Choice(["lan", "wan", "local"]),
    default="lan",
    show_default=True,
    help="The protocol's timing profile.",
)
@click.option("--tag", "tags", type=TagType(), multiple=True, help="A tag to publish to the other nodes; repeatable.")
@click.option("--address", "addresses", multiple=True, metavar="ADDRESS", help="Another address of this host; repeatable.")
@click.option(
    "--priority",
    type=click.Choice(["normal", "realtime"]),
    default="normal",
    show_default=True,
    help="The scheduling priority. realtime keeps heartbeats on time on a busy machine, and needs CAP_SYS_NICE.",
)
@output("text", "json")
def run_command(*, form: str, tags: tuple[tuple[str, str], ...], priority: str, **options: Any) -> int:
    """Join a cluster and print membership events. This node balances no connections."""
    # Ignore these before and after the node handles them: a state request from monitoring must not kill the process.
    for number in (signal.SIGHUP, signal.SIGUSR1):
        signal.signal(number, signal.SIG_IGN)

    import trio  # noqa: PLC0415 - slow to import, and --help does not need it

    from pyminuteman.cli.members.run import NodeProgram  # noqa: PLC0415

    program = NodeProgram(as_json=form == "json", realtime=priority == "realtime", tags=dict(tags), **options)
    return trio.run(program.run)
