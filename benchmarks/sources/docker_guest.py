"""The guest's part of a stage (:mod:`benchmarks.sources.docker_stage`).

It has an IPVS table for each daemon, and clients who go through them.

``python -m benchmarks.sources.docker_guest SIZE`` says on standard output which kernel it is, once all is there, and takes one
connection. Each line that comes there is an order in JSON, and is answered with a line once it is carried out.

    {"begin": 1, "rate": 50}        on node 1, requests on new connections begin, so many a second     null
    {"end": 1}                      and end        {"answers": {"web1": 17}, "failures": ["0.52 s: Connection refused"]}
    {"hold": 1, "count": 4}         as many connections are opened, and half a request is sent on each                  null
    {"finish": 1}                   then the other half                                  ["web1", "web2", "", "web1"]
"""

import json
import os
import socket
import sys
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress
from typing import Any, Final

from benchmarks.headline import relay
from benchmarks.headline.experiment import PORT, VIP
from benchmarks.headline.guest import INTERFACE, set_up_tester
from pyminuteman.host.netns.namespaces import enter, in_namespace
from tests.support.cluster.owned_namespaces import run_lines

HALVES: Final = b"GET / HTTP/1.0\r\n", b"\r\n"
PATIENCE_SECONDS: Final = 20.0
_WORKERS: Final = 8
_CONTAINERS: Final = "172.16.0.0/12"
"""Where an engine puts its bridges."""


class Load:
    """Requests on a steady pace, from a namespace, until it ends."""

    def __init__(self, netns: str, rate: float) -> None:
        self._netns = netns
        self._pause = _WORKERS / rate
        self._ends = threading.Event()
        self._began = time.perf_counter()
        self._answers: Counter[str] = Counter()
        self._failures: list[str] = []
        self._workers = [threading.Thread(target=self._work, args=(at / rate,)) for at in range(_WORKERS)]
        for worker in self._workers:
            worker.start()

    def _work(self, due: float) -> None:
        enter(self._netns)
        while not self._ends.wait(max(0.0, due - self._now())):
            began = self._now()
            try:
                with connected() as connection:
                    self._answers[answer(connection, HALVES[0] + HALVES[1])] += 1
            except OSError as error:
                self._failures.append(f"{began:.2f} s: {error}")
            due = max(due + self._pause, self._now() - self._pause)

    @property
    def count(self) -> int:
        """How many requests have ended."""
        return sum(list(self._answers.values())) + len(self._failures)

    def _now(self) -> float:
        return time.perf_counter() - self._began

    def end(self) -> dict[str, Any]:
        """What became of them."""
        self._ends.set()
        for worker in self._workers:
            worker.join()
        return {"answers": self._answers, "failures": self._failures}


def connected() -> socket.socket:
    """To the VIP."""
    return socket.create_connection((VIP, PORT), timeout=PATIENCE_SECONDS)


def answer(connection: socket.socket, request: bytes) -> str:
    """Who answers.

    Raises:
        OSError: Nobody, or not to the end.
    """
    connection.sendall(request)
    found = b""
    while data := connection.recv(4096):
        found += data
    head, _, body = found.partition(b"\r\n\r\n")
    if b" 200 " not in head.partition(b"\n")[0] or not body:
        raise OSError(f"half an answer: {found!r:.80}")
    return body.decode().strip()


class Orders:
    """Carries them out."""

    def __init__(self, namespaces: list[str]) -> None:
        self._namespaces = namespaces
        self._loads: dict[int, Load] = {}
        self._held: dict[int, list[socket.socket]] = {}

    def obey(self, order: dict[str, Any]) -> Any:
        """What is to be answered."""
        (verb, node), *_ = order.items()
        if verb == "begin":
            self._loads[node] = Load(self._namespaces[node], order["rate"])
        elif verb == "end":
            return self._loads.pop(node).end()
        elif verb == "hold":
            held = in_namespace(self._namespaces[node], lambda: [connected() for _ in range(order["count"])])
            self._held[node] = held
            for connection in held:
                connection.sendall(HALVES[0])
        else:
            return [self._finish(connection) for connection in self._held.pop(node)]
        return None

    @staticmethod
    def _finish(connection: socket.socket) -> str:
        with connection, suppress(OSError):
            return answer(connection, HALVES[1])
        return ""


def namespaces(size: int) -> dict[str, str]:
    """One for each node, all on the daemons' Ethernet segment: their paths, by the address of the daemon."""
    run_lines(
        [
            "link add segment type bridge",
            f"link set {INTERFACE} master segment up",
            f"address add {relay.GUEST}/16 dev segment",
            "link set segment up",
            *(f"netns add n{node}" for node in range(size)),
            *(f"link add p{node} type veth peer name eth0 netns n{node}" for node in range(size)),
            *(f"link set p{node} master segment up" for node in range(size)),
        ]
    )
    for node in range(size):
        # Not the addresses of the daemons: backends are on their side.
        lines = ["link set lo up", f"address add 10.61.128.{node + 1}/16 dev eth0", "link set eth0 up"]
        run_lines([*lines, f"route add {_CONTAINERS} via 10.61.0.{node + 1}"], namespace=f"n{node}")
    return {f"10.61.0.{node + 1}": f"/run/netns/n{node}" for node in range(size)}


def main(size: int) -> None:
    by_daemon = namespaces(size)
    paths = list(by_daemon.values())
    for port in (relay.PORT, relay.CONNTRACK_PORT):
        threading.Thread(target=relay.serve, args=(by_daemon, port), daemon=True).start()
    with ExitStack() as stack:
        for path in paths:
            stack.enter_context(set_up_tester(path))
        with socket.create_server((relay.GUEST, relay.PORT)) as door:
            print(os.uname().release, flush=True)
            connection, _ = door.accept()
        orders = Orders(paths)
        with connection, connection.makefile("rw") as lines:
            for line in lines:
                lines.write(json.dumps(orders.obey(json.loads(line))) + "\n")
                lines.flush()


if __name__ == "__main__":
    main(int(sys.argv[1]))
