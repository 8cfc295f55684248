"""Daemons on simulated machines, in one trio loop on a virtual clock. The seed determines everything that happens."""

import shutil
import time
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from itertools import permutations, product
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest
import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.addresses import Endpoint
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import WORLD, Story
from pyminuteman.testing.simulation.world import CONTACTS, PORT
from tests.simulation.worlds.answers import answer_checks
from tests.simulation.worlds.daemon import Daemon, Settings
from tests.simulation.worlds.machines import Machine, Machines
from tests.simulation.worlds.stalls import GATE, Gatekeeper
from tests.simulation.worlds.vip_sources import VIPSource
from tests.support.controller.whole_node import wall_time
from tests.support.memory_transport import MemoryNetwork

DELAY_SECONDS: Final = (0.0002, 0.002)
_STOP_SECONDS: Final = 0.45
"""A daemon that has not ended so long after it was told to is killed."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a seed: violations, the event log and its hash, and the number of cases checked per property."""

    seed: int
    findings: tuple[str, ...]
    story: tuple[str, ...]
    judged: dict[str, int]
    digest: str = ""


@dataclass(slots=True, eq=False)
class Host:
    """A machine that has a daemon. ``lives`` counts the daemons that it has started."""

    name: str
    machine: Machine
    daemon: Daemon | None = None
    lives: int = 0

    @property
    def address(self) -> str:
        return self.machine.address

    @property
    def endpoint(self) -> Endpoint:
        return Endpoint(self.address, PORT)


class Cluster:
    """The hosts of a simulation, and what can be done to them."""

    def __init__(self, seed: int, story: Story, nursery: trio.Nursery, disks: Path) -> None:
        self.seed, self.story = seed, story
        self.hosts: list[Host] = []
        self.machines = Machines(seeded("machines", seed))
        self.network = MemoryNetwork(seed=seed, delay_seconds=DELAY_SECONDS)
        self.settings = Settings()
        self.settings.after_sync.append(self._note_table)
        self._nursery, self._disks = nursery, disks
        self._tables: dict[str, set[str]] = {}

    @property
    def now(self) -> float:
        return trio.current_time()

    def tell(self, who: str, what: str) -> None:
        self.story.tell(self.now, who, what)

    def log(self, what: str) -> None:
        self.tell(WORLD, what)

    def _note_table(self, daemon: Daemon) -> None:
        """Put each change of a kernel into the story, so that equal stories mean equal tables."""
        address, table = daemon.machine.address, daemon.machine.kernel.read()
        rows = {f"{service.key}>{row.address}:{row.port}*{row.weight}" for service, rows in table.items() for row in rows}
        before, self._tables[address] = self._tables.get(address, set()), rows
        if rows != before:
            self.tell(
                address,
                " ".join([*(f"-{row}" for row in sorted(before - rows)), *(f"+{row}" for row in sorted(rows - before))]),
            )

    def outcome(self, findings: Iterable[str], judged: dict[str, int]) -> Outcome:
        return Outcome(self.seed, tuple(findings), tuple(self.story.last()), judged, self.story.digest)

    def call_after(self, seconds: float, action: Callable[..., object], *arguments: object) -> None:
        async def call(at: float) -> None:
            await trio.sleep_until(at)
            action(*arguments)

        self._nursery.start_soon(call, self.now + seconds)

    # Daemons

    def add_hosts(self, count: int) -> list[Host]:
        """Their daemons start within a second from now."""
        for number in range(count):
            host = Host(f"n{number + 1:02d}", self.machines.add(f"10.0.0.{number + 1}"))
            self.hosts.append(host)
            self.call_after(0.001 + number / max(1, count - 1), self.start, host)
        return list(self.hosts)

    def start(self, host: Host, contacts: Sequence[Host] | None = None) -> None:
        """Start a daemon unless one runs. Its contacts are the first hosts, unless they are given."""
        if host.daemon is not None or not host.machine.is_on:
            return
        self.tell(host.name, "starts")
        others = [other.endpoint for other in contacts or self.hosts[:CONTACTS] if other is not host]
        rng = seeded("node", self.seed, self.hosts.index(host), host.lives)
        host.daemon = daemon = Daemon(host.machine, self.network.transport(host.endpoint), self.settings, rng)
        before = GATE.set(daemon.gate)
        self._nursery.start_soon(self._live, host, daemon, partial(daemon.run, host.name, self._disk(host), others))
        GATE.reset(before)

    async def _live(self, host: Host, daemon: Daemon, run: Callable[[], object]) -> None:
        await run()
        self._end(host, daemon)

    def stop(self, host: Host) -> None:
        """Stop a daemon in order, as for an upgrade."""
        if host.daemon is not None:
            host.daemon.stop()
            self.call_after(_STOP_SECONDS, self._end, host, host.daemon)

    def kill(self, host: Host) -> None:
        self._end(host, host.daemon)

    def _end(self, host: Host, daemon: Daemon | None) -> None:
        if daemon is None or daemon is not host.daemon:
            return
        self.tell(host.name, "ends")
        daemon.kill()
        disk, host.daemon = self._disk(host), None
        host.lives += 1
        if disk.exists():  # the next daemon gets the files as they are now, without what this one writes as it unwinds
            shutil.copytree(disk, self._disk(host))

    def _disk(self, host: Host) -> Path:
        return self._disks / f"{host.name}-{host.lives}"

    def pause(self, host: Host, seconds: float) -> None:
        if host.daemon is None or host.daemon.gate.is_closed:
            return
        host.daemon.gate.is_closed = True
        self.call_after(seconds, host.daemon.gate.open)

    def switch(self, host: Host, *, on: bool, contacts: Sequence[Host] | None = None) -> None:
        """Power a machine on or off."""
        self.machines.switch(host.address, on=on)
        if on:
            self.start(host, contacts)
        else:
            self.kill(host)

    def give(self, host: Host, source: VIPSource) -> None:
        host.machine.sources.append(source)

    def read_sources(self, host: Host) -> None:
        if host.daemon is not None:
            host.daemon.read_sources()

    # Gossip

    def partition(self, *groups: Iterable[Host]) -> None:
        for senders, receivers in permutations(map(list, groups), 2):
            for sender, receiver in product(senders, receivers):
                self.network.cut(sender.endpoint, receiver.endpoint)

    def heal(self) -> None:
        self.network.mend()


@asynccontextmanager
async def open_cluster(seed: int = 0, story: Story | None = None) -> AsyncIterator[Cluster]:
    """Open a cluster without hosts. It needs :func:`tests.support.virtual_time.on_virtual_clock`."""
    gatekeeper = Gatekeeper()
    # The disks are in memory, because every write of the store would wait for a real one.
    with pytest.MonkeyPatch.context() as patch, TemporaryDirectory(dir="/dev/shm") as disks:
        patch.setattr(time, "time", wall_time)
        patch.setattr(time, "monotonic", trio.current_time)
        trio.lowlevel.add_instrument(gatekeeper)
        async with open_background() as nursery:
            cluster = Cluster(seed, story or Story(), nursery, Path(disks))
            answer_checks(cluster.machines, patch)
            try:
                yield cluster
            finally:
                for host in cluster.hosts:
                    cluster.kill(host)
        trio.lowlevel.remove_instrument(gatekeeper)
