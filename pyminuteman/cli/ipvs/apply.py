"""``minuteman ipvs plan``, ``apply`` and ``flush``: converge the kernel's table to a desired one."""

from functools import cache

import click

from pyminuteman._util.strings import counted
from pyminuteman.cli import exit_codes, options
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.ipvs import options as ipvs_options
from pyminuteman.cli.kernel_table.changes import (
    Progress,
    apply_and_report,
    confirmed_scope,
    describe_removals,
    preview_plan,
    refuse_empty,
    refuse_unreachable,
    show_plan,
    undesired_services,
    warn_of_missing_schedulers,
)
from pyminuteman.cli.kernel_table.connections import wait_until_drained
from pyminuteman.cli.kernel_table.files import read_source
from pyminuteman.cli.kernel_table.scopes import parse_scope
from pyminuteman.cli.options import Seconds, examples
from pyminuteman.cli.terminal import err
from pyminuteman.ipvs import ApplyReport, DrainPolicy, IPVSTable, Plan, RemoveService

_allow_empty = click.option(
    "--allow-empty", is_flag=True, help="Accept a file without services, which removes every service in scope."
)


@click.command("plan", epilog=examples("minuteman ipvs plan web.toml --scope 203.0.113.0/24"))
@ipvs_options.file_argument
@ipvs_options.file_format
@ipvs_options.scope()
@_allow_empty
@options.output("ipvsadm", "json")
@pass_application
def plan_command(
    application: Application, *, path: str, kind: str | None, scope_words: tuple[str, ...], allow_empty: bool, form: str
) -> int:
    """Show what apply would do, as ipvsadm lines. The exit code is 3 if there is something to do."""
    source = read_source(path, kind, allow_empty=allow_empty)
    refuse_empty(source, allowed=allow_empty)
    scope, why = source.scope(scope_words)
    with application.backend() as backend:
        table = IPVSTable(scope=scope, backend=backend)
        plan = table.plan(source.table.services)
        refuse_unreachable(source, cache(table.snapshot))
        warn_of_missing_schedulers(backend, plan)
    err(f"scope: {why}")
    show_plan(plan, form, everything=True)
    err(plan.summary())
    return exit_codes.CHANGES if plan else exit_codes.OK


@click.command("apply", epilog=examples("minuteman ipvs apply web.toml --scope 203.0.113.0/24 --drain 5m"))
@ipvs_options.file_argument
@ipvs_options.file_format
@ipvs_options.scope()
@_allow_empty
@click.option(
    "--drain",
    "drain_seconds",
    type=Seconds(0, min_open=True),
    metavar="SECONDS",
    help="Let removed destinations finish their connections, for at most this long.",
)
@click.option(
    "--drain-udp",
    is_flag=True,
    help="With --drain, also drain UDP destinations, although UDP flows end only when they time out.",
)
@click.option("--stop-on-error", is_flag=True, help="Stop at the first failure.")
@options.dry_run
@options.yes
@options.output("ipvsadm", "json")
@pass_application
def apply_command(
    application: Application,
    *,
    path: str,
    kind: str | None,
    scope_words: tuple[str, ...],
    allow_empty: bool,
    drain_seconds: float | None,
    drain_udp: bool,
    stop_on_error: bool,
    dry_run: bool,
    yes: bool,
    form: str,
) -> int:
    """Make the services in scope match a file.

    The command shows its plan, and asks before it removes services. If neither --scope nor the file gives a scope, it changes
    only the services that the file names.
    """
    if drain_seconds is None and drain_udp:
        raise click.UsageError("--drain-udp requires --drain")
    if drain_seconds is not None and stop_on_error:
        raise click.UsageError("--stop-on-error cannot be combined with --drain, which retries after a failure")
    source = read_source(path, kind, allow_empty=allow_empty)
    refuse_empty(source, allowed=allow_empty)
    desired = source.table.services
    scope, why = source.scope(scope_words)
    policy = DrainPolicy(drain_seconds, drain_udp) if drain_seconds else None
    with application.backend() as backend:
        snapshot = IPVSTable(scope=scope, backend=backend).snapshot()
        gone = undesired_services(snapshot, desired, scope)
        table = IPVSTable(scope=confirmed_scope(desired, gone), backend=backend, drain=policy, clock=application.clock)
        plan = table.plan(desired)
        refuse_unreachable(source, lambda: snapshot)
        err(f"scope: {why}")
        preview_plan(plan, form, dry_run=dry_run)
        if dry_run:
            warn_of_missing_schedulers(backend, plan)
            return exit_codes.OK
        application.confirm(describe_removals(gone, snapshot), f"remove {counted(len(gone), 'service')}", yes=yes)

        def action(progress: Progress) -> ApplyReport:
            if stop_on_error:
                return table.apply(plan, stop_on_error=True, progress=progress)
            return table.converge(desired, progress=progress)

        if not plan and not policy:
            if form == "json":
                apply_and_report(application, plan, lambda _progress: ApplyReport(plan, 0.0), form=form)
            return exit_codes.OK
        code, report = apply_and_report(application, plan, action, form=form, source=source)
        if code == exit_codes.OK and report is not None and report.draining:
            code = wait_until_drained(application, table, desired, report)
        return code


@click.command("flush", epilog=examples("minuteman ipvs flush --scope 203.0.113.0/24"))
@ipvs_options.scope(required=True)
@options.dry_run
@options.yes
@options.output("ipvsadm", "json")
@pass_application
def flush_command(application: Application, *, scope_words: tuple[str, ...], dry_run: bool, yes: bool, form: str) -> int:
    """Remove every service in scope at once, without draining. To empty the whole table, use --scope everything."""
    scope = parse_scope(scope_words)
    with application.backend() as backend:
        snapshot = IPVSTable(scope=scope, backend=backend).snapshot()
        gone = undesired_services(snapshot, {}, scope)
        plan = Plan.of(RemoveService(service) for service in snapshot if service.key in scope)
        table = IPVSTable(scope=confirmed_scope({}, gone), backend=backend)
        preview_plan(plan, form, dry_run=dry_run)
        if dry_run:
            return exit_codes.OK
        application.confirm(describe_removals(gone, snapshot), f"remove {counted(len(gone), 'service')}", yes=yes)
        code, _ = apply_and_report(application, plan, lambda progress: table.apply(plan, progress=progress), form=form)
        return code
