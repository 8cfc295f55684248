"""A check that the caller runs on trio, as the store, sources and health checks require when they are used on their own."""

from __future__ import annotations

import trio

from pyminuteman.errors import NoTrioLoop


def check_trio(caller: str) -> None:
    """Raise NoTrioLoop outside trio, whose own error would not explain what to do."""
    if not trio.lowlevel.in_trio_run():
        raise NoTrioLoop(
            f"{caller} runs on trio, and no trio loop runs here. Call it in an async function that trio.run(function) runs. "
            "Under asyncio or without an event loop, use pyminuteman.open_node, "
            "which runs the store, sources and checks for you"
        )
