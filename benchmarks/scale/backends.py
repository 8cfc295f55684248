"""The backends: one namespace that has all of their addresses, and a few listening sockets in it."""

import socket
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from benchmarks.scale.plan import BACKENDS, OPEN_PORT, VICTIM_PORTS
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.owned_namespaces import run_lines

BALANCER, SERVER = 0, 1
"""The two hosts."""
_BACKLOG = 4096


def add_routes(hosts: ClusterNamespaces) -> None:
    run_lines([f"route add local {BACKENDS} dev lo"], namespace=hosts.namespace(SERVER))
    run_lines([f"route add {BACKENDS} via {hosts.address(SERVER)}"], namespace=hosts.namespace(BALANCER))


@contextmanager
def serving(hosts: ClusterNamespaces) -> Iterator[dict[int, socket.socket]]:
    """Yields the listeners by port. Closing a victim's listener kills that backend."""
    add_routes(hosts)
    with ExitStack() as stack:
        listeners = {}
        with hosts.inside(SERVER):
            for port in (OPEN_PORT, *VICTIM_PORTS):
                listeners[port] = stack.enter_context(socket.create_server(("", port), backlog=_BACKLOG))
        # A victim gets so few checks that its queue never fills, so nobody accepts there.
        thread = threading.Thread(target=_accept_and_close, args=(listeners[OPEN_PORT],))
        thread.start()
        stack.callback(thread.join)
        stack.callback(listeners[OPEN_PORT].shutdown, socket.SHUT_RDWR)
        yield listeners


def _accept_and_close(listener: socket.socket) -> None:
    with suppress(OSError):  # the listener was shut down
        while True:
            listener.accept()[0].close()
