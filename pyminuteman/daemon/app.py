"""The daemon's main function: a node, with configuration files, signals and HTTP around it."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import Any, Final

import trio

from pyminuteman._system.libc import trim_heap
from pyminuteman._system.listening import HELD_SOCKETS
from pyminuteman.config.settings import Configuration
from pyminuteman.daemon.heap import collect_daily
from pyminuteman.daemon.held_sockets import held_sockets
from pyminuteman.daemon.imports import loading
from pyminuteman.daemon.notify import Notifier
from pyminuteman.daemon.reloading import Reloader
from pyminuteman.daemon.signals import SIGNALS, SignalHandler
from pyminuteman.daemon.starting import enter, serving
from pyminuteman.node import open_node
from pyminuteman.node.node import parts_of

_SIGNAL_SECONDS: Final = 0.01
"""Pending signals arrive in the order of their numbers, so a busy daemon may get PWR just after the TERM that followed it."""


async def run(
    config: Configuration, load: Callable[[], Configuration], plain: Callable[[Configuration], dict[str, Any]]
) -> bool:
    """Run a node until a signal stops it. Return True if it has left the cluster for good.

    ``load`` rereads the configuration, for reloads; ``plain`` renders it without secrets, for the API.

    Raises:
        MinutemanError: The node cannot be started.
    """
    notifier = Notifier.from_environment()
    HELD_SOCKETS.set(held_sockets(notifier, config.names.dns_bind))
    with trio.open_signal_receiver(*SIGNALS) as signals:
        async with trio.open_nursery() as outer:
            handler = SignalHandler(notifier, outer.cancel_scope)
            outer.start_soon(handler.run, signals)
            outer.start_soon(notifier.keep)
            outer.start_soon(collect_daily)
            async with AsyncExitStack() as stack:
                node = await enter(stack, lambda: open_node(settings=config), notifier)
                parts = parts_of(node)
                reloader = Reloader(parts=parts, load=load)
                parts.status.reporters.append(reloader.problems)
                parts.status.doubts_unchecked = True
                api = replace(
                    parts.api(),
                    plain_config=lambda: plain(parts.configurator.config),
                    pushed_sources=parts.commands.pushed_sources,
                    save_push=parts.pushes.save,
                    reload=reloader.reload,
                )
                async with serving(api, config.api, reloader):
                    with trio.CancelScope() as running:
                        handler.started(reloader, running)
                        with loading():
                            await parts.runner.ready.wait()
                        notifier.ready(f"{parts.runner.membership.me.name} in {config.cluster.name}")
                        trim_heap()  # release what imports and the first reading of sources have freed
                        await trio.sleep_forever()
                    node.leave_at_end = handler.leaves
                    await trio.sleep(_SIGNAL_SECONDS)
                    if handler.host_shuts_down:
                        await parts.commands.announce_shutdown()
            outer.cancel_scope.cancel()
    return handler.leaves
