"""A small orchestrator on asyncio: it keeps copies of a server running on this host, and balances a VIP over them.

    sudo python examples/orchestrator.py --address 10.0.0.5 -- python3 -m http.server {port}

Run it on several hosts, with ``--contact`` and ``--key-file``, and the VIP has the copies of them all. A copy that ends is
started again. TERM and Ctrl-C take this host's copies out of the VIP before they are stopped.

On a host that has the daemon, pass ``--daemon``. The same calls then go to the daemon, which needs a ``push:`` source.
"""

import argparse
import asyncio
import contextlib
import signal
import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING

from pyminuteman import VIP, Backend, HealthCheck, MinutemanError, VIPSettings, open_node
from pyminuteman.api.client import DEFAULT_SOCKET
from pyminuteman.node import Node, NotDrained, NotReady

if TYPE_CHECKING:
    from pyminuteman.api.async_client import AsyncDaemonClient


class Service:
    """The copies of one server, each on a port of its own."""

    def __init__(self, node: "Node | AsyncDaemonClient", options: argparse.Namespace) -> None:
        self.node, self.options = node, options
        self.processes: dict[int, asyncio.subprocess.Process] = {}
        # With a check of the VIP's own, a new copy gets no connections until it passes.
        check = HealthCheck("http", path=options.health_path) if options.health_path else HealthCheck("tcp")
        self.settings = VIPSettings(check=check)

    def backend(self, port: int) -> Backend:
        """The copy on this port."""
        return Backend(self.options.address, port)

    async def publish(self, ports: Iterable[int]) -> None:
        """Tell the cluster which copies this host has."""
        backends = [self.backend(port) for port in ports]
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

    async def drain(self, backend: Backend) -> None:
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


def balancer(options: argparse.Namespace) -> "contextlib.AbstractAsyncContextManager[Node | AsyncDaemonClient]":
    """A client of this host's daemon, or a node of our own."""
    if options.daemon:
        from pyminuteman.api.async_client import AsyncDaemonClient  # noqa: PLC0415 - it needs the extra "client"

        return AsyncDaemonClient(options.socket, source=options.source)
    cluster = {"contacts": options.contact, "key_file": options.key_file, "bind": options.address} if options.key_file else {}
    return open_node(name=options.address, state_directory=options.state_directory, **cluster)


async def main(options: argparse.Namespace) -> None:
    """Run until a signal arrives."""
    async with balancer(options) as node:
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
    parser.add_argument("--daemon", action="store_true", help="use this host's daemon instead of running a node")
    parser.add_argument("--socket", default=DEFAULT_SOCKET, help="the daemon's socket")
    parser.add_argument("--source", default="", help="the daemon's push source, if it has several")
    parser.add_argument("command", nargs="+", help="the server; {port} stands for the port of a copy")
    given = parser.parse_args()
    if given.contact and not given.key_file:
        parser.error("--contact needs --key-file")
    if given.daemon and (given.key_file or given.state_directory):
        parser.error("with --daemon, the cluster and the state directory are those of the daemon")
    try:
        asyncio.run(main(given))
    except (MinutemanError, OSError) as error:
        sys.exit(str(error))
