r"""A cluster of real daemons, each with its own network namespace and IPVS table, forked from one preloaded process.

For tests, demos and benchmarks on a kernel that has IPVS. Every node has its directory: `config.toml`, `vips.toml` (a file
source, which lists this node's tasks), `api.sock`, `log`, and the daemon's state.

    with DaemonCluster(5, directory) as cluster:
        cluster.say(0, '[[vip]]\nlisten = "tcp://11.0.0.1:80"\n...')
        cluster.start(range(5))
        cluster.panic([3])     # its link goes, then its process
        cluster.revive([3])

The directory must be on a file system that supports inotify (tmpfs does, a guest's view of its host's files does not).
"""

import json
import os
import queue
import signal
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import IO, Any, Final, Self

from pyminuteman._system.state_files import remove_spare
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonUnreachable
from pyminuteman.ipvs import IPVSTable, NetlinkBackend, Scope
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.starters import STARTERS, Starter

_START_SECONDS: Final = 120.0
_END_SECONDS: Final = 60.0
_ANSWER_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.01
_CONTACTS: Final = 3
_EXIT_SIGNALS: Final = frozenset({signal.SIGKILL, signal.SIGTERM, signal.SIGUSR2, signal.SIGPWR})
_NEIGHBOURS: Final = "/proc/sys/net/ipv4/neigh/default/gc_thresh{}"


class DaemonEndedError(Exception):
    """A daemon exited unexpectedly. The message has the last lines of its log."""


class DaemonCluster:
    """`size` nodes, numbered from 0; none runs yet. Use `with` to stop them on exit.

    Args:
        size: Number of nodes.
        directory: An existing directory for the nodes' files.
        settings: Values for every node by `section.key`, as `minuteman run --set` takes them. All else has its default, except
            that daemons have no real-time priority and no key.
        ipv6: Whether nodes have IPv6 addresses.
        starter: Python's arguments for the process that starts the daemons.

    Raises:
        ClusterUnavailableError: The namespaces cannot be created.
        TimeoutError: The process that starts daemons did not become ready.
    """

    def __init__(
        self,
        size: int,
        directory: Path,
        *,
        settings: Mapping[str, str] | None = None,
        ipv6: bool = False,
        starter: Sequence[str] = ("-m", "tests.support.cluster.warm_starter"),
    ) -> None:
        _raise_neighbour_limits(size)
        self.size = size
        self._directory = directory
        self._settings = dict(settings or {})
        self._running: dict[int, int] = {}
        self._codes: dict[int, int] = {}
        self._expected: set[int] = set()
        self._answers: queue.Queue[dict[str, Any] | None] = queue.Queue()
        self._starter: Starter | None = None
        self.namespaces = ClusterNamespaces(size, ipv6=ipv6)
        try:
            for node in range(size):
                self.directory(node).mkdir(exist_ok=True)
                self.say(node, "# no VIP yet\n")
                (self.directory(node) / "config.toml").write_text(self._config(node), encoding="utf-8")
            self._launch_starter([sys.executable, *starter])
            self._wait_for_reply(lambda answer: "ready" in answer)
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.close()

    def close(self) -> None:
        """Kill the daemons and delete their namespaces. Idempotent."""
        if self._starter is not None:
            with suppress(BrokenPipeError):  # it has ended, and its daemons with it
                self._request(clear=True)
            starter, self._starter = self._starter, None
            self._reader.join(_END_SECONDS)
            if self._reader.is_alive():
                starter.kill()  # what it started dies with it
                self._reader.join(_END_SECONDS)
            STARTERS.give_back(starter)
        self.namespaces.close()
        for node in range(self.size):
            remove_spare(self.directory(node))  # a killed daemon leaves it in /run

    # Paths and addresses

    def directory(self, node: int) -> Path:
        return self._directory / f"n{node}"

    def address(self, node: int) -> str:
        return str(self.namespaces.address(node))

    def socket(self, node: int) -> Path:
        return self.directory(node) / "api.sock"

    def log(self, node: int) -> str:
        """A node's log, across restarts."""
        path = self.directory(node) / "log"
        return path.read_text(encoding="utf-8", errors="replace") if path.exists() else ""

    def pid(self, node: int) -> int:
        """The process id of a node's daemon; KeyError if it is not running."""
        return self._running[node]

    @property
    def running(self) -> frozenset[int]:
        self._handle_pending()
        return frozenset(self._running)

    # Sources, API and kernel

    def say(self, node: int, vips: str) -> None:
        """Atomically replace the document of a node's `file` source."""
        new = self.directory(node) / "vips.new"
        new.write_text(vips, encoding="utf-8")
        new.replace(self.directory(node) / "vips.toml")

    def ask(self, node: int, path: str) -> Any:
        """GET a path from a node's API; DaemonError if the daemon is unreachable or returns an error."""
        with DaemonClient(self.socket(node), timeout_seconds=_ANSWER_SECONDS) as client:
            return client.get(path)

    def post(self, node: int, path: str, body: Mapping[str, Any] | None = None) -> Any:
        """POST to a node's API; errors as for `ask`."""
        with DaemonClient(self.socket(node), timeout_seconds=_ANSWER_SECONDS) as client:
            return client.post(path, body)

    def table(self, node: int) -> IPVSTable:
        """Open a node's IPVS table for reading. The caller closes it."""
        return IPVSTable(scope=Scope.services(()), backend=NetlinkBackend(netns=self.netns(node)))

    def netns(self, node: int) -> str:
        return f"/run/netns/{self.namespaces.namespace(node)}"

    # Starting and stopping

    def start(self, nodes: Iterable[int], *, at_a_time: int = 4) -> None:
        """Start daemons, without waiting until they are ready (use `wait_until` and `ask`).

        At most `at_a_time` set up their host together: each runs dozens of programs for that, which on one processor would
        starve the heartbeats of running members.

        Raises:
            TimeoutError: A daemon did not start in time.
            DaemonEndedError: A daemon exited unexpectedly.
        """
        starting: list[int] = []
        for node in nodes:
            self.socket(node).unlink(missing_ok=True)  # left by a killed daemon
            self.wait_until(
                lambda: sum(not self.socket(node).exists() for node in starting) < at_a_time,
                f"of n{starting}, all but {at_a_time - 1} have set up their host",
                _START_SECONDS,
            )
            starting.append(node)
            words = ["run", "--config", str(self.directory(node) / "config.toml")]
            for name, value in self._settings.items():
                words += ["--set", f"{name}={value}"]
            self.launch(node, words)

    def launch(self, node: int, words: Sequence[str], *, may_end: bool = False) -> None:
        """Start `minuteman` with these arguments, in the place of a node's daemon."""
        self._codes.pop(node, None)
        self._expected.discard(node)
        if may_end:
            self._expected.add(node)
        self._request(start=str(node), netns=self.netns(node), log=str(self.directory(node) / "log"), words=words)
        self._wait_for_reply(lambda answer: answer.get("started") == str(node))

    def signal(self, node: int, number: int) -> None:
        """Signal a node's daemon. After SIGKILL, SIGTERM, SIGUSR2 or SIGPWR its exit raises no DaemonEndedError."""
        if number in _EXIT_SIGNALS:
            self._expected.add(node)
        self._request(signal=str(node), number=int(number))

    def wait_ended(self, node: int, seconds: float = _END_SECONDS) -> int:
        """Wait for a node's daemon to exit and return its exit code, negative for a signal; TimeoutError if it runs on."""
        self.wait_until(lambda: node not in self.running, f"n{node} ends", seconds)
        return self._codes[node]

    def panic(self, nodes: Collection[int]) -> int:
        """Simulate a kernel panic: take the links down together, so that peers see only silence, then kill the daemons.

        Returns:
            CLOCK_REALTIME in nanoseconds, before the first link went down.
        """
        began_ns = self.namespaces.take_down(nodes)
        for node in nodes:
            self.signal(node, 9)
        return began_ns

    def revive(self, nodes: Collection[int]) -> None:
        """Bring their links up, and start their daemons again, with the state that they had."""
        for node in nodes:
            self.wait_ended(node)
        self.namespaces.bring_up(nodes)
        self.start(nodes)

    def wait_until(self, true: Callable[[], object], what: str, seconds: float = 60.0) -> float:
        """Poll a condition until it holds, and return the seconds taken. An unreachable daemon counts as false.

        Raises:
            TimeoutError: The condition did not hold in time.
            DaemonEndedError: A daemon exited unexpectedly.
        """
        began = time.perf_counter()
        while not _evaluate(true):
            self._handle_pending()
            waited = time.perf_counter() - began
            if waited > seconds:
                raise TimeoutError(f"not so within {seconds:g} s: {what}")
            time.sleep(max(_POLL_SECONDS, min(waited / 10, 0.5)))  # asking takes the processor from the daemons
        return time.perf_counter() - began

    # The starter process

    def _config(self, node: int) -> str:
        contacts = ", ".join(f'"{self.address(contact)}:61420"' for contact in range(min(_CONTACTS, self.size)))
        return f"""[node]
name = "n{node}"
bind = "{self.address(node)}:61420"
state_directory = "{self.directory(node)}"
realtime = false
[cluster]
contacts = [{contacts}]
insecure = true
[[source]]
name = "files"
place = "file:{self.directory(node) / "vips.toml"}"
[ipvs]
managed = ["11.0.0.0/8"]
[api]
socket = "{self.socket(node)}"
group = ""
"""

    def _launch_starter(self, command: Sequence[str]) -> None:
        self._starter = STARTERS.take(command)
        self._reader = threading.Thread(target=self._read, args=(self._starter.stdout,), name="warm-starter", daemon=True)
        self._reader.start()
        self._request(hello=True)

    def _request(self, **fields: Any) -> None:
        os.write(self._starter.stdin.fileno(), json.dumps(fields).encode() + b"\n")

    def _read(self, answers: IO[bytes]) -> None:
        for answer in map(json.loads, answers):
            if "cleared" in answer:
                break
            self._answers.put(answer)
        self._answers.put(None)

    def _handle_pending(self) -> None:
        while not self._answers.empty():
            self._handle(self._answers.get())

    def _wait_for_reply(self, matches: Callable[[dict[str, Any]], bool]) -> None:
        while True:
            try:
                answer = self._answers.get(timeout=_START_SECONDS)
            except queue.Empty:
                raise TimeoutError("the process that starts daemons does not answer") from None
            self._handle(answer)
            if answer is not None and matches(answer):
                return

    def _handle(self, answer: dict[str, Any] | None) -> None:
        if answer is None:
            raise DaemonEndedError("the process that starts daemons has ended")
        if "started" in answer:
            self._running[int(answer["started"])] = answer["pid"]
        elif "ended" in answer:
            node = int(answer["ended"])
            self._running.pop(node, None)
            self._codes[node] = answer["code"]
            if node not in self._expected:
                raise DaemonEndedError(f"n{node} ended with {answer['code']}:\n{self.log(node)[-4000:]}")


def _raise_neighbour_limits(size: int) -> None:
    """All namespaces share the kernel's neighbour table, which holds 1,024 entries; 40 fully meshed nodes need 1,560."""
    for number, factor in enumerate((2, 4, 8), 1):
        path = _NEIGHBOURS.format(number)
        if not os.path.exists(path):  # noqa: PTH110 - only the initial namespace has it
            return
        with open(path, "r+", encoding="ascii") as file:  # noqa: PTH123 - one open for both
            wanted = max(1024, factor * size * size)
            if int(file.read()) < wanted:
                file.seek(0)
                file.write(f"{wanted}\n")


def _evaluate(condition: Callable[[], object]) -> object:
    try:
        return condition()
    except DaemonUnreachable:
        return False
