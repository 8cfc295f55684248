"""A daemon in a few lines: a node, a configuration file, a log, and signals. It forms one cluster with ``minuteman run``.

    sudo python examples/thin_daemon.py config.toml

The file has the keys of docs/reference/configuration.md, without ``[api]`` and ``[log]``. TERM and Ctrl-C stop the daemon, and
the kernel keeps balancing. USR2 leaves the cluster for good. HUP reads the cluster's keys again.
"""

import logging
import signal
import sys
import tomllib
from pathlib import Path

import trio

from pyminuteman import MinutemanError, open_node

log = logging.getLogger("thin_daemon")


async def main(path: str) -> None:
    """Run a node until a signal stops it. The node logs its events itself."""
    settings = tomllib.loads(await trio.Path(path).read_text(encoding="utf-8"))
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR2) as signals:
        async with open_node(settings=settings) as node:
            async for number in signals:
                if number != signal.SIGHUP:
                    node.leave_at_end = number == signal.SIGUSR2
                    return
                try:
                    log.info("%s", "; ".join(await node.reload_keys()) or "the keys have not changed")
                except MinutemanError as error:
                    log.warning("keeping the previous keys: %s", error)


if __name__ == "__main__":
    if len(sys.argv) != 2:  # noqa: PLR2004
        sys.exit(f"usage: {Path(sys.argv[0]).name} CONFIG")
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    try:
        trio.run(main, sys.argv[1])
    except (MinutemanError, OSError, tomllib.TOMLDecodeError) as error:
        sys.exit(str(error))
