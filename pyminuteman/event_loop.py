"""A check that the caller runs on trio, as membership, store, sources and health checks require."""

from __future__ import annotations

import trio

from pyminuteman.errors import NoTrioLoop


def check_trio(caller: str) -> None:
    """Raise NoTrioLoop outside trio, whose own error would not explain what to do."""
    if not trio.lowlevel.in_trio_run():
        raise NoTrioLoop(
            f"{caller} runs on trio, and no trio loop runs here: call it in an async function that trio.run(function) runs. Under asyncio, "
            "await asyncio.to_thread(trio.run, function) runs it in a thread; in asyncio's own loop do trio.lowlevel.start_guest_run("
            "function, run_sync_soon_threadsafe=loop.call_soon_threadsafe, done_callback=done.set_result), with done = loop.create_future()"
        )
