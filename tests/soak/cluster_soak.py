"""The schedule `cluster`: nodes fail and return, and their tables are compared with a model."""

import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from tests.soak.checkers import Finding
from tests.soak.checkers.foreign import foreign_untouched
from tests.soak.checkers.rest import AtRest, nothing_written
from tests.soak.schedule import Planner, first_document
from tests.soak.soak import CONVERGENCE_SECONDS, LOOK_SECONDS, START_SECONDS, Options, Soak
from tests.soak.stage import Stage
from tests.soak.steady_client import SteadyClient
from tests.soak.steps import Kind, Step
from tests.soak.world import World, difference

REST_SECONDS: Final = 14.0
"""An audit of every daemon is within it."""
QUIET_SECONDS: Final = 3.0
"""A daemon that has changed its kernel sees to the host, and says so.

For so long nobody has to have said so before a rest begins.
"""
REST_EVERY_ROUNDS: Final = 8
REQUESTS_PER_SECOND: Final = 10.0
_COMPARISONS: Final = 5
_FULL_DISK_SECONDS: Final = 60.0
"""For so long after there is room again a daemon may still speak of a full disk: it tries again with back-off."""

_now = time.perf_counter


class ClusterSoak(Soak):
    def __init__(self, options: Options, say: Callable[[str], object], stop: threading.Event) -> None:
        super().__init__(options, say, stop)
        self._world = World(options.nodes)
        self._planner = Planner(options.seed, options.nodes)
        self._full_until = [0.0] * options.nodes
        self._rested_in_round = 0

    def _open_stage(self, directory: Path) -> Stage:
        stage = Stage(self.options.nodes, directory)
        self._kernels = stage.kernels
        return stage

    def _start(self) -> None:
        nodes = range(self.options.nodes)
        for node in nodes:
            self._world.nodes[node].document = first_document(node)
        self._world.apply(Step(0, Kind.JOIN, tuple(nodes)), _now())
        self._stage.cluster.start(nodes)
        self._stage.cluster.wait_until(
            lambda: not any(self._differences().values()), "all nodes have all backends", START_SECONDS * self.options.patience
        )
        self.say(f"{self._clock()}  {len(nodes)} daemons, and every kernel has every backend")

    def _open_client(self) -> SteadyClient:
        return self._stage.client(REQUESTS_PER_SECOND)

    def _rounds(self) -> Iterator[list[Step]]:
        return self._planner.rounds()

    def _apply(self, step: Step) -> None:
        for node in step.nodes:
            if step.kind in {Kind.PANIC, Kind.CUT}:
                self.requests.out_of_reach(node, _now())
            if step.kind in {Kind.FILL_DISK, Kind.FREE_DISK}:
                self._full_until[node] = _now() + _FULL_DISK_SECONDS
        self._world.apply(step, _now())
        self._stage.do(step)

    def _end_round(self) -> None:
        self._settle(self._differences)
        if self._may_go_on():
            self._compare_with_ipvsadm()
        if self.rounds >= self._rested_in_round + REST_EVERY_ROUNDS and not self._world.is_open(_now()):
            self._rest()

    def _finish(self) -> None:
        self.say(f"{self._clock()}  all that is still to be taken back")
        self._round(self._planner.last())
        self._rest()

    def _judge_requests(self) -> list[Finding]:
        found = []
        for failure in self._client.take_failures():
            self.failed += 1
            found += self.requests.judge(failure)
        return found

    def _causes(self, node: int) -> frozenset[str]:
        return frozenset({"full disk"} if _now() < self._full_until[node] else ())

    def _is_undisturbed(self, node: int) -> bool:
        return self._world.nodes[node].is_undisturbed

    def _compare_with_ipvsadm(self) -> None:
        """Of one node, each round of another, that what is read here is what others read."""
        node = self._world.connected[self.rounds % len(self._world.connected)]
        found = ""
        for _ in range(_COMPARISONS):
            ours, theirs = self._kernels.read(node), self._kernels.read_by_ipvsadm(node)
            if ours == theirs:
                return
            found = f"ipvsadm reads {theirs}, and we {ours}"  # or it has changed in between: while a lease runs out, say
        self._find([Finding("convergence", node, found)])

    def _differences(self) -> dict[int, str]:
        now = _now()
        found: dict[int, str] = {}
        for node in self._world.connected:
            seen = self._kernels.read(node)
            self._find(foreign_untouched(node, self._world.nodes[node].foreign, seen))
            foreign = self._world.nodes[node].foreign
            announced, ours = self._kernels.announced(node), {vip.partition(":")[0] for vip in seen if vip not in foreign}
            text = difference(self._world.expected(now, node), seen)
            found[node] = (
                text if announced == ours else f"announced are {sorted(announced)}, and should be {sorted(ours)}; {text}"
            )
        return found

    def _rest(self) -> None:
        """See that nothing is written while nothing changes."""
        self._wait_for_quiet()
        before = {node: self._at_rest(node) for node in self._world.connected}
        self._watch_until(_now() + REST_SECONDS)
        for node, then in before.items():
            self._find(nothing_written(node, then, self._at_rest(node)))
        self.rests += 1
        self._rested_in_round = self.rounds

    def _wait_for_quiet(self) -> None:
        quiet, most = QUIET_SECONDS * self.options.patience, CONVERGENCE_SECONDS * self.options.patience
        began = since = _now()
        writes = self.logs.writes.total()
        while _now() - since < quiet and self._may_go_on():
            time.sleep(LOOK_SECONDS)
            self._look()
            if self.logs.writes.total() != writes:
                since, writes = _now(), self.logs.writes.total()
            if _now() - began > most:
                self._find(
                    [Finding("rest", None, f"kernels are changed again and again, {most:g} s after all were as they should be")]
                )
                return

    def _at_rest(self, node: int) -> AtRest:
        ledger = self._stage.state_directory(node) / "ledger.json"
        return AtRest(self._kernels.read(node), self.logs.writes[node], ledger.stat().st_mtime_ns if ledger.exists() else 0)
