"""The guest's part of a run: an IPVS table for each daemon, the backends, and the clients.

``python -m benchmarks.headline.guest EXPERIMENT`` (JSON) says on standard output which kernel it is, once all is there, and
takes one connection. It goes on at each line that comes there, and answers with one of JSON: the clients start; they begin; the
nodes that the line names panic; what became of the requests.
"""

import fcntl
import json
import os
import socket
import struct
import subprocess
import sys
import threading
import time
from contextlib import ExitStack
from functools import partial
from typing import IO, Any

from benchmarks.headline import relay
from benchmarks.headline.experiment import PORT, VIP, Experiment
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import ServiceKey
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.owned_namespaces import run_lines, thread_inside

INTERFACE = "vec0"
SIOCSIFFLAGS = 0x8914  # linux/sockios.h


class Program:
    """One of Python's that is told and tells lines."""

    def __init__(self, stack: ExitStack, start: Any, name: str, *words: str) -> None:
        command = [sys.executable, "-m", name, *words]
        self._process = stack.enter_context(start(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1))
        stack.callback(self._process.kill)

    def tell(self, line: str) -> None:
        self._process.stdin.write(line + "\n")

    def hear(self) -> str:
        """Its next line.

        Raises:
            RuntimeError: It has ended.
        """
        line: str = self._process.stdout.readline()
        if not line:
            raise RuntimeError(f"{self._process.args} ended with status {self._process.wait()}")
        return line


def set_up_tester(netns: str) -> HostSetup:
    """What a client needs for the VIP on the testing node: its daemon is elsewhere, so this does it, in the daemon's way."""
    setup = HostSetup(HostSettings(), netns=netns)
    setup.set_up()
    services = [ServiceKey.tcp(VIP, PORT)]
    setup.before_ipvs([VIP], services)
    setup.after_ipvs([VIP], services)
    return setup


def take_down(namespaces: ClusterNamespaces, nodes: list[int]) -> None:
    """Their links, on the bridge. To start `ip` for it would take this kernel long enough to be seen in the figures."""
    with thread_inside(namespaces.hub), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        for node in nodes:
            fcntl.ioctl(any_socket, SIOCSIFFLAGS, struct.pack("16sh22x", f"n{node}".encode(), 0))


def requests(experiment: Experiment, namespaces: ClusterNamespaces, lines: IO[str]) -> None:
    """And in their midst the panic."""

    def answer(words: Any = None) -> None:
        lines.write(json.dumps(words) + "\n")
        lines.flush()

    with ExitStack() as stack:
        lines.readline()
        start = partial(namespaces.start, experiment.tester)
        clients = Program(stack, start, "benchmarks.headline.client", json.dumps(experiment.as_data()))
        clients.hear()
        answer()
        lines.readline()
        clients.tell("begin")
        answer()
        dead = json.loads(lines.readline())
        began_ns = time.time_ns()
        take_down(namespaces, dead)
        answer({"began_ns": began_ns, "took_seconds": (time.time_ns() - began_ns) / 1e9})
        lines.readline()
        answer(json.loads(clients.hear()))
        lines.readline()  # the tables are read until the connection ends


def main(text: str) -> None:
    experiment = Experiment.of(json.loads(text))
    run_lines([f"address add {relay.GUEST}/16 dev {INTERFACE}", f"link set {INTERFACE} up"])
    with ExitStack() as stack:
        namespaces = stack.enter_context(ClusterNamespaces(experiment.nodes + 1))
        paths = [f"/run/netns/{namespaces.namespace(node)}" for node in range(namespaces.size)]
        addresses = [str(namespaces.address(node)) for node in range(namespaces.size)]
        by_address = dict(zip(addresses, paths, strict=True))
        threading.Thread(target=relay.serve_connections, args=(by_address,), daemon=True).start()
        for port in (relay.PORT, relay.CONNTRACK_PORT):
            threading.Thread(target=relay.serve, args=(by_address, port), daemon=True).start()
        backends = Program(stack, subprocess.Popen, "tests.support.cluster.answerers")
        for node in range(experiment.nodes):
            at = [[addresses[node], port] for port in experiment.ports]
            backends.tell(json.dumps({"listen": f"n{node}", "netns": paths[node], "at": at}))
            backends.hear()
        stack.enter_context(set_up_tester(paths[experiment.tester]))
        with socket.create_server((relay.GUEST, relay.PORT)) as door:
            print(os.uname().release, flush=True)
            connection, _ = door.accept()
        with connection, connection.makefile("rw") as lines:
            requests(experiment, namespaces, lines)


if __name__ == "__main__":
    main(sys.argv[1])
