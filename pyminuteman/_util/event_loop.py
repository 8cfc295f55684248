"""A check that the caller runs on trio, as sources, health checks and the store in etcd require outside of a node."""

import trio

from pyminuteman.errors import NoTrioLoop


def check_trio(caller: str) -> None:
    """Raise NoTrioLoop outside trio, whose own error would not explain what to do."""
    if not trio.lowlevel.in_trio_run():
        raise NoTrioLoop(
            f"{caller} runs on trio, and no trio loop runs here. Call it in an async function that trio.run(function) runs. "
            "Under asyncio, write: await asyncio.to_thread(trio.run, function), and open all parts inside that function. "
            "If you only want to balance VIPs, pyminuteman.open_node needs no trio"
        )
