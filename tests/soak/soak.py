"""One soak: rounds of disturbances, each followed by a wait until all kernels are as they should be.

The checkers are on throughout. Each schedule has a subclass, which supplies its machines and steps.
"""

import platform
import threading
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from tests.soak.api_watch import ApiWatch
from tests.soak.checkers import Finding
from tests.soak.checkers.api import ApiAnswers
from tests.soak.checkers.convergence import Convergence
from tests.soak.checkers.leftovers import nothing_left
from tests.soak.checkers.logs import Logs
from tests.soak.checkers.memory import Memory
from tests.soak.checkers.requests import RequestsServed
from tests.soak.checkers.state_files import StateFiles
from tests.soak.hosts.bystanders import Bystanders
from tests.soak.hosts.site import Site
from tests.soak.stage import Stage
from tests.soak.steady_client import SteadyClient
from tests.soak.steps import Kind, Step
from tests.support.cluster.daemon_cluster import DaemonEndedError

CONVERGENCE_SECONDS: Final = 60.0
"""An audit (12 s), a drain (2 s) and detection take twenty, as much as a retry after a full disk.

The rest is for a busy machine.
"""
DETECTION_SECONDS: Final = 5.0
API_SECONDS: Final = 10.0
START_SECONDS: Final = 300.0
LOOK_SECONDS: Final = 0.25
_MEMORY_SECONDS: Final = 10.0
_LATE_SECONDS: Final = 8.0
_OF_THE_KERNEL: Final = frozenset({"bpfilter_umh"})
"""Programs that the kernel starts by itself: that of iptables' filter, at its first use."""
_MOST_FINDINGS: Final = 20
_LOG_TAIL_CHARACTERS: Final = 6000

_now = time.perf_counter


@dataclass(frozen=True, slots=True)
class Options:
    """What is wanted: minutes of churn, nodes, the seed of the schedule, and how much a busy machine stretches deadlines."""

    minutes: float
    nodes: int
    seed: int
    patience: float
    schedule: str = "cluster"
    steps: int = 0
    """If it is not 0, the soak ends with the round that reaches this number of steps, however long that takes."""


class Soak(ABC):
    """Args: options: What is wanted. say: Called with each line of progress. stop: When set, it ends in an orderly way."""

    def __init__(self, options: Options, say: Callable[[str], object], stop: threading.Event) -> None:
        self.options, self.say, self.stop = options, say, stop
        self.findings: list[Finding] = []
        self.steps: Counter[Kind] = Counter()
        self.rounds = 0
        self.convergence = Convergence(CONVERGENCE_SECONDS * options.patience)
        self.requests = RequestsServed(DETECTION_SECONDS * options.patience)
        self.failed = 0
        self.logs, self.memory, self.files, self.api = (
            Logs(),
            Memory(),
            StateFiles(),
            ApiAnswers(API_SECONDS * options.patience),
        )
        self.rests = 0
        self.comparisons = 0
        self.uninstalls = 0
        self.answers: Counter[str] = Counter()
        self.worst_request_seconds = 0.0
        self.tails: dict[int, str] = {}
        self.churn_seconds = 0.0
        self._began = _now()
        self._touched = [0] * options.nodes
        self._read = [0] * options.nodes
        self._disturbed_at = 0.0
        self._memory_at = 0.0
        self._said_late_at = 0.0

    def run(self) -> None:
        """All of it; what is wrong is in `findings` afterwards."""
        before = _what_is_there()
        try:
            with ExitStack() as stack:
                directory = Path(stack.enter_context(TemporaryDirectory(prefix="minuteman-soak-")))
                self._stage = stack.enter_context(closing(self._open_stage(directory)))
                try:
                    self._churn()
                except DaemonEndedError as error:
                    self._find([Finding("endings", None, str(error))])
                except (TimeoutError, RuntimeError, OSError) as error:
                    self._find([Finding("soak", None, f"{type(error).__name__}: {error}")])
                finally:
                    self._keep_tails()
        except Exception as error:  # noqa: BLE001 - the summary is to be seen in any case
            self._find([Finding("soak", None, f"{type(error).__name__}: {error}")])
        self._find(nothing_left(before, _what_is_there()))
        self._find(self.memory.findings())

    # What each schedule supplies

    @abstractmethod
    def _open_stage(self, directory: Path) -> Stage | Site:
        """Build the machines."""

    @abstractmethod
    def _start(self) -> None:
        """Start the daemons, and wait until they serve."""

    @abstractmethod
    def _open_client(self) -> SteadyClient | Bystanders:
        """Start the traffic that runs throughout."""

    @abstractmethod
    def _rounds(self) -> Iterator[list[Step]]: ...

    @abstractmethod
    def _apply(self, step: Step) -> None: ...

    @abstractmethod
    def _end_round(self) -> None: ...

    @abstractmethod
    def _finish(self) -> None: ...

    @abstractmethod
    def _judge_requests(self) -> list[Finding]: ...

    @abstractmethod
    def _causes(self, node: int) -> frozenset[str]:
        """What was done to a node that explains failures in its log."""

    @abstractmethod
    def _is_undisturbed(self, node: int) -> bool: ...

    # Rounds

    def _churn(self) -> None:
        self._start()
        began = _now()
        with ExitStack() as stack:
            self._client = stack.enter_context(closing(self._open_client()))
            stack.callback(self._note, began)
            self._watch = stack.enter_context(closing(ApiWatch(self._stage.cluster, self.api, self._life_of)))
            rounds = self._rounds()
            while self._may_go_on() and not self._has_done_enough(_now() - began):
                self._round(next(rounds))
            if self._may_go_on():
                self._finish()
            self._client.close()
            self._look()

    def _has_done_enough(self, seconds: float) -> bool:
        if self.options.steps:
            return self.steps.total() >= self.options.steps
        return seconds >= 60 * self.options.minutes

    def _note(self, began: float) -> None:
        """However it ended."""
        self.churn_seconds = _now() - began
        self.answers, self.worst_request_seconds = self._client.answers, self._client.worst_seconds

    def _round(self, steps: list[Step]) -> None:
        self.rounds += 1
        began = self._disturbed_at = _now()
        for step in steps:
            self._watch_until(began + step.at)
            if not self._may_go_on():
                return
            self._do(step)
            self._watch_until(_now() + step.pause_seconds)
        self._end_round()

    def _watch_until(self, end: float) -> None:
        while (left := end - _now()) > 0 and self._may_go_on():
            time.sleep(min(left, LOOK_SECONDS))
            self._look()

    def _do(self, step: Step) -> None:
        self.say(f"{self._clock()}  {step}")
        self.steps[step.kind] += 1
        for node in step.nodes:
            self._touched[node] += 1
        self._apply(step)
        for node in step.nodes:
            self._touched[node] += 1
        self._disturbed_at = _now()
        self._look()

    def _settle(self, read_differences: Callable[[], Mapping[int, str]]) -> None:
        over = False
        while not over and self._may_go_on():
            self._look()
            differences = read_differences()
            over, found = self.convergence.look(_now() - self._disturbed_at, differences)
            self._find(found)
            self._say_what_is_late(differences)
            if found:
                self.stop.set()  # nothing that follows would tell more
            if not over:
                time.sleep(LOOK_SECONDS)
        if over and not self.stop.is_set():
            answered = sum(self._client.answers.values())
            self.say(
                f"{self._clock()}  round {self.rounds} has settled {self.convergence.times[-1]:.1f} s after its last "
                f"disturbance; {answered} requests answered, {self.failed} failed, {len(self.findings)} findings"
            )

    def _say_what_is_late(self, differences: Mapping[int, str]) -> None:
        """Now and then, for who watches."""
        if _now() - max(self._disturbed_at, self._said_late_at) > _LATE_SECONDS:
            self._said_late_at = _now()
            wrong = {node: text for node, text in differences.items() if text}
            for node, text in list(wrong.items())[:1]:
                self.say(f"{self._clock()}  {len(wrong)} kernels are not as they should be; n{node}: {text:.300}")

    # All the time

    def _may_go_on(self) -> bool:
        return not self.stop.is_set() and len(self.findings) < _MOST_FINDINGS

    def _find(self, found: list[Finding]) -> None:
        for finding in found:
            self.findings.append(finding)
            self.say(f"{self._clock()}  FOUND  {finding}")

    def _look(self) -> None:
        """What is looked at all the time, and costs little."""
        running = self._stage.cluster.running
        self._find(self._judge_requests())
        self._find(self._watch.take_findings())
        now = _now()
        for node in range(self.options.nodes):
            self._find(self.logs.read(node, self._log_since(node), self._causes(node)))
        if now - self._memory_at > _MEMORY_SECONDS:
            self._memory_at = now
            for node in sorted(running):
                pid = self._stage.cluster.pid(node)
                with suppress(FileNotFoundError, ProcessLookupError, StopIteration):  # it has just ended
                    self.memory.add(node, pid, now, *_memory_of(pid))
                self._find(self.files.look(node, self._stage.state_sizes(node)))

    def _log_since(self, node: int) -> str:
        path = self._stage.cluster.directory(node) / "log"
        if not path.exists() or path.stat().st_size == self._read[node]:
            return ""
        with path.open("rb") as file:
            file.seek(self._read[node])
            data = file.read()
        self._read[node] += len(data)
        return data.decode(errors="replace")

    def _life_of(self, node: int) -> int | None:
        return self._touched[node] if self._is_undisturbed(node) else None

    def _keep_tails(self) -> None:
        for node in {finding.node for finding in self.findings} - {None}:
            assert node is not None
            self.tails[node] = self._stage.cluster.log(node)[-_LOG_TAIL_CHARACTERS:]

    def _clock(self) -> str:
        return f"{_now() - self._began:7.1f} s"

    def summary(self) -> dict[str, Any]:
        """All that is known in the end, as plain data."""
        return {
            "seed": self.options.seed,
            "schedule": self.options.schedule,
            "steps": self.steps.total(),
            "minutes": self.options.minutes,
            "nodes": self.options.nodes,
            "kernel": platform.release(),
            "churn_seconds": round(self.churn_seconds, 1),
            "rounds": self.rounds,
            "disturbances": {str(kind): count for kind, count in self.steps.most_common()},
            "requests": {
                "answered": dict(sorted(self.answers.items())),
                "failed": self.failed,
                "failed_while_a_node_was_being_found_out": self.requests.excused,
                "worst_seconds": round(self.worst_request_seconds, 3),
            },
            "convergence": {
                "times": [round(seconds, 2) for seconds in self.convergence.times],
                "worst_seconds": round(self.convergence.worst_seconds, 2),
                "allowed_seconds": self.convergence.deadline_seconds,
            },
            "rests": self.rests,
            "comparisons": self.comparisons,
            "uninstalls": self.uninstalls,
            "api": {"asked": self.api.asked, "worst_seconds": round(self.api.worst_seconds, 3)},
            "events": dict(self.logs.events.most_common()),
            "warnings": dict(self.logs.warnings.most_common()),
            "failures_with_a_cause": dict(self.logs.allowed),
            "state_files": dict(sorted(self.files.largest.items())),
            "memory": [
                {
                    "node": life.node,
                    "minutes": round(life.lasted_seconds / 60, 1),
                    "first_kib": life.anonymous_kib[0],
                    "last_kib": life.anonymous_kib[-1],
                    "kib_per_minute": None if life.slope_kib_per_minute is None else round(life.slope_kib_per_minute, 1),
                    "descriptors": life.descriptors[-1],
                    "samples_kib": life.anonymous_kib[::6],
                }
                for life in self.memory.longest
            ],
            "findings": [{"checker": finding.checker, "node": finding.node, "text": finding.text} for finding in self.findings],
            "logs": {f"n{node}": tail for node, tail in sorted(self.tails.items())},
        }


def _memory_of(pid: int) -> tuple[int, int]:
    """KiB of a process's memory that is of no file, and how many descriptors it has.

    What it still shares with the process that it was forked from is counted too: that becomes its own page by page, and is no
    growth.
    """
    kib = next(
        int(line.split()[1]) for line in Path(f"/proc/{pid}/status").read_text().splitlines() if line.startswith("RssAnon:")
    )
    return kib, sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())


def _what_is_there() -> dict[str, set[str]]:
    """Processes (kernel threads aside), namespaces and mounts."""
    processes = set()
    for path in Path("/proc").glob("[0-9]*"):
        try:
            words = (path / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace").strip()
        except OSError:
            continue
        if words and words not in _OF_THE_KERNEL:
            processes.add(f"{path.name} {words[:120]}")
    netns = Path("/run/netns")
    return {
        "processes": processes,
        "namespaces": {path.name for path in netns.iterdir()} if netns.exists() else set(),
        "mounts": {line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()} - {"/run/netns"},
    }
