"""``minuteman ipvs export`` and ``import``: the whole table as text, and back."""

from collections.abc import Mapping

import click

from pyminuteman.cli import exit_codes, options
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.ipvs import options as ipvs_options
from pyminuteman.cli.kernel_table.changes import (
    apply_and_report,
    confirmed_scope,
    describe_removals,
    refuse_empty,
    show_plan,
    undesired_services,
    warn_of_missing_schedulers,
)
from pyminuteman.cli.kernel_table.desired import to_plain
from pyminuteman.cli.kernel_table.files import read_source
from pyminuteman.cli.kernel_table.toml_writer import format_toml
from pyminuteman.cli.terminal import err, out, out_json
from pyminuteman.ipvs import Destination, IPVSTable, Plan, RemoveDestination, RemoveService, Scope, Service, Snapshot


@click.command("export", epilog=options.examples("minuteman ipvs export -o toml > web.toml"))
@options.output("ipvsadm", "json", "toml")
@click.option(
    "--with-thresholds", is_flag=True, help="Include the connection thresholds (-x and -y), which ipvsadm -S leaves out."
)
@pass_application
def export_command(application: Application, *, form: str, with_thresholds: bool) -> None:
    """Print the whole table exactly as ipvsadm -Sn does, or as JSON or TOML. JSON and TOML always include the thresholds."""
    with application.table() as table:
        if form == "ipvsadm":
            out(table.export(thresholds=with_thresholds))
            return
        snapshot = table.snapshot()
    plain = to_plain(snapshot.items())
    if form == "json":
        out_json({"version": 1}, "service", plain)
    else:
        out(format_toml(plain))


@click.command("import", epilog=options.examples("ipvsadm -Sn | minuteman ipvs import -"))
@ipvs_options.file_argument
@ipvs_options.file_format
@click.option("--replace", is_flag=True, help="Remove all services that are not in the file.")
@click.option("--allow-empty", is_flag=True, help="With --replace, accept a file without services, which empties the table.")
@options.dry_run
@options.yes
@options.output("ipvsadm", "json")
@pass_application
def import_command(
    application: Application,
    *,
    path: str,
    kind: str | None,
    replace: bool,
    allow_empty: bool,
    dry_run: bool,
    yes: bool,
    form: str,
) -> int:
    """Add the services of a file, like ipvsadm -R.

    The file may be JSON, TOML, or the output of ipvsadm -S, ipvsadm -Sn or ipvsadm-save. If any line is invalid, nothing is
    changed. Entries that exist already are edited. Nothing is removed unless you give --replace.
    """
    source = read_source(path, kind, allow_empty=allow_empty)
    desired = source.table.services
    refuse_empty(source, allowed=allow_empty or not replace)
    with application.backend() as backend:
        snapshot = IPVSTable(scope=Scope.everything(), backend=backend).snapshot()
        gone = undesired_services(snapshot, desired, Scope.everything()) if replace else []
        table = IPVSTable(scope=confirmed_scope(desired, gone), backend=backend)
        plan = table.plan(desired) if replace else _without_removals(table.plan(_merged(snapshot, desired)))
        err(plan.summary())
        if dry_run:
            show_plan(plan, form, everything=True)
            warn_of_missing_schedulers(backend, plan)
            return exit_codes.OK
        application.confirm(describe_removals(gone, snapshot), "remove the services that the file does not have", yes=yes)
        code, _ = apply_and_report(
            application, plan, lambda progress: table.apply(plan, progress=progress), form=form, source=source
        )
        return code


def _merged(snapshot: Snapshot, desired: Mapping[Service, tuple[Destination, ...]]) -> dict[Service, tuple[Destination, ...]]:
    """The file's services, with both the file's destinations and the existing ones."""
    merged: dict[Service, tuple[Destination, ...]] = {}
    for service, destinations in desired.items():
        named = {destination.key for destination in destinations}
        kept = [destination for destination in snapshot.destinations(service.key) if destination.key not in named]
        merged[service] = (*destinations, *kept)
    return merged


def _without_removals(plan: Plan) -> Plan:
    """Drop removals: they would hit rows that another program added between our two reads."""
    if not any(isinstance(operation, RemoveDestination | RemoveService) for operation in plan):
        return plan
    return Plan.of(operation for operation in plan if not isinstance(operation, RemoveDestination | RemoveService))
