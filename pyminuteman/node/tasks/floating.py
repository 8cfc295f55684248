"""Opens the floating addresses of a node, in two steps: their LANs at once, and the rest when the control loop exists."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from pyminuteman._util.nurseries import open_background
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.floating.election import Move
from pyminuteman.controller.floating.keeper import LanKeeper
from pyminuteman.controller.floating.segment import Segment
from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.host.journal import Journal
from pyminuteman.host.options import HostSettings
from pyminuteman.host.setup import HostSetup
from pyminuteman.node.tasks.floating_addresses import FloatingAddresses


@asynccontextmanager
async def keep_lans(host: HostSettings, journal: Journal, events: EventLog) -> AsyncIterator[LanKeeper]:
    """Keep the leases of the last run, and watch the LANs, for the duration of the block."""
    keeper = LanKeeper(host, journal, partial(_tell, events))
    async with open_background() as nursery:
        await nursery.start(keeper.run)
        yield keeper


def _tell(events: EventLog, move: Move, segment: Segment) -> None:
    if move.is_taken:
        cause = "nobody answered for it" if move.other is None else f"{move.other.hex(':')} no longer answers for it"
        text = f"this node now holds {move.address} on {segment.lan.device}, because {cause}"
    else:
        text = f"this node has let {move.address} go, because {move.reason}"
    events.emit("floating", text, {"address": move.address, "holds": move.is_taken, "node": None})


def connect_floating(keeper: LanKeeper, status: StatusReader, setup: HostSetup) -> FloatingAddresses:
    """Connect the addresses to a control loop that does not run yet, and to its status."""
    runner = status.runner
    floating = FloatingAddresses(keeper, runner, setup)
    runner.controller.floating_entries = floating.entries
    runner.controller.ways_back = floating.kept_clients.ways_back
    status.floating = floating.status
    status.reporters.insert(0, floating.problems)
    return floating
