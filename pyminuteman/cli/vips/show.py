"""``minuteman vips show``: the sources' VIPs and the resulting kernel table."""

import json
from collections.abc import Callable

import click
import trio

from pyminuteman.cli import exit_codes, options
from pyminuteman.cli.terminal import clean, err, out
from pyminuteman.cli.vips import options as vips_options
from pyminuteman.cli.vips.sources import SourceSet, everywhere_up, first_states
from pyminuteman.cli.vips.views import format_vips, plain_state, remarks, scheduler_warnings
from pyminuteman.ipvs import format_table
from pyminuteman.sources.base import Source
from pyminuteman.vips.table.desired import DesiredTable


@click.command("show", epilog=options.examples("minuteman vips show --source file:/etc/minuteman/vips.d"))
@vips_options.source
@vips_options.timeout
@vips_options.own_addresses
@options.output("table", "json", "ipvsadm")
def show_command(*, factories: tuple[Callable[[], Source], ...], timeout: float, addresses: tuple[str, ...], form: str) -> int:
    """Show the VIPs that the sources define, as if every backend were reachable.

    Entries that are skipped are explained on standard error. -o ipvsadm prints the IPVS table that these VIPs would produce.
    """
    source_set = SourceSet(factories, own_addresses=addresses)
    trio.run(first_states, source_set, timeout)
    err(f"warning: {warning}" for latest in source_set.states if latest is not None for warning in latest.warnings)
    table = DesiredTable(own_addresses=addresses)
    table.replace(source_set.claims())
    code = exit_codes.OK if source_set.is_valid else exit_codes.PARTIAL
    state = table.refresh(everywhere_up)
    if form == "json":
        problems = {
            source.name: latest.problems
            for source, latest in zip(source_set.sources, source_set.states, strict=True)
            if latest is not None
        }
        out(json.dumps(plain_state(state, problems), indent=2))
        err(scheduler_warnings(state))
        return code
    if form == "ipvsadm":
        out(format_table(state.services))
    else:
        names = [name for latest in source_set.states if latest is not None for name in latest.host_names]
        out("".join(f"{clean(line)}\n" for line in format_vips(state, names)))
    err(remarks(state))
    return code
