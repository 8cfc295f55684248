"""``minuteman ipvs watch``: live rates."""

from __future__ import annotations

import json
import math
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from itertools import islice
from typing import TYPE_CHECKING

import click

from pyminuteman.cli import exit_codes, options
from pyminuteman.cli.application import Application, pass_application
from pyminuteman.cli.ipvs import options as ipvs_options
from pyminuteman.cli.ipvs.rates import Table, format_sample, plain_sample
from pyminuteman.cli.options import Number, Seconds
from pyminuteman.cli.terminal import clean, console, is_terminal, out
from pyminuteman.ipvs import IPVSTable, NoSuchService, ServiceKey

if TYPE_CHECKING:
    from collections.abc import Callable


@click.command("watch")
@click.option(
    "--interval",
    type=Seconds(0.1),
    default=2.0,
    show_default=True,
    metavar="SECONDS",
    help="The time between samples. The kernel updates its counters every 2 seconds.",
)
@click.option("--count", type=Number(1), metavar="N", help="Stop after N samples.")
@click.option("--busiest", is_flag=True, help="Show the services with the most new connections first.")
@options.output("table", "json")
@ipvs_options.with_service(required=False)
@pass_application
def watch_command(
    application: Application, *, interval: float, count: int | None, busiest: bool, form: str, service: ServiceKey | None
) -> int:
    """Show connections, packets and bytes per second for every service and destination.

    The command runs until it has printed --count samples or you press Ctrl-C, and then exits with 0. With -o json, it prints
    one line per sample.
    """
    if math.isinf(interval):
        raise click.UsageError("--interval must be a finite time")
    with application.table() as table, _display(application, form) as show:
        samples = _samples(application, table, service, interval)
        with suppress(KeyboardInterrupt):
            for time, seconds, before, after in islice(samples, count):
                lines = [f"{time}, over {seconds:.1f} s", *format_sample(before, after, seconds, busiest_first=busiest)]
                show(plain_sample(before, after, seconds, time), lines)
    return exit_codes.OK


def _samples(
    application: Application, table: IPVSTable, service: ServiceKey | None, interval: float
) -> Iterator[tuple[str, float, Table, Table]]:
    """Yield the timestamp, elapsed seconds, previous reading and current reading."""
    before, then = _read(table, service), application.clock()
    due = then
    while True:
        # Schedule by the clock, so that reading time causes no drift.
        due = max(due + interval, application.clock())
        application.sleep(due - application.clock())
        after, now = _read(table, service), application.clock()
        yield datetime.now(UTC).isoformat(timespec="milliseconds"), now - then, before, after
        before, then = after, now


def _read(table: IPVSTable, service: ServiceKey | None) -> Table:
    try:
        return table.statistics(service)
    except NoSuchService:
        return {}  # it may appear later


@contextmanager
def _display(application: Application, form: str) -> Iterator[Callable[[dict[str, object], list[str]], None]]:
    """Yield a function that shows a sample: live on a terminal, otherwise line by line."""
    if form == "json" or not is_terminal(sys.stdout):

        def write(plain: dict[str, object], lines: list[str]) -> None:
            out(json.dumps(plain) if form == "json" else "\n".join([*map(clean, lines), "\n"]))
            sys.stdout.flush()

        yield write
        return
    from rich.live import Live  # noqa: PLC0415 - slow to import, and only here
    from rich.text import Text  # noqa: PLC0415

    screen = console(sys.stdout, no_color=application.no_color)
    with Live(console=screen, auto_refresh=False) as live:

        def draw(_plain: dict[str, object], lines: list[str]) -> None:
            room = screen.size.height - 1
            shown = lines if len(lines) <= room else [*lines[: room - 1], f"and {len(lines) - room + 1} more lines"]
            live.update(Text("\n".join(map(clean, shown)), no_wrap=True, overflow="crop"), refresh=True)

        yield draw
