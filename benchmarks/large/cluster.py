"""One real daemon among played nodes, and the checks that it agrees with them."""

from collections import Counter
from collections.abc import Iterable
from contextlib import ExitStack
from itertools import groupby
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from benchmarks.large.daemon import Daemon
from benchmarks.large.members import Members
from benchmarks.large.network import Network
from benchmarks.large.shapes import FIRST_PORT, REAL, SOURCE, VIP_PORT, Listing, Shape, Task
from benchmarks.large.store import Store
from benchmarks.large.waiting import NoEffect, wait_until
from pyminuteman.controller.claims.entries import WRITTEN, changes, encode
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend
from tests.support.cluster.cluster_namespaces import ClusterNamespaces

_SPARE_PORTS = 10
"""For the backends that a host gains during a run."""


class Cluster:
    def __init__(self, shape: Shape, stack: ExitStack) -> None:
        self.shape = shape
        self.listed = {host: shape.listed_by(host) for host in range(shape.nodes)}
        self.drained: set[int] = set()
        self._gained: Counter[int] = Counter()
        directory = Path(stack.enter_context(TemporaryDirectory()))
        hosts = stack.enter_context(ClusterNamespaces(2))
        self.network = Network(hosts, range(FIRST_PORT, FIRST_PORT + shape.backends_per_host + _SPARE_PORTS), stack)
        self.daemon = Daemon(hosts, directory, self.listed[REAL], stack)
        self.members = Members(shape.nodes, self.network, self.daemon.address, Random(1))
        self.store = Store(self.members)
        for host in self.members.records:
            self.begin_log(host)

    def begin_log(self, host: int) -> None:
        self.store.begin(host, self._entries(self.listed[host]))

    def first_task(self, host: int) -> Task:
        return min(self.shape.tasks_on(host), key=lambda task: task.port)

    def new_task(self, host: int) -> Task:
        """A further backend for the VIP of the host's first one."""
        port = FIRST_PORT + self.shape.backends_per_host + self._gained[host]
        self._gained[host] += 1
        return self.first_task(host)._replace(port=port)

    def set_tasks(self, host: int, tasks: set[Task]) -> None:
        """Change what a host's source lists."""
        before, self.listed[host] = self.listed[host], tasks
        if host == REAL:
            self.daemon.write_file(tasks)
            return
        vips = {task.vip for task in before ^ tasks}
        old, new = (self._entries(task for task in listed if task.vip in vips) for listed in (before, tasks))
        self.store.write(host, changes(old, new))

    def usable(self) -> set[Task]:
        out = self.members.away | self.drained
        return {task for tasks in self.listed.values() for task in tasks if task.host not in out}

    def wait_for_kernel(self) -> None:
        """Wait until exactly the usable backends have a weight. A VIP that has none fails open, and is not compared."""
        wanted = {(task.vip, self.daemon.address_of(task.host), task.port) for task in self.usable()}
        vips = {vip for vip, _, _ in wanted}

        def in_use() -> set[tuple[str, str, int]]:
            return {row for row in self.daemon.in_use() if row[0] in vips}

        try:
            wait_until(lambda: in_use() == wanted, "the kernel uses the right backends", 0.5)
        except NoEffect as error:
            found = in_use()
            raise NoEffect(f"{error} It lacks {len(wanted - found)}, and has {len(found - wanted)} too many.") from None

    def wait_for_members(self) -> None:
        away = self.members.away
        wanted = {
            (record.name, record.epoch, "down" if host in away else "alive") for host, record in self.members.records.items()
        }

        def known() -> set[tuple[str, int, str]]:
            members = self.daemon.client.get("/v1/members")["members"]
            return {(member["name"], member["epoch"], member["status"]) for member in members if not member["me"]}

        wait_until(lambda: known() == wanted, "the daemon knows each member's epoch and status")

    def _entries(self, tasks: Iterable[Task]) -> dict[str, bytes]:
        entries: dict[str, bytes] = {}
        if self.shape.listing is not Listing.REGISTRY:
            entries[WRITTEN] = SOURCE.encode()
        for vip, of_vip in groupby(sorted(tasks), key=lambda task: task.vip):
            places = [(self.daemon.address_of(task.host), task.port) for task in of_vip]
            backends = [Backend(address, port, agent=address) for address, port in places]
            vouched = frozenset(address for address, _ in places)
            entries |= encode([Claim(VIP.tcp(vip, VIP_PORT, backends), SOURCE, vouched=vouched)])
        return entries
