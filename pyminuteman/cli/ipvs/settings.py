"""``minuteman ipvs zero``, ``timeouts`` and ``daemons``."""

import dataclasses
import json
from typing import Any

import click

from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.groups import VerbGroup
from pyminuteman.cli.ipvs.options import with_service
from pyminuteman.cli.options import Number, WholeSeconds, dry_run, examples, output
from pyminuteman.cli.terminal import clean, err, out
from pyminuteman.ipvs import ServiceKey, SyncDaemon, SyncRole, Timeouts

_SECONDS = WholeSeconds(1, 2147483)


@click.command("zero")
@dry_run
@with_service(required=False)
@pass_application
def zero_command(application: Application, *, dry_run: bool, service: ServiceKey | None) -> None:
    """Set the counters of the whole table to zero, or those of one service and its destinations."""
    what = str(service) if service else "all services"
    if dry_run:
        err(f"would set the counters of {what} to zero")
        return
    with application.table() as table:
        table.zero(service)
    err(f"set the counters of {what} to zero")


@click.command("timeouts", epilog=examples("minuteman ipvs timeouts --udp 30"))
@click.option(
    "--tcp",
    type=_SECONDS,
    metavar="SECONDS",
    help="The timeout of established TCP connections. The kernel's default is 900 seconds.",
)
@click.option(
    "--tcp-fin",
    type=_SECONDS,
    metavar="SECONDS",
    help="The timeout of TCP connections after a FIN. The kernel's default is 120 seconds.",
)
@click.option(
    "--udp",
    type=_SECONDS,
    metavar="SECONDS",
    help="The timeout of UDP flows. The kernel's default is 300 seconds; 5 to 30 suits short exchanges such as DNS.",
)
@dry_run
@output("text", "json")
@pass_application
def timeouts_command(
    application: Application, *, tcp: int | None, tcp_fin: int | None, udp: int | None, dry_run: bool, form: str
) -> None:
    """Show the connection timeouts, or set the ones that you give."""
    wanted = Timeouts(tcp or 0, tcp_fin or 0, udp or 0)
    with application.table() as table:
        if wanted != Timeouts() and not dry_run:
            table.set_timeouts(wanted)
        timeouts = table.timeouts()
    if dry_run:
        given = {name: value for name, value in dataclasses.asdict(wanted).items() if value}
        err(f"would set {' '.join(f'{name} {value}' for name, value in given.items()) or 'nothing'}; they are now:")
    if form == "json":
        out(json.dumps({"version": 1} | dataclasses.asdict(timeouts)))
    else:
        out(f"Timeout (tcp tcpfin udp): {timeouts.tcp} {timeouts.tcp_fin} {timeouts.udp}")


@click.group("daemons", cls=VerbGroup, invoke_without_command=True)
@click.pass_context
def daemons_command(ctx: click.Context) -> None:
    """List, start or stop the kernel's connection synchronisation daemons. Without a subcommand, this lists them."""
    if ctx.invoked_subcommand is None:
        ctx.invoke(daemons_list)


@daemons_command.command("list")
@output("text", "json")
@pass_application
def daemons_list(application: Application, *, form: str = "text") -> None:
    """List running daemons, as ipvsadm -L --daemon does."""
    with application.table() as table:
        daemons = table.sync_daemons()
    if form == "json":
        out(json.dumps({"version": 1, "daemon": [_plain(daemon) for daemon in daemons]}, indent=2))
        return
    for daemon in daemons:
        settings = f"mcast={daemon.interface}, syncid={daemon.sync_id}, maxlen={daemon.payload_bytes}"
        settings += f", group={daemon.group}, port={daemon.port}, ttl={daemon.ttl}"
        out(clean(f"{daemon.role.name.lower()} sync daemon ({settings})"))


def _plain(daemon: SyncDaemon) -> dict[str, Any]:
    return dataclasses.asdict(daemon) | {"role": daemon.role.name.lower()}


_ROLE = click.argument("role", type=click.Choice(["master", "backup"]))


@daemons_command.command("start", epilog=examples("minuteman ipvs daemons start master --interface eth0"))
@_ROLE
@click.option(
    "--interface", required=True, metavar="NAME", help="The network interface to use. It must be up and support multicast."
)
@click.option(
    "--sync-id",
    type=Number(0, 255),
    default=0,
    show_default=True,
    help="The id that a master and its backups share. A backup with id 0 accepts any id.",
)
@click.option(
    "--payload", type=Number(0, 65535), default=0, help="The maximum message size in bytes. By default it follows from the MTU."
)
@click.option("--group", default="", metavar="ADDRESS", help="The multicast group. The default is 224.0.0.81.")
@click.option("--port", type=Number(0, 65535), default=0, help="The UDP port. The default is 8848.")
@click.option(
    "--ttl",
    type=Number(0, 255),
    default=0,
    help="The multicast time to live. The default is 1, which keeps messages on the local link.",
)
@dry_run
@pass_application
def daemons_start(
    application: Application,
    *,
    role: str,
    interface: str,
    sync_id: int,
    payload: int,
    group: str,
    port: int,
    ttl: int,
    dry_run: bool,
) -> None:
    """Start a synchronisation daemon. A master sends this host's connections, and a backup receives those of a master."""
    try:
        daemon = SyncDaemon(SyncRole[role.upper()], interface, sync_id, payload, group, port, ttl)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    if dry_run:
        err(f"would start the {role} synchronisation daemon on {interface}")
        return
    with application.table() as table:
        table.start_sync_daemon(daemon)
    err(f"started the {role} synchronisation daemon on {interface}")


@daemons_command.command("stop")
@_ROLE
@dry_run
@pass_application
def daemons_stop(application: Application, *, role: str, dry_run: bool) -> None:
    """Stop a synchronisation daemon."""
    if dry_run:
        err(f"would stop the {role} synchronisation daemon")
        return
    with application.table() as table:
        table.stop_sync_daemon(SyncRole[role.upper()])
    err(f"stopped the {role} synchronisation daemon")
