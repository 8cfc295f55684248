"""A small orchestrator on asyncio: it keeps copies of a server running on this host, and balances a VIP over them.

    sudo python examples/orchestrator.py --address 10.0.0.5 -- python3 -m http.server {port}

Run it on several hosts, with ``--contact`` and ``--key-file``, and the VIP has the copies of them all. A copy that ends is
started again. TERM and Ctrl-C take this host's copies out of the VIP before they are stopped.
"""

import argparse
import asyncio
import contextlib
import signal
import sys

from pyminuteman import VIP, Backend, MinutemanError, open_node
from pyminuteman.node import Node

GRACE_SECONDS = 2.0
"""Time for the other hosts to hear of a stop, and for open requests to end."""


class Service:
    """The copies of one server, each on a port of its own."""

    def __init__(self, node: Node, options: argparse.Namespace) -> None:
        self.node, self.options = node, options
        self.is_up = dict.fromkeys(range(options.first_port, options.first_port + options.copies), False)
        self.processes: dict[int, asyncio.subprocess.Process] = {}

    async def publish(self) -> None:
        """Tell the cluster which copies take connections."""
        # "Halted" says that weight 0 is meant. Without it, hosts would hold back the loss of most backends as a likely mistake.
        backends = [Backend(self.options.address, port, weight=int(up), is_halted=not up) for port, up in self.is_up.items()]
        await self.node.set_vips([VIP.tcp(self.options.vip, self.options.port, backends)])

    async def keep_running(self, port: int) -> None:
        """Run one copy, and start it again whenever it ends."""
        while True:
            command = [word.replace("{port}", str(port)) for word in self.options.command]
            # In a session of its own, the copy does not get the terminal's Ctrl-C.
            process = self.processes[port] = await asyncio.create_subprocess_exec(*command, start_new_session=True)
            while process.returncode is None and not await accepts(self.options.address, port):  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            self.is_up[port] = process.returncode is None
            await self.publish()
            print(f"port {port}: process {process.pid} has started", flush=True)
            print(f"port {port}: process {process.pid} has ended with {await process.wait()}", flush=True)
            self.is_up[port] = False
            await self.publish()
            await asyncio.sleep(1)

    async def stop(self) -> None:
        """Take the copies out of the VIP, and then end them."""
        try:
            self.is_up = dict.fromkeys(self.is_up, False)
            await self.publish()
            await asyncio.sleep(GRACE_SECONDS)
        finally:
            for process in self.processes.values():
                with contextlib.suppress(ProcessLookupError):
                    process.terminate()
                await process.wait()


async def accepts(address: str, port: int) -> bool:
    """Whether a server listens there."""
    try:
        _, writer = await asyncio.wait_for(asyncio.open_connection(address, port), 1)
    except OSError:
        return False
    writer.close()
    return True


async def main(options: argparse.Namespace) -> None:
    """Run until a signal arrives."""
    cluster = {"contacts": options.contact, "key_file": options.key_file, "bind": options.address} if options.key_file else {}
    async with open_node(name=options.address, state_directory=options.state_directory, **cluster) as node:
        service = Service(node, options)
        copies = asyncio.gather(*map(service.keep_running, service.is_up))
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, copies.cancel)
        try:
            with contextlib.suppress(asyncio.CancelledError):
                await copies
        finally:
            await service.stop()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--address", required=True, help="this host's address, at which the copies listen")
    parser.add_argument("--vip", default="198.18.0.1")
    parser.add_argument("--port", type=int, default=80, help="the VIP's port")
    parser.add_argument("--copies", type=int, default=2)
    parser.add_argument("--first-port", type=int, default=8001)
    parser.add_argument("--contact", action="append", help="another host of the cluster; repeatable")
    parser.add_argument("--key-file", help="the cluster's key; without it, this is a single host")
    parser.add_argument("--state-directory")
    parser.add_argument("command", nargs="+", help="the server; {port} stands for the port of a copy")
    given = parser.parse_args()
    if given.contact and not given.key_file:
        parser.error("--contact needs --key-file")
    try:
        asyncio.run(main(given))
    except (MinutemanError, OSError) as error:
        sys.exit(str(error))
