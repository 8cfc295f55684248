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
from collections.abc import Iterable

from pyminuteman import VIP, Backend, HealthCheck, MinutemanError, VIPSettings, open_node
from pyminuteman.node import Node, NotDrained, NotReady


class Service:
    """The copies of one server, each on a port of its own."""

    def __init__(self, node: Node, options: argparse.Namespace) -> None:
        self.node, self.options = node, options
        self.processes: dict[int, asyncio.subprocess.Process] = {}
        # With a check of the VIP's own, a new copy gets no connections until it passes.
        check = HealthCheck("http", path=options.health_path) if options.health_path else HealthCheck("tcp")
        self.settings = VIPSettings(check=check)

    def backend(self, port: int) -> str:
        """A copy's address and port, as the node's methods take them."""
        return str(Backend(self.options.address, port).key)

    async def publish(self, ports: Iterable[int]) -> None:
        """Tell the cluster which copies this host has."""
        backends = [Backend(self.options.address, port) for port in ports]
        await self.node.set_vips([VIP.tcp(self.options.vip, self.options.port, backends, self.settings)])

    async def keep_running(self, port: int) -> None:
        """Run one copy, and start it again whenever it ends."""
        command = [word.replace("{port}", str(port)) for word in self.options.command]
        while True:
            # In a session of its own, the copy does not get the terminal's Ctrl-C.
            process = self.processes[port] = await asyncio.create_subprocess_exec(*command, start_new_session=True)
            await self.publish(self.processes)
            await self.node.undrain(backend=self.backend(port))  # an earlier run may have been killed while it drained
            async with asyncio.TaskGroup() as tasks:
                starting = tasks.create_task(self.watch_start(port, process))
                print(f"port {port}: process {process.pid} has ended with {await process.wait()}", flush=True)
                starting.cancel()
            del self.processes[port]
            await self.publish(self.processes)
            await asyncio.sleep(1)

    async def watch_start(self, port: int, process: asyncio.subprocess.Process) -> None:
        """End a copy that does not become ready."""
        try:
            await self.node.wait_ready(self.backend(port))
            print(f"port {port}: process {process.pid} has started", flush=True)
        except NotReady as error:
            print(error, flush=True)
            process.kill()

    async def drain(self, backend: str) -> None:
        """Take a copy out of service, and give its connections time to end."""
        await self.node.drain(backend=backend, reason="its orchestrator stops")
        try:
            await self.node.wait_drained(backend=backend, timeout_seconds=self.options.drain_seconds)
        except NotDrained as error:
            print(error, flush=True)

    async def stop(self) -> None:
        """Let the copies finish their connections from all hosts, and then end them."""
        backends = [self.backend(port) for port in self.processes]
        try:
            await self.publish(self.processes)  # the signal may have interrupted this
            await asyncio.gather(*map(self.drain, backends))
            await self.publish([])
            for backend in backends:
                await self.node.undrain(backend=backend)
        finally:
            for process in self.processes.values():
                with contextlib.suppress(ProcessLookupError):
                    process.terminate()
                await process.wait()


async def main(options: argparse.Namespace) -> None:
    """Run until a signal arrives."""
    cluster = {"contacts": options.contact, "key_file": options.key_file, "bind": options.address} if options.key_file else {}
    async with open_node(name=options.address, state_directory=options.state_directory, **cluster) as node:
        service = Service(node, options)
        copies = asyncio.gather(*(service.keep_running(options.first_port + number) for number in range(options.copies)))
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
    parser.add_argument("--health-path", help="an HTTP path that shows whether a copy works; without it, an open port does")
    parser.add_argument("--drain-seconds", type=float, default=30, help="how long a stop waits for open connections")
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
