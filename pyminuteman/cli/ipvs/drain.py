"""``minuteman ipvs drain``: takes one destination out of service, or puts it back."""

from collections.abc import Sequence
from dataclasses import dataclass

import click

from pyminuteman.addresses import parse_endpoint
from pyminuteman.cli import exit_codes, options
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.exit_codes import Stopped
from pyminuteman.cli.ipvs import options as ipvs_options
from pyminuteman.cli.kernel_table.connections import connections_of
from pyminuteman.cli.options import Number, Seconds, examples
from pyminuteman.cli.terminal import Update, err, status_line
from pyminuteman.ipvs import (
    WEIGHT_MAX,
    Connections,
    Destination,
    EditDestination,
    EditService,
    IPVSTable,
    Operation,
    Plan,
    Protocol,
    RemoveDestination,
    Service,
    ServiceKey,
)
from pyminuteman.ipvs.planning.weight_zero import can_hold_weight_0, service_to_hold
from pyminuteman.ipvs.snapshot import pack_service

_POLL_SECONDS = 0.5


@dataclass
class _Target:
    """The destination's state when the command started."""

    service: Service
    destination: Destination
    connections: Connections
    others: Sequence[Destination]

    def weighted(self, weight: int) -> EditDestination:
        row = self.destination
        args = (row.upper_threshold, row.lower_threshold, row.tunnel)
        return EditDestination(self.service, Destination(row.address, row.port, weight, row.forward, *args))

    def removed(self) -> RemoveDestination:
        return RemoveDestination(self.service, self.destination)

    def quiesced(self) -> list[Operation]:
        """Operations that send new connections elsewhere; empty if the scheduler would refuse them at weight 0."""
        edit = self.weighted(0)
        entry = pack_service(self.service, [edit.destination, *self.others])
        if not can_hold_weight_0(entry):
            return []
        settings = Service.from_packed(service_to_hold(entry)[0])
        return [edit] if settings == self.service else [EditService(settings), edit]

    def __str__(self) -> str:
        return f"{self.service.key} -> {self.destination}"


@click.command(
    "drain",
    epilog=examples(
        "minuteman ipvs drain -t 198.18.0.1:80 -r 10.0.0.5:8080 --timeout 5m",
        "minuteman ipvs drain -t 198.18.0.1:80 -r 10.0.0.5:8080 --undo --weight 2",
    ),
)
@ipvs_options.with_service(required=True)
@click.option("-r", "--real-server", "real", required=True, metavar="ADDRESS[:PORT]", help="The destination to drain.")
@click.option(
    "--timeout",
    type=Seconds(0),
    default=60.0,
    show_default=True,
    metavar="SECONDS",
    help="How long to wait before the remaining connections are cut.",
)
@click.option("--keep", is_flag=True, help="Keep the destination in the table with weight 0, for example during maintenance.")
@click.option("--undo", is_flag=True, help="Put the destination back into service, with the weight that --weight gives.")
@click.option("--weight", type=Number(1, WEIGHT_MAX), help="With --undo, the weight to set.")
@options.dry_run
@pass_application
def drain_command(
    application: Application,
    *,
    service: ServiceKey,
    real: str,
    timeout: float,
    keep: bool,
    undo: bool,
    weight: int | None,
    dry_run: bool,
) -> int:
    """Take a destination out of service without cutting connections.

    The destination gets weight 0. It is removed when its connections have ended or the timeout has passed, and the exit code is
    5 if connections were cut. If you interrupt the command, the destination stays at weight 0.

    The mh and sh schedulers would refuse the clients of a destination with weight 0, so the command sets their fallback flag on
    the service and leaves it set. With dh, the destination is removed at once, unless no other destination takes connections.
    """
    if undo != (weight is not None) or (undo and keep):
        raise click.UsageError("--undo and --weight must be given together, and without --keep")
    with application.table() as table:
        target = _find(table, service, real)
        steps: list[Operation] = target.quiesced() if weight is None else [target.weighted(weight)]
        if not steps and keep:
            msg = (
                f"{target} was left as it is: dh refuses the clients of a destination of weight 0; "
                "sh and mh send them elsewhere"
            )
            raise Stopped(msg)
        is_removed_at_once = not steps
        if dry_run:
            steps += [] if keep or undo else [target.removed()]
            err(str(Plan.of(steps)))
            return exit_codes.OK
        table.apply(Plan.of(steps))
        if undo:
            err(f"{target}: weight {weight}")
            return exit_codes.OK
        try:
            with status_line() as update:
                left = target.connections if is_removed_at_once else _wait(application, table, target, timeout, update)
        except KeyboardInterrupt:
            again = f"--undo --weight {target.destination.weight or 1}"
            err(f"interrupted; {target} stays at weight 0. Drain it again to continue, or add {again} to put it back")
            return exit_codes.INTERRUPTED
        if left is None:
            err(f"{target} is gone: another program removed it")
            return exit_codes.OK
        if not keep:
            table.apply(Plan.of([target.removed()]))
    end = f"the time was up with {_describe(left)}" if left.active + left.inactive else "no connections left"
    err(f"{target}: {end}; {'it stays at weight 0' if keep else 'removed'}")
    # Inactive TCP connections are closing (two minutes of TIME_WAIT), but all UDP connections count as inactive.
    cut = left.active or (service.protocol == Protocol.UDP and left.inactive)
    return exit_codes.TIME_UP if cut else exit_codes.OK


def _find(table: IPVSTable, key: ServiceKey, real: str) -> _Target:
    try:
        address, port = parse_endpoint(real)
    except ValueError as error:
        raise click.UsageError(str(error)) from error
    (entry,) = table.statistics(key).values()
    port = key.port if port is None else port
    for row, stats in entry.destinations.items():
        if row.address == address and row.port == port:
            return _Target(entry.service, row, stats.connections, [other for other in entry.destinations if other is not row])
    existing = ", ".join(map(str, list(entry.destinations)[:10])) or "none"
    raise Stopped(f"{key} has no destination {real}; there are: {existing}")


def _wait(application: Application, table: IPVSTable, target: _Target, timeout: float, update: Update) -> Connections | None:
    """Wait for the connections to end, or the timeout. Return those left, or None if the destination is gone."""
    deadline = application.clock() + timeout
    before, warned = -1, False
    while True:
        current = connections_of(table.statistics_for_drains, target.service.key, target.destination)
        if current is None:
            return None
        row, now = current
        if row.weight:
            raise Stopped(f"another program gave {target} weight {row.weight} while it was draining: left unchanged")
        left, seconds = now.active + now.inactive, deadline - application.clock()
        if not left or seconds <= 0:
            return now
        update(f"draining {target}: {_describe(now)}, at most {seconds:.0f} s to go", left != before)
        if now.persistent and not warned:
            warned = True
            hint = "sysctl net.ipv4.vs.expire_quiescent_template=1 stops that"
            err(f"{now.persistent} persistence templates keep sending their clients there; {hint}")
        before = left
        application.sleep(max(0.05, min(_POLL_SECONDS, seconds)))


def _describe(connections: Connections) -> str:
    return f"{connections.active} active and {connections.inactive} inactive connections left"
