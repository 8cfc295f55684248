"""Helpers for the subcommands that change the table: show the plan, apply it, report the result."""

import json
import sys
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from pyminuteman._util.strings import counted
from pyminuteman.cli import exit_codes
from pyminuteman.cli.application import Application
from pyminuteman.cli.kernel_table.desired import to_plain
from pyminuteman.cli.kernel_table.files import Source
from pyminuteman.cli.terminal import clean, err, is_terminal, out, out_json, progress_bar
from pyminuteman.errors import ConfigurationError
from pyminuteman.ipvs import (
    AddService,
    ApplyError,
    ApplyReport,
    Desired,
    Destination,
    EditService,
    KernelError,
    NotConverged,
    NotPermitted,
    Operation,
    Plan,
    Scope,
    ServiceKey,
    Snapshot,
    TableBackend,
)
from pyminuteman.ipvs.backend import missing_schedulers
from pyminuteman.parsing.fields import Invalid
from pyminuteman.parsing.ipvs_words import check_port

_SHOWN = 40
"""Operations shown on a terminal before the prompt: a screenful. Files and pipes get all."""

Progress = Callable[[int, int], object] | None


def refuse_empty(source: Source, *, allowed: bool) -> None:
    """Raise :class:`ConfigurationError` for a file without services, which would empty the scope, unless ``allowed``."""
    if not source.table.services and not allowed:
        reason = "it describes no service, so everything in scope would be removed; use --allow-empty to confirm"
        raise ConfigurationError(source.path, "", reason)


def refuse_unreachable(source: Source, snapshot: Callable[[], Snapshot]) -> None:
    """Refuse destinations with an unreachable port, unless the kernel already has them.

    ``snapshot`` is called only if there is such a destination.

    Raises:
        ConfigurationError: A routed or tunnelled destination's port differs from its service's; these modes keep the port.
    """
    for service, rows in source.table.services.items():
        key = service.key
        for row in rows if not key.mark else ():
            try:
                check_port(row.forward, row.port, key.port, ())
            except Invalid as error:
                if any(
                    existing.key == row.key and existing.forward == row.forward for existing in snapshot().destinations(key)
                ):
                    continue
                line = source.line(key, row)
                raise ConfigurationError(source.path, f"line {line}" if line else str(key), error.reason) from None


def warn_of_missing_schedulers(backend: TableBackend, plan: Plan) -> None:
    """Say which services of a plan that is only shown would fail. To answer, the kernel loads the modules that it has."""
    services = (operation.service.packed for operation in plan if isinstance(operation, AddService | EditService))
    err([f"warning: this would fail: {error}" for error in missing_schedulers(backend, services, only_misspelled=False)])


def undesired_services(snapshot: Snapshot, desired: Desired, scope: Scope) -> list[ServiceKey]:
    """The existing services that are in scope and not desired."""
    wanted = {service.key for service in desired}
    return [service.key for service in snapshot if service.key not in wanted and service.key in scope]


def describe_removals(keys: Iterable[ServiceKey], snapshot: Snapshot) -> list[str]:
    """Describe services to be removed, for a confirmation prompt."""
    rows = [(key, len(snapshot.destinations(key))) for key in keys]
    return [f"{key}, with {counted(count, 'destination')}" for key, count in rows]


def confirmed_scope(desired: Desired, confirmed: Iterable[ServiceKey]) -> Scope:
    """A scope of the desired and confirmed services only, so that one created meanwhile is not removed unconfirmed."""
    return Scope.services([*(service.key for service in desired), *confirmed])


def show_plan(plan: Plan, form: str, *, everything: bool) -> None:
    """Print the operations as ipvsadm lines or JSON."""
    if form == "json":
        summary = {command.name.lower(): count for command, count in plan.tally().items()}
        out_json({"version": 1, "changes": bool(plan), "summary": summary}, "operations", map(_plain_operation, plan))
        return
    limit = len(plan) if everything or not is_terminal(sys.stdout) else _SHOWN
    out("".join(f"{clean(str(operation))}\n" for operation in plan[:limit]))
    if len(plan) > limit:
        err(f"and {len(plan) - limit} more")


def preview_plan(plan: Plan, form: str, *, dry_run: bool) -> None:
    """Show a plan and its summary before it is applied.

    In JSON the report follows instead, so that the output is one document.
    """
    if form != "json" or dry_run:
        show_plan(plan, form, everything=False)
    err(plan.summary())


def _plain_operation(operation: Operation) -> dict[str, Any]:
    plain: dict[str, Any] = {"operation": operation.command.name.lower(), "line": str(operation)}
    service = getattr(operation, "service", None)
    destination = getattr(operation, "destination", None)
    if service is not None:
        (plain["service"],) = to_plain([(service, () if destination is None else (destination,))])
        rows = plain["service"].pop("destination")
        plain |= {"destination": rows[0]} if rows else {}
    return plain


def apply_and_report(
    application: Application, plan: Plan, action: Callable[[Progress], ApplyReport], *, form: str, source: Source | None = None
) -> tuple[int, ApplyReport | None]:
    """Run ``action`` with a progress bar, and print every failure. Return the exit code and the report, if any.

    ``plan`` only sizes the bar; ``source`` supplies line numbers for failures.
    """
    failed: Sequence[KernelError] = ()
    report: ApplyReport | None
    code = exit_codes.OK
    try:
        with progress_bar(len(plan), no_color=application.no_color) as bar:
            report = action(bar)
    except ApplyError as error:
        report, failed, code = error.report, error.report.failed, exit_codes.PARTIAL
    except NotConverged as error:
        err(str(error))
        report, code = error.report, exit_codes.PARTIAL
        failed = report.failed if report else ()
    where = [_where(source, report, at) for at in sorted(report.errors)] if report and failed else []
    for failure, place in zip(failed, where, strict=True):
        err(f"failed: {place}{failure}")
    if failed and all(isinstance(failure, NotPermitted) for failure in failed):
        code = exit_codes.NOT_PERMITTED
    if report is not None and report.plan:
        done = len(report.plan) - len(failed)
        rest = f"; {len(failed)} failed" if failed else ""
        err(f"{done} of {counted(len(report.plan), 'operation')} done in {report.elapsed_seconds:.2f} s{rest}")
    if form == "json" and report is not None:
        out(json.dumps(_plain_report(report, where), indent=2))
    return code, report


def _where(source: Source | None, report: ApplyReport, at: int) -> str:
    """A prefix such as ``tables/web.toml: line 12: ``, if the operation comes from a file."""
    operation = report.plan[at]
    service = getattr(operation, "service", None)
    destination: Destination | None = getattr(operation, "destination", None)
    line = source.line(service.key, destination) if source and service else None
    return f"{source.path}: line {line}: " if source and line else ""


def _plain_report(report: ApplyReport, where: Sequence[str]) -> dict[str, Any]:
    return {
        "version": 1,
        "operations": len(report.plan),
        "done": len(report.plan) - len(report.failed),
        "elapsed_seconds": round(report.elapsed_seconds, 6),
        "failed": [
            {
                "line": failure.operation,
                "errno": failure.errno,
                "reason": failure.strerror,
                "kernel": failure.text,
                "hint": failure.hint,
                "where": place.removesuffix(": ") or None,
            }
            for failure, place in zip(report.failed, where, strict=False)
        ],
        "draining": [
            {"service": str(key), "destination": str(destination), "seconds_left": round(left, 1)}
            for key, destination, left in report.draining
        ],
    }
