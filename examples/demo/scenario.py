"""The play: steps, each of which asserts what it shows."""

import math
import subprocess
import sys
from collections.abc import Callable
from typing import Final

from demo import floating
from demo.load import VIP
from demo.plain import harm_of
from demo.processes import now
from demo.record import longest_gap, percentages, shares, worst_deviation
from demo.stage import CLIENT, HOLDER, NAMES, Repair, Stage, as_equal_shares, realtime
from demo.tasks import PORT

TOLERANCE: Final = 0.05
"""How far a share may be from an equal one: five percentage points."""
BOUND_SECONDS: Final = 120.0
"""How long anything may take. The times are shown and not judged, because they depend on the machine."""
_SETTLE_SECONDS: Final = 0.3
"""For a table's change to reach connections: those that began before it may end after it."""
_FIRST_ANSWERS: Final = 10
_DRAINED, _ASKED, _KILLED, _LOST = 2, 1, 1, HOLDER


class Scenario:
    """The steps, in their order."""

    def __init__(self, stage: Stage, seconds: float, *, stays: bool = False, pause: Callable[[], None] | None = None) -> None:
        """Each change is watched for ``seconds``, then ``pause`` is called. With ``stays`` all nodes are alive at the end."""
        self.stage: Final = stage
        self.seconds: Final = seconds
        self._stays: Final = stays
        self._pause: Final = pause
        self._lost: Final[set[int]] = set()
        """Nodes whose tasks have died at some time."""

    def play(self) -> None:
        """All of it.

        Raises:
            ClaimFailed: Something is not as claimed.
        """
        lost, drained = NAMES[_LOST], NAMES[_DRAINED]
        steps: list[tuple[str, Callable[[], None]]] = [
            ("three tasks appear", self._appear),
            ("two more", self._more),
            (f"an operator drains {drained}", self._drain),
            (f"the task of {NAMES[_KILLED]} is killed", self._kill),
            (f"{lost} panics, and the floating address moves", self._panic),
            (f"{lost} returns", self._return),
        ]
        if not self._stays:
            steps.append((f"all but {NAMES[CLIENT]} panic", self._alone))
        for title, step in steps:
            self.stage.begin(title, len(steps))
            step()
        self._stop()
        self.stage.end()

    # The steps

    def _appear(self) -> None:
        self._start(1, 2, 3)
        self.stage.wait(f"{VIP[0]} is an address of {NAMES[CLIENT]}", self._is_announced, BOUND_SECONDS)
        self.stage.client.child.channel.send(start=True)
        self.stage.note(f"a client on {NAMES[CLIENT]} begins to ask the VIP")
        self._watch_shares()

    def _more(self) -> None:
        self._start(0, 4)
        self._watch_shares()

    def _drain(self) -> None:
        stage, drained = self.stage, NAMES[_DRAINED]
        began = self._verb("drain", "node", drained, "--reason", "new disk")
        stage.desired[drained] = 0
        self._converged(f"{drained} has weight 0 in all kernels", since=began)
        self._watch_shares()
        began = self._verb("undrain", "node", drained)
        stage.desired[drained] = 1
        self._converged(f"{drained} has weight 1 in all kernels", since=began)
        stage.no_failures("the drain lost no request")

    def _kill(self) -> None:
        stage, name = self.stage, NAMES[_KILLED]
        stage.note(
            f"kill -9 of the task's process on {name}: its host and its daemon live on, and its port refuses connections"
        )
        began = now()
        stage.tasks.kill(name)
        self._lost.add(_KILLED)
        stage.desired[name] = 0
        zero = stage.wait(f"{NAMES[CLIENT]} has ejected it", lambda: stage.rows(CLIENT)[name] == 0, BOUND_SECONDS, since=began)
        stage.repairs.append(Repair(began, zero))
        stage.step.seen.append(f"ejected on {NAMES[CLIENT]} after {zero:.2f} s")
        self._converged("its health check has told all kernels", since=began)
        self._count_harm()
        stage.note(f"the task of {name} is started again")
        stage.tasks.start(name, stage.cluster.netns(_KILLED), stage.cluster.address(_KILLED))
        stage.desired[name] = 1
        self._converged(f"{name} is back in all kernels")

    def _panic(self) -> None:
        lost = NAMES[_LOST]
        self._start_outside()
        self.stage.note(f"{lost} panics: its link is down, its daemon and its task are killed")
        self._lose([_LOST], lost)
        self._judge_outside()

    def _start_outside(self) -> None:
        stage = self.stage
        stage.floating.move_to(_LOST)  # a machine that stood still for longer than the lease may have lost it
        stage.note(f"a client on a host without a node begins to ask {floating.ADDRESS}, which {NAMES[_LOST]} holds")
        stage.outside.child.channel.send(start=True)
        answered = stage.outside.record.answered
        stage.wait("the outside client is served", lambda: answered.total() >= _FIRST_ANSWERS, BOUND_SECONDS)

    def _judge_outside(self) -> None:
        """The outage is shown, but only a failed request counts against the claim, so that a slow machine passes."""
        stage, outside = self.stage, self.stage.outside
        outside.child.channel.send(stop=True)
        stage.play(BOUND_SECONDS, until=lambda: outside.sent is not None)
        requests = outside.record.requests
        stage.claim(outside.sent == len(requests), "every request from outside has ended")
        stage.play(BOUND_SECONDS, until=lambda: len(stage.floating.holders(stage.alive)) == 1)
        holders = [NAMES[node] for node in stage.floating.holders(stage.alive)]
        stage.claim(len(holders) == 1, f"one node has taken {floating.ADDRESS} over", f"{len(holders)} have it")
        gap = f"the longest gap between answers was {longest_gap(requests):.2f} s"
        cut = f"; {len(outside.record.cut)} open at a move broke" if outside.record.cut else ""
        text = f"outside: all {len(requests)} requests connected, {gap}{cut}"
        stage.no_failures(text, outside=True)
        stage.step.seen += [f"{floating.ADDRESS} moved to {', '.join(holders)}", text]

    def _alone(self) -> None:
        """The last node hears nobody, so that nobody can tell it who has died: it probes the other hosts itself."""
        lost = [node for node in self.stage.alive if node != CLIENT]
        self.stage.note(f"{', '.join(NAMES[node] for node in lost)} panic together: {NAMES[CLIENT]} hears nobody any more")
        self._lose(lost, "what they ran")

    def _lose(self, lost: list[int], what: str) -> None:
        stage = self.stage
        began = realtime(stage.cluster.panic(lost))
        stage.silent.update(lost)
        self._lost.update(lost)
        names = [NAMES[node] for node in lost]
        for name in names:
            stage.tasks.kill(name)
            del stage.desired[name]
        zero = stage.wait(
            f"{what} has weight 0 in all kernels",
            lambda: all(self._weights(name) <= {0, None} for name in names),
            BOUND_SECONDS,
            since=began,
        )
        gone = stage.wait(f"{what} is gone from all kernels", self._are_desired, BOUND_SECONDS, since=began)
        stage.repairs.append(Repair(began, zero, gone))
        stage.step.seen.append(f"repaired: weight 0 in all kernels after {zero:.2f} s, gone after {gone:.2f} s")
        self._count_harm()

    def _count_harm(self) -> None:
        stage, repair = self.stage, self.stage.repairs[-1]
        self._watch_shares()
        stage.play(BOUND_SECONDS, until=lambda: stage.client.ended_until > repair.over)
        text = f"requests: {harm_of(stage.harm(repair))}"
        stage.no_failures(text)
        stage.step.seen.append(text)

    def _return(self) -> None:
        stage, lost = self.stage, NAMES[_LOST]
        stage.note(f"{lost} returns: link, task and daemon")
        began = now()
        stage.tasks.start(lost, stage.cluster.netns(_LOST), stage.cluster.address(_LOST))
        stage.floating.forget(_LOST)
        stage.cluster.revive([_LOST])
        stage.silent.discard(_LOST)
        stage.desired[lost] = 1
        self._converged(f"{lost} is back in all kernels, its own too,", since=began)
        self._watch_shares()

    def _stop(self) -> None:
        """Every request that was sent has ended, and the tasks counted as many as the client."""
        stage = self.stage
        stage.client.child.channel.send(stop=True)
        stage.play(BOUND_SECONDS, until=lambda: stage.client.sent is not None)
        ended = len(stage.record.requests)
        stage.claim(
            stage.client.sent == ended, "every request that was sent has ended", f"{stage.client.sent} were sent, {ended} ended"
        )
        counts = {name: stage.tasks.end(name) for node, name in enumerate(NAMES) if node not in self._lost}
        seen = {name: stage.record.answered[name] for name in counts}
        stage.claim(counts == seen, "the tasks' own counts agree with the client's", f"{counts} is not {seen}")

    def go_on(self) -> None:
        """All runs once more as it did before the end, until somebody ends the demo."""
        stage = self.stage
        for node, name in enumerate(NAMES):
            if node not in self._lost:
                stage.tasks.start(name, stage.cluster.netns(node), stage.cluster.address(node))
        stage.client.child.channel.send(start=True)
        stage.play(math.inf)

    # What they check

    def _start(self, *nodes: int) -> None:
        stage = self.stage
        for node in nodes:
            stage.say(node)
            stage.desired[NAMES[node]] = 1
        containers = stage.tasks.containers
        names = [NAMES[node] for node in nodes]
        if containers and containers.name in names:
            names.remove(containers.name)
            stage.note(f"on {containers.name}: docker run -p {PORT}:80 --label minuteman.vip=tcp://{VIP[0]}:{VIP[1]} web")
        stage.note(f"the file sources of {', '.join(names)} say: a task of web is here, weight 1")
        self._converged("all five kernels have it")

    def _converged(self, what: str, *, since: float | None = None) -> None:
        took = self.stage.wait(what, self._are_desired, BOUND_SECONDS, since=since)
        self.stage.step.seen.append(f"{what} after {took:.2f} s")

    def _is_announced(self) -> bool:
        """Which it is a moment after IPVS has the VIP."""
        command = self.stage.cluster.namespaces.command_inside(CLIENT, ["ip", "-o", "address", "show", "to", VIP[0]])
        return VIP[0] in subprocess.run(command, capture_output=True, text=True, check=True, timeout=30).stdout

    def _are_desired(self) -> bool:
        return all(self.stage.rows(node) == self.stage.desired for node in self.stage.alive)

    def _weights(self, name: str) -> set[int | None]:
        """Those that a node's task has in the kernels of who is alive."""
        return {self.stage.rows(node).get(name) for node in self.stage.alive}

    def _watch_shares(self) -> None:
        """Play on, and assert that what follows is shared equally. A busy machine gets several windows of time to show it."""
        stage = self.stage
        expected = as_equal_shares(name for name, weight in stage.desired.items() if weight)
        stage.play(_SETTLE_SECONDS)
        deadline = now() + BOUND_SECONDS
        while True:
            began = now()
            stage.play(self.seconds)
            seen = shares(stage.record.since(began))
            fair = worst_deviation(seen, expected) <= TOLERANCE
            if fair or now() > deadline:
                break
        text = percentages(seen)
        stage.claim(fair, f"the load is shared equally, within {TOLERANCE * 100:g} points: {text}", f"it is not: {text}")
        stage.step.seen.append(f"shares: {text}")
        if self._pause:
            self._pause()

    def _verb(self, *words: str) -> float:
        """An operator's words, said to one node that they do not concern; returns when the operator had typed them."""
        stage, began = self.stage, now()
        stage.note(f"on {NAMES[_ASKED]}: minuteman {' '.join(repr(word) if ' ' in word else word for word in words)}")
        command = [sys.executable, "-m", "pyminuteman", *words, "--yes", "--socket", str(stage.cluster.socket(_ASKED))]
        with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as process:
            try:
                stage.play(BOUND_SECONDS, until=lambda: process.poll() is not None)
            finally:
                process.kill()
            said = process.communicate()[0].strip()
        stage.claim(process.returncode == 0, "it is told to all", f"the verb ended with {process.returncode}: {said}")
        return began
