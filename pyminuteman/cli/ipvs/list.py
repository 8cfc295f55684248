"""``minuteman ipvs list``, ``connections`` and ``info``: the read-only subcommands."""

import dataclasses
import json
import sys
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import click

from pyminuteman._util.strings import counted
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.ipvs.options import with_service
from pyminuteman.cli.ipvs.tables import View, format_connections, format_listing
from pyminuteman.cli.kernel_table.desired import to_plain
from pyminuteman.cli.options import examples, output
from pyminuteman.cli.terminal import clean, out, out_json, wants_color
from pyminuteman.ipvs import (
    Counters,
    DestinationStatistics,
    IPVSTable,
    KernelInformation,
    Protocol,
    Rates,
    ServiceKey,
    ServiceStatistics,
    format_table,
)

_COUNTER_FIELDS = tuple(field.name for field in dataclasses.fields(Counters))


def _view[Verb: Callable[..., Any]](view: View) -> Callable[[Verb], Verb]:
    helps = {
        View.STATISTICS: "Show counters instead of weights.",
        View.RATES: "Show the kernel's estimated rates per second.",
        View.THRESHOLDS: "Show connection thresholds.",
        View.PERSISTENT: "Show persistent connections.",
    }
    return click.option(f"--{view.value}", "view", flag_value=view.value, help=helps[view])


@click.command("list", epilog=examples("minuteman ipvs list -t 198.18.0.1:80 --stats"))
@_view(View.STATISTICS)
@_view(View.RATES)
@_view(View.THRESHOLDS)
@_view(View.PERSISTENT)
@click.option("--exact", is_flag=True, help="Do not shorten large numbers.")
@click.option("-L", "-n", "--numeric", is_flag=True, help="This has no effect. It is accepted because ipvsadm -Ln has it.")
@output("table", "json", "ipvsadm")
@with_service(required=False)
@pass_application
def list_command(
    application: Application, *, view: str | None, exact: bool, numeric: bool, form: str, service: ServiceKey | None
) -> None:
    """List the whole table or one service, as ipvsadm -Ln does.

    On a terminal, destinations with weight 0 are dimmed. The plan and apply commands accept the JSON output as their input.
    """
    del numeric
    with application.table() as table:
        if form == "ipvsadm":
            out(_rules(table, service))
            return
        statistics = table.statistics(service)
        information = table.information()
    if form == "json":
        head = {"version": 1, "kernel": plain_information(information)}
        out_json(head, "service", plain_listing(statistics.values()))
        return
    color = wants_color(sys.stdout, no_color=application.no_color)
    lines = format_listing(
        statistics.values(),
        View(view or "plain"),
        information=None if service else information,
        exact=exact,
        quiesced=(lambda line: click.style(clean(line), dim=True)) if color else clean,
    )
    out("".join(f"{line}\n" for line in lines), color=color)


def _rules(table: IPVSTable, service: ServiceKey | None) -> str:
    if service is None:
        return table.export()
    (entry,) = table.statistics(service).values()
    return format_table({entry.service: tuple(entry.destinations)})


def plain_listing(statistics: Iterable[ServiceStatistics]) -> Iterator[dict[str, Any]]:
    """The services of ``-o json``: the format of desired state, with ``statistics`` added, which is ignored on input."""
    for entry in statistics:
        (plain,) = to_plain([(entry.service, tuple(entry.destinations))])
        plain["statistics"] = _plain_counters(entry.counters) | {"rates": _plain_counters(entry.rates)}
        for row, numbers in zip(plain["destination"], entry.destinations.values(), strict=True):
            row["statistics"] = _plain_numbers(numbers)
        yield plain


def _plain_counters(row: Counters | Rates) -> dict[str, Any]:
    """Like :func:`dataclasses.asdict`, without its deep copies, which are slow for 100,000 destinations."""
    return {name: getattr(row, name) for name in _COUNTER_FIELDS}


def _plain_numbers(numbers: DestinationStatistics) -> dict[str, Any]:
    now = numbers.connections
    return _plain_counters(numbers.counters) | {
        "rates": _plain_counters(numbers.rates),
        "active_connections": now.active,
        "inactive_connections": now.inactive,
        "persistent_connections": now.persistent,
    }


def plain_information(information: KernelInformation) -> dict[str, Any]:
    """The kernel's IPVS version and connection table size, for JSON output."""
    version = ".".join(map(str, information.version))
    return {"ipvs_version": version, "connection_table_size": information.connection_table_size}


@click.command("connections")
@output("table", "json")
@with_service(required=False)
@pass_application
def connections_command(application: Application, *, form: str, service: ServiceKey | None) -> None:
    """List all connections in the kernel or those of one service, as ipvsadm -Lnc does. This is slow if there are many."""
    with application.table() as table:
        connections = table.connections()
    if service:
        if service.mark:
            raise click.UsageError("the connection table does not contain the firewall mark")
        name = service.protocol.name if isinstance(service.protocol, Protocol) else ""
        wanted = (name, service.address, service.port)
        connections = [row for row in connections if (row.protocol, row.virtual, row.virtual_port) == wanted]
    if form == "json":
        out(json.dumps({"version": 1, "connection": [dataclasses.asdict(row) for row in connections]}, indent=2))
        return
    out("".join(f"{clean(line)}\n" for line in format_connections(connections)))


@click.command("info")
@output("text", "json")
@pass_application
def info_command(application: Application, *, form: str) -> None:
    """Show the version of the kernel's IPVS, its timeouts, its synchronisation daemons and the size of its tables."""
    with application.table() as table:
        information, timeouts, daemons = table.information(), table.timeouts(), table.sync_daemons()
        snapshot = table.snapshot()
    roles = [daemon.role.name.lower() for daemon in daemons]
    plain = plain_information(information) | {
        "services": len(snapshot),
        "destinations": snapshot.destination_count,
        "timeouts": dataclasses.asdict(timeouts),
        "daemons": roles,
    }
    if form == "json":
        out(json.dumps({"version": 1} | plain, indent=2))
        return
    out(f"IPVS version {plain['ipvs_version']}, connection table of {information.connection_table_size} buckets")
    out(f"{counted(len(snapshot), 'service')}, {counted(snapshot.destination_count, 'destination')}")
    out(f"Timeout (tcp tcpfin udp): {timeouts.tcp} {timeouts.tcp_fin} {timeouts.udp}")
    out(f"Synchronisation daemons: {', '.join(roles) or 'none'}")
