"""Runs the hosts' schedule. Each round ends with a comparison with fresh twins, and the last one with the uninstall."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.soak.checkers import Finding
from tests.soak.checkers.twin import listing, nothing_installed, unlike_twin
from tests.soak.hosts.answers import wrong_answers
from tests.soak.hosts.bystanders import Bystanders
from tests.soak.hosts.schedule import LOSSES, HostPlanner
from tests.soak.hosts.site import Site
from tests.soak.hosts.state import daemon_state, kernel_state
from tests.soak.hosts.world import HostWorld
from tests.soak.soak import Options, Soak
from tests.soak.steps import Kind, Step


class HostSoak(Soak):
    def __init__(self, options: Options, say: Callable[[str], object], stop: threading.Event) -> None:
        super().__init__(options, say, stop)
        self._world = HostWorld(options.nodes)
        self._hosts = self._world.layout.hosts
        self._losses: list[set[str]] = [set() for _ in self._hosts]

    def _open_stage(self, directory: Path) -> Site:
        return Site(self._world, directory)

    def _start(self) -> None:
        self._before = [kernel_state(self._stage, host) for host in self._hosts]
        self._stage.start(self._hosts)

    def _open_client(self) -> Bystanders:
        bystanders = Bystanders(self._stage.network, self._world, self.options.patience)
        for host in self._hosts:
            bystanders.expect_repair(host)
        return bystanders

    def _rounds(self) -> Iterator[list[Step]]:
        return HostPlanner(self.options.seed, self.options.nodes).rounds()

    def _do(self, step: Step) -> None:
        if step.kind in {Kind.STOP, Kind.CRASH, *LOSSES}:
            self._wait_for_traffic(step.nodes[0])  # the next repair would hide a fault of the last one
        super()._do(step)

    def _apply(self, step: Step) -> None:
        host = step.nodes[0]
        self._world.apply(step)
        if step.kind in LOSSES:
            self._losses[host].add(step.kind)
            with self._client.outage(host):
                self._stage.do(step)
        else:
            self._stage.do(step)
        if self._world.hosts[host].is_switched_off:
            self._client.pause(host)
        elif self._world.hosts[host].is_running:
            self._client.expect_repair(host)

    def _wait_for_traffic(self, host: int) -> None:
        if self._world.hosts[host].is_running:
            self._wait_while(lambda: self._client.is_recovering(host), f"all clients of n{host} are served again")

    def _wait_for_answers(self, host: int) -> None:
        """A socket that a late step has stalled must be found before it is closed."""
        began = time.perf_counter()
        self._wait_while(lambda: self._client.has_silent_socket(host, began), f"all sockets of n{host} are answered")

    def _wait_while(self, is_pending: Callable[[], object], what: str) -> None:
        def is_over() -> bool:
            self._look()
            return not is_pending() or not self._may_go_on()

        self._stage.cluster.wait_until(is_over, what, self.convergence.deadline_seconds)

    def _end_round(self) -> None:
        for host in self._hosts:
            self._wait_for_traffic(host)
            self._wait_for_answers(host)
            self._client.renew(host)
        with TemporaryDirectory(prefix="minuteman-twin-") as directory, closing(Site(self._world, Path(directory))) as twin:
            twin.start(self._hosts)
            self._disturbed_at = time.perf_counter()
            self._settle(lambda: {host: self._difference(twin, host) for host in self._hosts})
        self.comparisons += len(self._hosts)
        for losses in self._losses:
            losses.clear()

    def _difference(self, twin: Site, host: int) -> str:
        old, fresh = (kernel_state(site, host) | daemon_state(site, host) for site in (self._stage, twin))
        self._stage.network.route_direct_replies_to(host)
        lines = wrong_answers(self._stage.network, self._world.edited_ways(host))
        return listing(lines + unlike_twin(old, fresh, self._world.hosts[host].settings))

    def _finish(self) -> None:
        self._client.close()
        self._watch.close()
        for host in self._hosts:
            self.say(f"{self._clock()}  uninstall n{host}")
            self._stage.uninstall(host)
            self._find(nothing_installed(host, self._before[host], kernel_state(self._stage, host)))
            self.uninstalls += 1

    def _judge_requests(self) -> list[Finding]:
        found = self._client.take_findings()
        self.failed += len(found)
        return found

    def _causes(self, node: int) -> frozenset[str]:
        return frozenset(self._losses[node])

    def _is_undisturbed(self, node: int) -> bool:
        return node in self._hosts and self._world.hosts[node].is_running
