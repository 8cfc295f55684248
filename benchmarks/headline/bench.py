"""One run of the experiment.

The daemons are on this machine, each in a network namespace of its own, and their kernels' tables are in a guest.
"""

import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from benchmarks.headline import costs
from benchmarks.headline.costs import Processor
from benchmarks.headline.experiment import FIRST_TASK_PORT, PORT, VIP, Experiment
from benchmarks.headline.guest import Program
from benchmarks.headline.kernels import Casualties, booted
from benchmarks.headline.logs import Line, Tail, carried_out, what_was_told
from pyminuteman.host.announcing.announcements import DEVICE
from pyminuteman.host.interfaces.links import Links
from pyminuteman.membership import Key
from pyminuteman.membership.security.key_file import save_key_file
from tests.support.cluster.daemon_cluster import DaemonCluster

ROUNDS = 5
"""In which tasks come."""
START_SECONDS = 120.0
CHANGE_SECONDS = 10.0
PAUSE_SECONDS = 0.05
AFTERMATH_SECONDS = 3.0
"""What the repair costs is measured for so long."""
EXTRA_PORT = 9000
RELAYED = ("-m", "benchmarks.headline.relay")
MEMORY = "/dev/shm"
"""Where daemons keep their state: forty that write to one disk would wait for each other."""


class Bench:
    """The cluster, its kernels, and who watches them."""

    def __init__(self, experiment: Experiment, stack: ExitStack) -> None:
        self.experiment = experiment
        self._stack = stack
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="minuteman-bench-", dir=MEMORY)))
        self.balancers = range(experiment.nodes + 1)
        """The nodes that have a whole daemon, and so a table."""
        starter: tuple[str, ...] = (*RELAYED, "tests.support.cluster.warm_starter")
        if experiment.form == "own_core":
            self.balancers = range(experiment.tester, experiment.tester + 1)
            starter = ("-m", "benchmarks.headline.light_hosts")
        save_key_file(directory / "cluster.key", [Key.generate()])
        self._settings = {
            "node.realtime": str(experiment.realtime).lower(),
            "log.level": "debug",  # for the time of each change of the kernel
            "cluster.insecure": "false",
            "cluster.key_file": str(directory / "cluster.key"),
        }
        self.cluster = stack.enter_context(
            DaemonCluster(experiment.nodes + 1, directory, settings=self._settings, starter=starter)
        )
        for node in range(self.cluster.size):
            with Links(self.cluster.netns(node)) as links:  # where daemons would make a dummy, which not every machine has
                links.add(DEVICE, "bridge")
        # Health checks and probes are made here, so the tasks have to listen here too.
        tasks = Program(stack, subprocess.Popen, "tests.support.cluster.answerers")
        ports = [*experiment.ports, *range(EXTRA_PORT, EXTRA_PORT + experiment.changes)]
        for node in range(experiment.nodes):
            at = [[self.cluster.address(node), port] for port in ports]
            tasks.tell(json.dumps({"listen": f"n{node}", "netns": self.cluster.netns(node), "at": at}))
            tasks.hear()
        self.kernels = stack.enter_context(booted(self.cluster.namespaces, "benchmarks.headline.guest", experiment.as_data()))
        self.alone: subprocess.Popen[Any] | None = None

    def document(
        self, node: int, *, tasks: int | None = None, extra_port: int | None = None, extra_vip: str | None = None
    ) -> str:
        """What a node's source says: all of its tasks, or so many; with one task more, or one VIP more."""
        address = self.cluster.address(node)

        def vip(listen: str, ports: Any) -> str:
            rows = "".join(f'[[vip.backend]]\naddress = "{address}"\nport = {port}\n' for port in ports)
            return f'[[vip]]\nlisten = "tcp://{listen}:{PORT}"\nscheduler = "{self.experiment.scheduler}"\n{rows}'

        ports = [*self.experiment.ports[:tasks], *([] if extra_port is None else [extra_port])]
        return vip(VIP, ports) + ("" if extra_vip is None else vip(extra_vip, [FIRST_TASK_PORT]))

    # The cluster

    def start(self) -> float:
        """Start every daemon and wait until every kernel has every task; how long that took.

        Tasks come in rounds, as those come that a cluster's scheduler deals out: so neighbours in a kernel's list of
        destinations, which is in the order of their coming, are on different nodes. Whoever asks the list in turn meets some of
        the dead at any moment.
        """
        began = time.perf_counter()
        tester = self.experiment.tester
        command = [
            sys.executable,
            *RELAYED,
            "pyminuteman",
            "run",
            "--config",
            str(self.cluster.directory(tester) / "config.toml"),
        ]
        for name, value in self._settings.items():
            command += ["--set", f"{name}={value}"]
        log = self._stack.enter_context((self.cluster.directory(tester) / "log").open("w"))
        # Linux shares the cores out by session (see "autogroup" in sched(7)), and each of the other daemons has its own.
        # In ours, this one would split a single share with the listeners of all tasks.
        self.alone = self.cluster.namespaces.start(tester, command, stdout=log, stderr=log, start_new_session=True)
        each = self.experiment.tasks_per_node
        for number in range(1, ROUNDS + 1):
            tasks = each * number // ROUNDS
            for node in range(self.experiment.nodes):
                self.cluster.say(node, self.document(node, tasks=tasks))
            if number == 1:
                self.cluster.start(range(self.experiment.nodes))
            for node in self.balancers if number == ROUNDS else [tester]:  # whose list it is that is asked
                self._wait_for(node, tasks * self.experiment.nodes)
        return time.perf_counter() - began

    def _wait_for(self, node: int, destinations: int) -> None:
        def has_all() -> bool:
            if self.kernels.table(node).destination_count == destinations:
                return True
            time.sleep(PAUSE_SECONDS)  # reading a full table keeps the guest from all else for some milliseconds
            return False

        try:
            self.cluster.wait_until(has_all, f"n{node} has {destinations} destinations", START_SECONDS)
        except TimeoutError as error:
            counts = {node: self.kernels.table(node).destination_count for node in self.balancers}
            raise TimeoutError(f"{error}; there are {counts}; n{node} says: {self.cluster.log(node)[-2000:]}") from None

    def pids(self) -> dict[int, int]:
        """Of the daemons that run, by node."""
        found = {node: self.cluster.pid(node) for node in sorted(self.cluster.running)}
        if self.alone is not None and self.alone.poll() is None:
            found[self.experiment.tester] = self.alone.pid
        return found

    def give_tester_a_core(self) -> None:
        """Let its threads run whenever they want to, as on a host of their own. See SCHED_RR in sched(7)."""
        for thread in Path(f"/proc/{self.pids()[self.experiment.tester]}/task").iterdir():
            with suppress(ProcessLookupError):  # an idle worker has ended
                os.sched_setscheduler(int(thread.name), os.SCHED_RR, os.sched_param(1))

    def kill_all(self) -> None:
        """Every daemon, at once and without a last word: their kernels keep what they have."""
        for node in range(self.experiment.nodes):
            self.cluster.signal(node, signal.SIGKILL)
        for node in range(self.experiment.nodes):
            self.cluster.wait_ended(node)
        assert self.alone is not None
        self.alone.kill()
        self.alone.wait()

    # What is measured

    def rest(self) -> dict[str, Any]:
        """What all of it costs while nothing happens."""
        pids = self.pids()
        processor, began = Processor.now(), time.perf_counter()
        used = {node: -costs.processor_seconds(pid) for node, pid in pids.items()}
        time.sleep(self.experiment.rest_seconds)
        seconds = time.perf_counter() - began
        used = {node: before + costs.processor_seconds(pids[node]) for node, before in used.items()}
        busy = processor.percent_until(Processor.now())
        sizes = {node: costs.memory(pid) for node, pid in pids.items()}
        tester = self.experiment.tester
        alone = {"cpu_percent": round(100 * used.pop(tester) / seconds, 3), **sizes.pop(tester)}
        found = {"seconds": round(seconds, 2), "busy_percent": round(busy, 2), "alone": alone}
        return found | {"daemons": costs.summary(used, seconds, sizes)}

    def changes(self) -> dict[str, list[float | None]]:
        """How soon the last kernel has a task, and a VIP, that is new in a node's source.

        The times are seconds from before its file was replaced.

        None where that did not come about within :data:`CHANGE_SECONDS`.
        """
        chance = random.Random(self.experiment.seed + 2)
        times: dict[str, list[float | None]] = {"task": [], "vip": []}
        for count in range(self.experiment.changes):
            for what, found in times.items():
                time.sleep(chance.uniform(0.5, 1.0))  # any phase of what daemons do regularly
                node = chance.randrange(self.experiment.nodes)
                port, vip = (EXTRA_PORT + count, None) if what == "task" else (None, f"11.0.1.{count + 1}")
                wanted = self.experiment.tasks + 1
                found.append(self._change(node, self.document(node, extra_port=port, extra_vip=vip), wanted, "add"))
                self._change(node, self.document(node), self.experiment.tasks, "remove")
        return times

    def _change(self, node: int, document: str, wanted: int, what: str) -> float | None:
        with self._tails(self.balancers) as tails:
            began = time.time_ns() / 1e9
            self.cluster.say(node, document)
            end = time.perf_counter() + CHANGE_SECONDS
            done: dict[int, float] = {}
            while len(done) < len(tails) and time.perf_counter() < end:
                time.sleep(PAUSE_SECONDS)
                done = when({node: tail.read() for node, tail in tails.items()}, [what], 1)
        is_so = all(self.kernels.table(balancer).destination_count == wanted for balancer in self.balancers)
        return round(max(done.values()) - began, 4) if is_so and len(done) == len(tails) else None

    @contextmanager
    def _tails(self, nodes: Iterable[int]) -> Iterator[dict[int, Tail]]:
        """What these daemons log from now on."""
        tails = {node: Tail(self.cluster.directory(node) / "log") for node in nodes}
        try:
            yield tails
        finally:
            for tail in tails.values():
                tail.close()

    def panic(self) -> dict[str, Any]:
        """The requests, and in their midst the panic: of the daemons here and of the backends in the guest, together.

        What became of it is read from the logs, afterwards.
        """
        experiment, kernels = self.experiment, self.kernels
        dead = experiment.dead()
        survivors = [node for node in self.balancers if node not in dead]
        lost = len(dead) * experiment.tasks_per_node
        casualties = Casualties(map(self.cluster.address, dead), experiment.tasks - lost)
        kernels.go_on()  # the clients are there
        kernels.go_on()  # they begin
        begin = self._moment()
        time.sleep(experiment.panic_seconds)
        before = self._moment()
        with self._tails(self.pids().keys() & survivors) as tails:
            panic = time.time_ns() / 1e9
            kernels.tell(dead)
            self.cluster.panic(dead)
            in_guest = kernels.hear()
            time.sleep(AFTERMATH_SECONDS)
            aftermath = self._moment()
            wrongly_out = max(casualties(kernels.table(node))[2] for node in survivors)
            said = kernels.go_on()  # the last request has ended
            end = time.perf_counter() + CHANGE_SECONDS  # on a slow machine, the last removal may come after the last request
            for node, tail in tails.items():
                while time.perf_counter() < end and (
                    carried_out(tail.read(), "remove", lost) is None or casualties(kernels.table(node))[1]
                ):
                    time.sleep(PAUSE_SECONDS)
            lines = {node: tail.read() for node, tail in tails.items()}
        left = {node: casualties(kernels.table(node)) for node in survivors}
        weightless = {node: at for node, at in when(lines, ("edit", "remove"), lost).items() if not left[node][0]}
        return {
            "dead": dead,
            "survivors": len(survivors),
            **what_was_told(lines, {f"n{node}" for node in dead}, panic),
            "panic_seconds": round((in_guest["began_ns"] - said["began_ns"]) / 1e9, 5),
            "panic_took_seconds": round(in_guest["took_seconds"], 4),
            "requests": said["requests"],
            "weightless_seconds": {str(node): round(at - panic, 4) for node, at in weightless.items()},
            "gone_seconds": {
                str(node): round(at - panic, 4) for node, at in when(lines, ("remove",), lost).items() if not left[node][1]
            },
            "wrongly_out": max(wrongly_out, *(out for _, _, out in left.values())),
            "load": between(begin, before),
            "aftermath": between(before, aftermath),
        }

    def _moment(self) -> tuple[float, Processor, dict[int, float]]:
        used = {node: costs.processor_seconds(pid) for node, pid in self.pids().items()}
        return time.perf_counter(), Processor.now(), used


def when(logs: dict[int, list[Line]], changes: Iterable[str], count: int) -> dict[int, float]:
    """When each kernel had so many destinations changed in one of these ways; those that had not are left out."""
    times = {node: [at for what in changes if (at := carried_out(lines, what, count))] for node, lines in logs.items()}
    return {node: min(found) for node, found in times.items() if found}


def between(before: tuple[float, Processor, dict[int, float]], after: tuple[float, Processor, dict[int, float]]) -> Any:
    """How busy the machine was, and what each daemon used, as percents of a core."""
    seconds = after[0] - before[0]
    used = [100 * (after[2][node] - before[2][node]) / seconds for node in after[2].keys() & before[2].keys()]
    found: dict[str, Any] = {"seconds": round(seconds, 2), "busy_percent": round(before[1].percent_until(after[1]), 2)}
    return found | ({"daemon_cpu_percent": costs.mean_and_most(used)} if used else {})


def measure(experiment: Experiment, say: Callable[[str], object]) -> dict[str, Any]:
    """All of the run. `say` is told what is being done.

    Raises:
        GuestUnavailableError, ClusterUnavailableError: This machine cannot do it; the text has the cure.
    """
    with ExitStack() as stack:
        bench = Bench(experiment, stack)
        say(f"{experiment.nodes} nodes and the testing node: daemons start")
        found: dict[str, Any] = {"release": bench.kernels.release, "start_seconds": round(bench.start(), 2)}
        say(f"every kernel has every task, {found['start_seconds']:.1f} s")
        time.sleep(experiment.calm_seconds)
        if experiment.form == "daemons":
            say(f"at rest for {experiment.rest_seconds:g} s")
            found["rest"] = bench.rest()
            if experiment.changes:
                say("new tasks and VIPs")
                found["changes"] = bench.changes()
                time.sleep(experiment.calm_seconds)
        elif experiment.form == "own_core":
            bench.give_tester_a_core()
        else:
            bench.kill_all()
        say("requests, and the panic")
        return found | bench.panic()
