"""What all lanes have in common: two hosts, a table of VIPs, and the ways to watch the balancer's process from outside."""

import json
import os
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from benchmarks.cycle.plan import Case
from benchmarks.cycle.program import PATIENCE_SECONDS
from benchmarks.headline import relay
from benchmarks.processor_time import used_seconds
from benchmarks.scale.backends import BALANCER, serving
from benchmarks.scale.plan import BACKENDS, OPEN_PORT, POLICY, Backend, Table, table_of
from benchmarks.scale.usage import connection_attempts
from pyminuteman.ipvs import Snapshot
from tests.support.cluster.cluster_namespaces import ClusterNamespaces

_IDLE_SECONDS = 0.5
"""Longer than a node rests between two long passes, and than a changed file waits for related edits."""
_IDLE_SHARE = 0.08
"""Of a core. A node's readings of the kernel, and the requests that the benchmark times, each take up to 3 %."""
_POLL_SECONDS = 0.002
_CHECKS_THREAD = "pmm-checks\n"

Process = subprocess.Popen[Any]


class Stage:
    """One case. ``figures`` has all values of each figure, and ``checkout`` is the one whose package is measured."""

    def __init__(self, case: Case, checkout: Path, stack: ExitStack) -> None:
        self.case, self.checkout, self.stack = case, checkout, stack
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="minuteman-bench-")))
        self.hosts = stack.enter_context(ClusterNamespaces(2))
        stack.enter_context(serving(self.hosts))
        self.table = table_of([OPEN_PORT] * case.size)
        self.figures: defaultdict[str, list[float]] = defaultdict(list)

    def note(self, figure: str, value: float) -> None:
        self.figures[figure].append(round(value, 4))

    def replace_backend(self, at: int) -> None:
        """In the first VIP, by one that is not in the table."""
        next(iter(self.table.values()))[at] = Backend(str(BACKENDS[-2 - at]), OPEN_PORT)

    def settings(self) -> dict[str, Any]:
        """Where a node differs from the defaults. Its sysctls need IPVS in its own kernel."""
        found = {"host": {"sysctls": False}, "store": {"limits": {"own_keys_max": 500_000}}}
        return found if self.case.is_checked else found | {"health": {"check": ""}}

    def start_python(
        self, module: str, *words: str, host: int = BALANCER, variables: dict[str, str] | None = None, **options: Any
    ) -> Process:
        """Run a module whose IPVS is in the guest. The package and the relay are those of the checkout."""
        command = [str(self.checkout / ".venv/bin/python"), "-m", relay.__name__, module, *words]
        environment = os.environ | {"PYTHONPATH": str(Path(__file__).parent), **(variables or {})}
        environment.pop("PYTHONDONTWRITEBYTECODE", None)  # or else each start would compile the modules again
        with (self.directory / "log").open("a") as log:
            options = {"stdout": log, "stderr": log} | options
            return self.hosts.start(host, command, cwd=self.checkout, env=environment, **options)

    def require_running(self, process: Process) -> None:
        if (code := process.poll()) is not None:
            raise RuntimeError(f"it ended with status {code}: {(self.directory / 'log').read_text()[-500:]}")

    def wait_until(self, process: Process, test: Callable[[], object], what: str, seconds: float = PATIENCE_SECONDS) -> None:
        deadline = time.perf_counter() + seconds
        while not test():
            self.require_running(process)
            if time.perf_counter() > deadline:
                raise TimeoutError(f"it has not {what} after {seconds:g} s")
            time.sleep(_POLL_SECONDS)

    def wait_for_checks(self, process: Process, since: int = 0, each: int = POLICY.rise) -> None:
        """Wait for so many checks of each backend. ``since`` is the host's count of connection attempts before the start."""
        if self.case.is_checked:
            wanted = since + each * self.case.size
            self.wait_until(process, lambda: connection_attempts(process.pid)[0] >= wanted, "made its checks")

    def wait_until_idle(self, process: Process) -> None:
        def is_idle() -> bool:
            before = worked_seconds(process)
            time.sleep(_IDLE_SECONDS)
            return worked_seconds(process) - before < _IDLE_SHARE * _IDLE_SECONDS

        self.wait_until(process, is_idle, "become idle")


def worked_seconds(process: Process) -> float:
    """The processor time of all threads but the one that repeats the checks, whose time grows with any wait."""
    seconds = used_seconds(process.pid)
    for thread in Path(f"/proc/{process.pid}/task").iterdir():
        with suppress(FileNotFoundError, ProcessLookupError):  # an idle worker thread has ended
            if (thread / "comm").read_text() == _CHECKS_THREAD:
                seconds -= int((thread / "schedstat").read_text().split()[0]) / 1e9
    return seconds


def verify(kernel: Snapshot, table: Table) -> None:
    """Compare all rows, because a node that has reached a limit holds only a part, and would look fast."""
    found, wanted = set(), set()
    for service, rows in kernel.items():
        found |= {(service.key.address, row.address, row.port) for row in rows if row.weight}  # a draining one may remain
    for vip, backends in table.items():
        wanted |= {(vip, *backend) for backend in backends}
    if found != wanted:
        raise RuntimeError(f"the kernel and the document differ in {len(found ^ wanted)} rows, such as {min(found ^ wanted)}")


def unit_seconds() -> float:
    """The processor time of ``json.loads`` for 10,000 backends, at the machine's present speed."""
    text = json.dumps([{"address": f"10.0.{at >> 8}.{at & 255}", "port": 8080, "weight": 1} for at in range(10_000)])
    times = []
    for _ in range(9):
        began = time.thread_time()
        json.loads(text)
        times.append(time.thread_time() - began)
    return sorted(times)[2]  # the slower ones include collections of the benchmark's own garbage
