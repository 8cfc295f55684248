"""The tasks that answer: a process each, with a socket in its node's namespace (:mod:`tests.support.cluster.answerers`).

Those of one node are containers, where there is a Docker for it.
"""

import json
import subprocess
import sys
from types import TracebackType
from typing import IO, Any, Final, Self, cast

from demo.load import VIP
from tests.support.cluster import CHECKOUT
from tests.support.servers.docker_engine import Dockerd

PORT: Final = 8000
LABELS: Final = {"minuteman.vip": f"tcp://{VIP[0]}:{VIP[1]}", "minuteman.scheduler": "wrr"}


class Containers:
    """The task of one node, as containers of the engine there, one after the other; its source reads their labels."""

    ADDRESS: Final = "172.17.0.2"
    """Where the engine puts the first one; on its host it is reached there."""

    def __init__(self, engine: Dockerd, name: str) -> None:
        """``name`` is the node's, and the container's."""
        self.name: Final = name
        self._engine: Final = engine
        self._answered = 0

    def start(self) -> None:
        """One that answers each request with its name."""
        command = "exec httpd -f -v -p 80 -h /www 2>&1"  # -v: it logs each request
        self._engine.run(self.name, LABELS, "-p", f"{PORT}:80", command=command)

    def end(self) -> int:
        """Kill it; how many requests were answered, by all of them."""
        self._answered += self._engine.docker("logs", self.name).count("response:200")
        self._engine.docker("rm", "-f", self.name)
        return self._answered


class Tasks:
    """None runs yet. Leaving the context ends them all."""

    def __init__(self, containers: Containers | None = None) -> None:
        """``containers`` are in place of that node's process."""
        self.containers: Final = containers
        self._processes: Final[dict[str, subprocess.Popen[bytes]]] = {}

    def __enter__(self) -> Self:
        """Nothing more to do."""
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        """Kill the processes."""
        for name in list(self._processes):
            self.kill(name)

    def start(self, name: str, netns: str, address: str) -> None:
        """One more, that answers each request with its name."""
        if self.containers and self.containers.name == name:
            self.containers.start()
            return
        command = [sys.executable, "-m", "tests.support.cluster.answerers"]
        self._processes[name] = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=CHECKOUT)
        self._ask(name, listen=name, netns=netns, at=[[address, PORT]])

    def kill(self, name: str) -> None:
        """End it with SIGKILL."""
        if self.containers and self.containers.name == name:
            self.containers.end()
            return
        with self._processes.pop(name) as process:
            process.kill()

    def end(self, name: str) -> int:
        """End it; return how many requests it has answered."""
        if self.containers and self.containers.name == name:
            return self.containers.end()
        answered = int(self._ask(name, close=name)["answered"])
        self.kill(name)
        return answered

    def _ask(self, name: str, **order: Any) -> dict[str, Any]:
        process = self._processes[name]
        orders, answers = cast("IO[bytes]", process.stdin), cast("IO[bytes]", process.stdout)
        orders.write(json.dumps(order).encode() + b"\n")
        orders.flush()
        answer = answers.readline()
        if not answer:
            raise EOFError(f"the task of {name} has ended")
        return cast("dict[str, Any]", json.loads(answer))
