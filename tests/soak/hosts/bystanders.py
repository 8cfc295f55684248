"""The clients of the VIPs that no step touches. checkers/bystanders.py has the rules that they are judged by.

Each way has a socket that is kept, and now and then a new one that ends with its first answer.
"""

import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import cycle, islice
from typing import Final

from tests.soak.checkers import Finding
from tests.soak.checkers.bystanders import BystandersServed
from tests.soak.hosts.flow import Flow
from tests.soak.hosts.layout import Way
from tests.soak.hosts.network import Network
from tests.soak.hosts.world import HostWorld

_TURN_SECONDS: Final = 0.5
_NEW_PER_TURN: Final = 3

_now = time.perf_counter


class _Clients:
    """Those of one host."""

    def __init__(self, backends: dict[Way, str], patience: float) -> None:
        self.backends = backends
        self.rules = BystandersServed(patience)
        self.next_ways = cycle(backends)
        self.kept: list[Flow] = []
        self.new: list[Flow] = []
        self.is_paused = False

    def drop(self, flow: Flow) -> None:
        (self.kept if flow in self.kept else self.new).remove(flow)
        flow.close()


class Bystanders:
    """A thread. Close it."""

    def __init__(self, network: Network, world: HostWorld, patience: float) -> None:
        self.answers: Counter[str] = Counter()
        self.worst_seconds = 0.0
        self._network = network
        self._hosts = [_Clients(world.untouched_ways(host), patience) for host in world.layout.hosts]
        self._findings: list[Finding] = []
        self._lock = threading.Lock()
        self._end = threading.Event()
        self._thread = threading.Thread(target=self._run, name="bystanders", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._end.set()
        self._thread.join()
        for host in range(len(self._hosts)):
            self.pause(host)

    def take_findings(self) -> list[Finding]:
        if not self._thread.is_alive() and not self._end.is_set():
            raise RuntimeError("the bystanders' thread has ended")
        with self._lock:
            taken, self._findings = self._findings, []
        return taken

    def is_recovering(self, host: int) -> bool:
        clients = self._hosts[host]
        return not clients.is_paused and not clients.rules.is_whole

    def has_silent_socket(self, host: int, since: float) -> bool:
        with self._lock:
            return any(flow.heard_at < since for flow in self._hosts[host].kept)

    def pause(self, host: int) -> None:
        """Close the host's sockets, and open none until a repair is expected."""
        clients = self._hosts[host]
        with self._lock:
            clients.is_paused = True
            clients.rules.begin_outage()
            for flow in clients.kept + clients.new:
                clients.drop(flow)

    def renew(self, host: int) -> None:
        """Replace the kept sockets of the host's own programs. An old source address rightly stays while one uses it."""
        clients = self._hosts[host]
        with self._lock:
            for flow in list(clients.kept):
                if flow.way.client == "host":
                    clients.drop(flow)

    @contextmanager
    def outage(self, host: int) -> Iterator[None]:
        """Take the rules or services away inside this block. A socket then begins on each way, before they can return."""
        clients = self._hosts[host]
        with self._lock:
            clients.rules.begin_outage()
            yield
            for flow in clients.kept + clients.new:
                flow.take_turn(_now())  # an answer from before the outage proves nothing
            clients.new += map(self._open, clients.backends)

    def expect_repair(self, host: int) -> None:
        with self._lock:
            self._hosts[host].is_paused = False
            self._hosts[host].rules.expect_repair(_now())

    def _run(self) -> None:
        while not self._end.wait(_TURN_SECONDS):
            with self._lock:
                for clients in self._hosts:
                    if not clients.is_paused:
                        self._take_turn(clients)

    def _take_turn(self, clients: _Clients) -> None:
        served = [self._ask(clients, flow) for flow in clients.kept + clients.new]
        missing = clients.backends.keys() - {flow.way for flow in clients.kept}
        clients.kept += map(self._open, sorted(missing))
        if all(served) and not missing:
            clients.rules.end_outage()
        if clients.rules.is_whole:
            clients.new += map(self._open, islice(clients.next_ways, _NEW_PER_TURN))

    def _open(self, way: Way) -> Flow:
        return Flow(self._network.socket_for(way), way, _now())

    def _ask(self, clients: _Clients, flow: Flow) -> bool:
        """Give a socket its turn, and return whether it was served."""
        now, heard_at = _now(), flow.heard_at
        flow.take_turn(now)
        objection = clients.rules.objection(flow.error, flow.heard_at, now)
        if flow.backend:
            self.answers[f"n{flow.way.host}"] += 1
            self.worst_seconds = max(self.worst_seconds, now - heard_at)
            if flow.backend != clients.backends[flow.way]:
                objection = f"the answer came from {flow.backend}"
        is_new = flow in clients.new
        if objection:
            text = f"a {'new' if is_new else 'kept'} socket {flow}: {objection}"
            self._findings.append(Finding("bystanders", flow.way.host, text))
        is_done = is_new and flow.backend
        if objection or is_done or flow.has_ended:
            clients.drop(flow)
        return bool(flow.backend) and not flow.error
