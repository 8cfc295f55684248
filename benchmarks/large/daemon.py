"""The real daemon, whose IPVS table is in a guest."""

import json
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing
from itertools import groupby
from pathlib import Path

from benchmarks.headline.kernels import TAP, booted
from benchmarks.headline.logs import Tail, carried_out
from benchmarks.large import turns
from benchmarks.large.shapes import REAL, SOURCE, VIP_PORT, Task, played_address
from benchmarks.large.waiting import PATIENCE_SECONDS, wait_until
from benchmarks.processor_time import used_seconds
from pyminuteman.addresses import NodeId
from pyminuteman.api.client import DaemonClient
from pyminuteman.host.announcing.announcements import DEVICE
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.owned_namespaces import run_lines

ID = NodeId((1).to_bytes(NodeId.SIZE))
"""The nodes with the lowest ids publish the claims of absent nodes, so they have the most work."""
LEASE_SECONDS = 13.0
"""Shorter than the default, to save time. It still ends after a silent host counts as dead."""
_IDLE_SHARE = 0.1
_IDLE_SECONDS = 0.3
"""Longer than the daemon rests between two long passes."""


class Daemon:
    def __init__(self, hosts: ClusterNamespaces, directory: Path, tasks: Iterable[Task], stack: ExitStack) -> None:
        self.address = str(hosts.address(REAL))
        self._directory = directory
        addresses = [str(hosts.address(host)) for host in range(hosts.size)]
        self._kernels = stack.enter_context(booted(hosts, "benchmarks.scale.guest", addresses))
        # The relay sends nothing twice, and a large table is a burst of packets.
        run_lines([f"link set {TAP} txqueuelen 10000"], namespace=hosts.hub)
        # The daemon would make a dummy device, which not every machine has.
        run_lines([f"link add {DEVICE} type bridge"], namespace=hosts.namespace(REAL))

        (directory / "etc/vips").mkdir(parents=True)  # apart from the log, whose every line would wake the file's watcher
        self.write_file(tasks)
        (directory / "identity.json").write_text(json.dumps({"id": str(ID), "epoch": 1}))
        (directory / "config.toml").write_text(self._configuration())
        self.turns = stack.enter_context((directory / "turns").open("w+"))
        command = [sys.executable, "-m", turns.__name__, self.turns.name]
        command += ["pyminuteman", "run", "--config", str(directory / "config.toml")]
        with (directory / "log").open("w") as log:
            self._log = stack.enter_context(closing(Tail(directory / "log")))
            has_started = self.will_log("add", 1)
            self.pid = hosts.start(REAL, command, stdout=log, stderr=log).pid
        self.client = stack.enter_context(DaemonClient(directory / "api.sock", timeout_seconds=PATIENCE_SECONDS))
        wait_until(has_started, "the daemon has started")
        self.settle()

    def address_of(self, host: int) -> str:
        return self.address if host == REAL else played_address(host)

    def write_file(self, tasks: Iterable[Task]) -> None:
        lines = []
        for vip, backends in groupby(sorted(tasks), key=lambda task: task.vip):
            lines.append(f'[[vip]]\nlisten = "tcp://{vip}:{VIP_PORT}"\n')
            lines += [f'[[vip.backend]]\naddress = "{self.address_of(task.host)}"\nport = {task.port}\n' for task in backends]
        draft = self._directory / "draft"
        draft.write_text("".join(lines))
        draft.replace(self._directory / "etc/vips/vips.toml")

    def used_seconds(self) -> float:
        return used_seconds(self.pid)

    def will_log(self, verb: str, count: int) -> Callable[[], object]:
        """Return a test of whether the kernel has acknowledged so many changes of destinations from now on."""
        known = len(self._log.read())
        return lambda: carried_out(self._log.read()[known:], verb, count)

    def in_use(self) -> set[tuple[str, str, int]]:
        """The VIP, address and port of each destination that has a weight in the kernel."""
        table = self._kernels.table(REAL)
        return {(service.key.address, row.address, row.port) for service, rows in table.items() for row in rows if row.weight}

    def settle(self, seconds: float = 5.0) -> None:
        """Wait until the daemon is idle, or the time is up. One that probes hundreds of dead hosts is never idle."""
        for _ in range(round(seconds / _IDLE_SECONDS)):
            before = self.used_seconds()
            time.sleep(_IDLE_SECONDS)
            if self.used_seconds() - before < _IDLE_SHARE * _IDLE_SECONDS:
                return

    def _configuration(self) -> str:
        return f"""
node = {{ name = "n{REAL}", bind = "{self.address}", state_directory = "{self._directory}", realtime = false }}
cluster.insecure = true
api = {{ socket = "{self._directory}/api.sock", group = "" }}
host.sysctls = false
log.level = "debug"
store.lease_seconds = {LEASE_SECONDS}
source = [{{ name = "{SOURCE}", place = "file:{self._directory}/etc/vips/vips.toml" }}]
"""
