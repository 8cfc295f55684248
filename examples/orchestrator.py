"""A small orchestrator on asyncio: it keeps copies of a server running on this host, and balances a VIP over them.

    sudo python examples/orchestrator.py --address 10.0.0.5 -- python3 -m http.server {port}

Run it on several hosts, with ``--contact`` and ``--key-file``, and the VIP has the copies of them all. A copy that ends is
started again. TERM and Ctrl-C take this host's copies out of the VIP before they are stopped. If the orchestrator is killed
or fails, they keep serving, and its next run takes them over.

On a host that has the daemon, pass ``--daemon``. The same calls then go to the daemon, which needs a ``push:`` source for this
program alone. Name it with ``--source``.
"""

import argparse
import asyncio
import contextlib
import ctypes
import fcntl
import os
import signal
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from pyminuteman import VIP, Backend, HealthCheck, MinutemanError, VIPSettings, open_node
from pyminuteman.api.client import DEFAULT_SOCKET
from pyminuteman.node import Node, NotDrained, NotReady

if TYPE_CHECKING:
    from pyminuteman.api.async_client import AsyncDaemonClient

PIDFD_SEND_SIGNAL, PIDFD_OPEN = 424, 434


def system_call(*arguments: int | None) -> int:
    """Call Linux directly, because conda's Python has neither ``os.pidfd_open`` nor ``signal.pidfd_send_signal``."""
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*arguments)
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


class Process:
    """A running copy. It need not be our child, because an earlier run may have started it."""

    def __init__(self, pid: int, child: subprocess.Popen[bytes] | None = None) -> None:
        self.pid, self.child = pid, child
        self.handle = system_call(PIDFD_OPEN, pid, 0)  # unlike the number, it never comes to mean another process

    @classmethod
    def start(cls, command: list[str], mark: Path) -> Process:
        """Start a copy with an empty file as its standard input, by which later runs find it."""
        with mark.open("w+") as stdin:
            child = subprocess.Popen(command, stdin=stdin, start_new_session=True)  # so it does not get the terminal's Ctrl-C
        return cls(child.pid, child)

    @classmethod
    def find(cls, mark: Path) -> Process | None:
        """The copy that was started with this file, if it still runs."""
        for pid in (int(path.name) for path in Path("/proc").glob("[0-9]*")):
            with contextlib.suppress(OSError):
                if os.getsid(pid) == pid and mark.samefile(f"/proc/{pid}/fd/0"):
                    return cls(pid)
        return None

    def send(self, number: int) -> None:
        """Send a signal, unless it has ended."""
        with contextlib.suppress(ProcessLookupError):
            system_call(PIDFD_SEND_SIGNAL, self.handle, number, None, 0)

    async def wait(self) -> str:
        """Wait until it ends, and say how it did."""
        ended, loop = asyncio.Event(), asyncio.get_running_loop()
        loop.add_reader(self.handle, ended.set)
        try:
            await ended.wait()
        finally:
            loop.remove_reader(self.handle)
        return f"has ended with {self.child.wait()}" if self.child else "has ended"


class Service:
    """The copies of one server, each on a port of its own."""

    def __init__(self, node: Node | AsyncDaemonClient, options: argparse.Namespace) -> None:
        self.node, self.options = node, options
        self.marks = Path(f"/run/orchestrator-{options.address}-{options.vip}-{options.port}")
        self.marks.mkdir(exist_ok=True)
        try:
            fcntl.flock(os.open(self.marks, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise OSError("an orchestrator for this VIP is already running") from None
        self.processes = {int(mark.name): process for mark in self.marks.iterdir() if (process := Process.find(mark))}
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
            if port not in self.processes:
                self.processes[port] = Process.start(command, self.marks / str(port))
            process = self.processes[port]
            await self.publish(self.processes)
            await self.node.undrain(backend=self.backend(port))  # an earlier run may have been killed while it drained
            async with asyncio.TaskGroup() as tasks:
                starting = tasks.create_task(self.watch_start(port, process))
                print(f"port {port}: process {process.pid} {await process.wait()}", flush=True)
                starting.cancel()
            os.close(self.processes.pop(port).handle)
            await self.publish(self.processes)
            await asyncio.sleep(1)

    async def watch_start(self, port: int, process: Process) -> None:
        """End a copy that does not become ready."""
        try:
            await self.node.wait_ready(self.backend(port))
            print(f"port {port}: process {process.pid} has started", flush=True)
        except NotReady as error:
            print(error, flush=True)
            process.send(signal.SIGKILL)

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
                process.send(signal.SIGTERM)
                await process.wait()


def balancer(options: argparse.Namespace) -> contextlib.AbstractAsyncContextManager[Node | AsyncDaemonClient]:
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
        await service.publish(service.processes)  # if the VIP is refused, no copy is started
        copies = asyncio.gather(*(service.keep_running(options.first_port + number) for number in range(options.copies)))
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, copies.cancel)
        with contextlib.suppress(asyncio.CancelledError):
            await copies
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
    parser.add_argument("--source", default="orchestrator", help="the daemon's push source, which no other program may use")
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
