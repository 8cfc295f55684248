"""The hosts of one scenario, and what can be done to them. It runs in a guest, whose end tidies up."""

import json
import multiprocessing
import os
import signal
import subprocess
from collections.abc import Callable, Iterable
from typing import Any

from benchmarks.failures import backend
from benchmarks.failures.layout import LANES, VICTIM
from benchmarks.hosts import run_on
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_command

DATA_PORTS = f"{min(lane.backend_port for lane in LANES.values())}:{max(lane.backend_port for lane in LANES.values())}"
_NOBODYS_MAC = "02:00:00:00:de:ad"  # the bridge does not flood, so it drops frames to this address
_PORT_DISABLED, _PORT_FORWARDING = "0", "3"  # bridge(8)


class Stage:
    def __init__(self, cluster: DaemonCluster) -> None:
        self.cluster = cluster
        self.notes: dict[str, int] = {}
        """Figures that a day takes by itself, for its row."""
        self.keepaliveds: dict[int, subprocess.Popen[bytes]] = {}
        """By host. The kernel goes on serving when one ends, so no client would notice."""
        self._backends: dict[int, int] = {}
        self._macs: dict[int, str] = {}

    # Processes

    def fork(self, host: int, function: Callable[..., None], *arguments: Any) -> int:
        """Returns the process id."""
        process = multiprocessing.get_context("fork").Process(target=function, args=arguments, daemon=True)
        with self.cluster.namespaces.inside(host):
            process.start()
        assert process.pid is not None
        return process.pid

    def start_backend(self, host: int = VICTIM, serve: Callable[[list[int]], None] = backend.serve) -> None:
        self._backends[host] = self.fork(host, serve, [lane.backend_port for lane in LANES.values()])

    def signal_backend(self, number: int, host: int = VICTIM) -> None:
        os.kill(self._backends[host], number)

    def power_off(self, host: int = VICTIM) -> None:
        """Its link goes first, so that nobody hears of the end of its processes."""
        self.cluster.panic([host])
        if host in self._backends:
            os.kill(self._backends.pop(host), signal.SIGKILL)

    def check_processes(self) -> None:
        """Raises if a daemon or a keepalived has ended that no fault ended."""
        _ = self.cluster.running
        for host, process in self.keepaliveds.items():
            if process.poll() is not None:
                raise RuntimeError(f"keepalived ended with {process.returncode} on n{host}")

    # The network

    def firewall(self, rule: str) -> None:
        """Put a rule first in the victim's packet filter."""
        run_on(self.cluster, VICTIM, ["iptables-nft", "--wait", "--insert", *rule.split()])

    def set_link(self, *, carries: bool) -> None:
        """The switch drops or forwards the victim's frames. The victim sees no change of its carrier."""
        state = _PORT_FORWARDING if carries else _PORT_DISABLED
        run_command(["bridge", "-n", self.cluster.namespaces.hub, "link", "set", "dev", f"n{VICTIM}", "state", state])

    def lose_packets(self, percent: int) -> None:
        """Of the victim, each way."""
        self.impair_link(VICTIM, f"loss {percent}%")

    def impair_link(self, host: int, netem: str) -> None:
        """Apply these options of netem to each direction."""
        namespaces = self.cluster.namespaces
        for namespace, device in ((namespaces.namespace(host), "eth0"), (namespaces.hub, f"n{host}")):
            run_command(["tc", "-n", namespace, "qdisc", "add", "dev", device, "root", "netem", *netem.split()])

    def set_paths(self, these: Iterable[int], those: Iterable[int], *, carry: bool) -> None:
        """Cut or mend the paths between two groups. Packets are lost in the switch, where no host's packet filter sees it."""
        these, those = list(these), list(those)
        for hosts, others in ((these, those), (those, these)):
            for host in hosts:
                batch = self.cluster.directory(host) / "neighbours"
                macs = {self.cluster.address(other): self.mac(other) if carry else _NOBODYS_MAC for other in others}
                batch.write_text("".join(f"neighbour replace {to} dev eth0 lladdr {mac}\n" for to, mac in macs.items()))
                run_on(self.cluster, host, ["ip", "-batch", str(batch)])

    def mac(self, host: int) -> str:
        if host not in self._macs:
            self._macs[host] = json.loads(run_on(self.cluster, host, ["ip", "-json", "link", "show", "eth0"]))[0]["address"]
        return self._macs[host]
