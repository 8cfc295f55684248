"""The played hosts as the daemon's probes find them. One namespace has all their addresses."""

import selectors
import socket
import threading
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from functools import partial

from benchmarks.headline.relay import SO_RCVBUFFORCE
from benchmarks.large.shapes import PLAYED_NETWORK, REAL, played_address
from pyminuteman.addresses import GOSSIP_PORT
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.owned_namespaces import run_lines

_PLAYED = 1
_BACKLOG = 4096
_BUFFER_BYTES = 1 << 24
"""The daemon passes each burst on to its neighbours, and its answers must not be lost behind that."""


class Network:
    """One thread serves all sockets."""

    def __init__(self, hosts: ClusterNamespaces, ports: range, stack: ExitStack) -> None:
        self._hosts = hosts
        self._selector = stack.enter_context(selectors.DefaultSelector())
        self._sockets = stack.enter_context(ExitStack())
        run_lines([f"route add local {PLAYED_NETWORK} dev lo"], namespace=hosts.namespace(_PLAYED))
        run_lines([f"route add {PLAYED_NETWORK} via {hosts.address(_PLAYED)}"], namespace=hosts.namespace(REAL))
        for side in (REAL, _PLAYED):
            with hosts.inside(side):
                for port in ports:
                    self._watch(socket.create_server(("", port), backlog=_BACKLOG), _accept_and_close)
        self._stop = threading.Event()
        thread = threading.Thread(target=self._serve, name="played hosts")
        thread.start()
        stack.callback(thread.join)
        stack.callback(self._stop.set)

    def gossip_socket(self, host: int, on_readable: Callable[[socket.socket], None]) -> socket.socket:
        with self._hosts.inside(_PLAYED):
            opened = socket.socket(type=socket.SOCK_DGRAM)
        opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, _BUFFER_BYTES)
        opened.bind((played_address(host), GOSSIP_PORT))
        self._watch(opened, on_readable)
        return opened

    def silence(self, hosts: Iterable[int]) -> None:
        self._black_holes("add", hosts)

    def restore(self, hosts: Iterable[int]) -> None:
        self._black_holes("delete", hosts)

    def _black_holes(self, verb: str, hosts: Iterable[int]) -> None:
        lines = [f"route {verb} blackhole {played_address(host)}/32 table local" for host in hosts]
        run_lines(lines, namespace=self._hosts.namespace(_PLAYED))

    def _watch(self, opened: socket.socket, on_readable: Callable[[socket.socket], None]) -> None:
        self._selector.register(self._sockets.enter_context(opened), selectors.EVENT_READ, partial(on_readable, opened))

    def _serve(self) -> None:
        while not self._stop.is_set():
            for key, _ in self._selector.select(0.1):
                key.data()


def _accept_and_close(listener: socket.socket) -> None:
    listener.accept()[0].close()
