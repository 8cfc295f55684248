"""Opens the parts that most nodes do not have. The code of each is imported only if the node has it.

The daemon imports the same modules before it drops its rights, in :func:`pyminuteman.daemon.imports.load_parts`.
"""

# ruff: noqa: PLC0415
from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TYPE_CHECKING

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.status.reader import StatusReader
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.exported_routes import prune_exported
from pyminuteman.host.journal import Journal
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import TableBackend
from pyminuteman.node.node import Parts

if TYPE_CHECKING:
    from pyminuteman.controller.floating.keeper import LanKeeper
    from pyminuteman.node.parts.fake_checks import FakeChecks
    from pyminuteman.node.tasks.exports import Exports
    from pyminuteman.node.tasks.floating_addresses import FloatingAddresses
    from pyminuteman.node.tasks.name_server import NameServer


async def open_names(config: Configuration, events: EventLog, stack: AsyncExitStack) -> NameServer | None:
    """Run the DNS server, if one is configured."""
    names = config.names
    if names.dns_bind is None:
        return None
    from pyminuteman.node.tasks import name_server

    return await stack.enter_async_context(
        name_server.open_names(names.dns_bind, names.zone, events.emit, forward=names.forward)
    )


async def open_lans(host: HostSettings, journal: Journal | None, events: EventLog, stack: AsyncExitStack) -> LanKeeper | None:
    """Keep the leases of floating addresses, if there are any and the host is set up."""
    if journal is None or not host.floating:
        return None
    from pyminuteman.node.tasks import floating

    return await stack.enter_async_context(floating.keep_lans(host, journal, events))


def connect_floating(keeper: LanKeeper | None, status: StatusReader, setup: HostSetup | None) -> FloatingAddresses | None:
    """Connect the floating addresses, if there are any, to the control loop and its status."""
    if keeper is None or setup is None:
        return None
    from pyminuteman.node.tasks import floating

    return floating.connect_floating(keeper, status, setup)


@asynccontextmanager
async def holding(part: FloatingAddresses | Exports, lets_go: Callable[[], bool]) -> AsyncIterator[None]:
    """Run a part during the block. If ``lets_go()`` at its end, give its addresses up; otherwise the next run keeps them."""
    async with open_background() as nursery:
        nursery.start_soon(part.run)
        try:
            yield
        finally:
            if lets_go():
                await part.leave()


async def export_addresses(parts: Parts, lets_go: Callable[[], bool], stack: AsyncExitStack) -> Exports | None:
    """Keep the routes of ``host.export``, and remove those of former addresses. If ``lets_go()`` at the end, all go."""
    runner, addresses = parts.runner, parts.configurator.config.host.export
    try:
        left = await trio.to_thread.run_sync(prune_exported, addresses)
    except HostSetupError as error:
        runner.events.emit("host", str(error))
        left = frozenset()
    if not addresses:
        return None
    from pyminuteman.node.tasks.exports import Exports

    exports = Exports(
        runner,
        addresses,
        left,
        drains=lambda: parts.configurator.config.host.drain_export,
        is_isolated=parts.status.hears_nobody,
    )
    runner.controller.export_entries = exports.entries
    runner.controller.holds_up_drain = exports.holds_up_drain
    parts.status.exports = exports.status
    parts.status.reporters.append(exports.problems)
    parts.commands.holders.append(exports)
    await stack.enter_async_context(holding(exports, lets_go))
    return exports


def fake_checks(kernel: TableBackend | None, *, settings_name_a_check: bool) -> FakeChecks | None:
    """The checks of a node whose kernel is a double."""
    if kernel is None:
        return None
    from pyminuteman.node.parts.fake_checks import FakeChecks

    return FakeChecks(kernel, settings_name_a_check=settings_name_a_check)
