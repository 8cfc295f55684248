"""A simulated cluster: hosts, their processes, and fault injection.

How time passes and how messages travel is in :mod:`pyminuteman.testing.simulation.engine`.
"""

import math
import random
from collections.abc import Callable, Iterable, Sequence
from typing import Protocol

from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.effects import Effect
from pyminuteman.membership.messages import Peer
from pyminuteman.membership.records import Record
from pyminuteman.membership.security.sealing import BOOT_BYTES
from pyminuteman.testing.simulation.clock import Clock
from pyminuteman.testing.simulation.engine import Engine, Wire
from pyminuteman.testing.simulation.engine import SimulationFailed as SimulationFailed
from pyminuteman.testing.simulation.faults import CLEAN, Faults
from pyminuteman.testing.simulation.process import Core, Disk, Host, Packet, Process
from pyminuteman.testing.simulation.sealed_wire import key_of, ring_of
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import Story
from pyminuteman.testing.simulation.truth import Truth

PORT = 61420
CONTACTS = 3
"""The first hosts, this many, are the contacts for joining."""
TOPIC = "simulation"
"""The topic of the simulation's own multicasts."""
GOODBYES = 3
GOODBYE_PAUSE_SECONDS = 0.04
"""A leaving process announces it ``GOODBYES`` times, with this pause after each."""


class CoreFactory(Protocol):
    """A factory of a node's core, usually :class:`~pyminuteman.membership.protocol.node.MembershipNode` itself."""

    def __call__(self, me: Record, *, config: MembershipConfig, rng: random.Random, wall_offset: float) -> Core: ...


class Simulation(Engine):
    """A deterministic simulation of a cluster.

    Args:
        seed: Determines the run, together with the other arguments.
        nodes: How many hosts there are from the start. More come with :meth:`add_host`.
        start_within_seconds: The hosts start in order, spread over this time; None starts none.
        faults: How bad the network and the clocks are.
        config: The constants of every node.
        wire: The message encoding; the real codec by default.
        core: The node factory; the real node by default.
        story: The event log.
    """

    def __init__(
        self,
        seed: int,
        *,
        nodes: int = 0,
        start_within_seconds: float | None = 1.0,
        faults: Faults = CLEAN,
        config: MembershipConfig | None = None,
        wire: Wire | None = None,
        core: CoreFactory | None = None,
        story: Story | None = None,
    ) -> None:
        self.config = config or MembershipConfig.lan()
        super().__init__(seed, faults, wire or _codec_wire(self.config))
        self.hosts: list[Host] = []
        self.truth = Truth(self)
        self.story = story or Story()
        self.packets: list[Packet] = []
        """Every multicast packet that was sent."""
        self.lives: dict[NodeId, list[Process]] = {}
        """Every process that ever ran, by id, in order."""
        self._core = core or _real_core()
        self._names: dict[NodeId, str] = {}
        for _ in range(nodes):
            self.add_host()
        if start_within_seconds is not None:
            for host in self.hosts:
                at = start_within_seconds * host.index / max(1, nodes - 1)
                self.call_at(at, self.start, host)

    # -- hosts and processes -------------------------------------------------------------------------------------------
    def add_host(self) -> Host:
        """Add a host without starting a process."""
        index = len(self.hosts)
        address = f"10.{(index + 1) >> 16 & 255}.{(index + 1) >> 8 & 255}.{(index + 1) & 255}"
        clock = Clock.drawn(self.faults, seeded("clock", self.seed, index))
        host = Host(index, f"n{index + 1:02d}", Endpoint(address, PORT), clock)
        self.hosts.append(host)
        self._by_endpoint[host.endpoint] = host
        return host

    @property
    def processes(self) -> list[Process]:
        """The live processes, including paused ones, in host order."""
        return [host.process for host in self.hosts if host.process is not None]

    def tell(self, who: str, what: str) -> None:
        self.story.tell(self.now, who, what)

    def name_of(self, node: NodeId) -> str:
        """A node's display name."""
        return self._names.get(node, node.short)

    def start(self, host: Host, *, contacts: Sequence[Endpoint] | None = None) -> None:
        """Start a process unless one runs: from the disk, or as a new node.

        Contacts are the first hosts, unless given. A replaced host whose contacts are all dead gets a living one too.
        """
        if host.process is not None:
            return
        life = len(host.lives)
        rng = seeded("node", self.seed, host.index, life)
        wall = host.clock.wall(self.now)
        if host.disk is None:
            host.disk = Disk(NodeId(rng.randbytes(NodeId.SIZE)), wall)
        elif host.lives:
            host.disk.epoch = max(wall, host.disk.epoch + 1)
        disk = host.disk
        boot = rng.randbytes(BOOT_BYTES)
        ring = ring_of(host.keys, boot) if host.keys else None
        me = Record(
            id=disk.id,
            epoch=disk.epoch,
            version=1,
            name=host.name,
            endpoint=host.endpoint,
            keys=ring.key_ids if ring else (),
            protocol=host.protocol,
        )
        node = self._core(me, config=self.config, rng=rng, wall_offset=host.clock.wall_offset)
        if disk.id not in self._names:
            self._names[disk.id] = host.name + "'" * len({life.id for life in host.lives})
        process = Process(host, self._names[disk.id], node, disk.id, disk.epoch, boot, ring, self.now)
        host.process = process
        host.lives.append(process)
        self.lives.setdefault(process.id, []).append(process)
        self.truth.changed("start", (host,))
        self.tell(process.name, f"starts as {disk.id.short}, epoch {disk.epoch}")
        if contacts is None:
            contacts = self._contacts_for(host)
        self._carry_out(process, node.start(process.local_time(self.now), contacts=contacts, known=disk.known))

    def _contacts_for(self, host: Host) -> list[Endpoint]:
        others = [other for other in self.hosts if other is not host]
        chosen = [other for other in self.hosts[:CONTACTS] if other is not host]
        is_replacement = len(host.lives) > 1 and host.disk is not None and not host.disk.known
        if is_replacement and all(other.process is None for other in chosen):
            # Members do not look for a new node at a lost member's endpoint, so an operator would name one that runs.
            chosen += [other for other in others if other.process is not None][:1]
        return [other.endpoint for other in chosen]

    def kill(self, host: Host) -> None:
        """Kill the process without notice. Its known peers stay on disk."""
        process = host.process
        if process is None:
            return
        process.ended_at = self.now
        host.process = None
        if host.disk is not None:
            members = process.node.members()
            peers = (members[node].record for node in sorted(members) if node != process.id)
            host.disk.known = tuple(Peer(record.id, record.epoch, record.endpoint) for record in peers)
        self.truth.changed("kill", (host,))
        self.tell(process.name, "ends")

    def lose_disk(self, host: Host) -> None:
        """Erase the disk, so that the next process is a new node."""
        host.disk = None

    def leave(self, host: Host) -> None:
        """Leave gracefully, and exit shortly after."""
        process = host.process
        if process is None or process.paused or process.left_at is not None:
            return
        process.left_at = self.now
        self.truth.changed("leave", (host,))
        for number in range(GOODBYES):
            self.call_at(self.now + number * GOODBYE_PAUSE_SECONDS, self._announce_leave, process)
        self.call_at(self.now + GOODBYES * GOODBYE_PAUSE_SECONDS, self._end, process)

    def _announce_leave(self, process: Process) -> None:
        if process.ended_at is None and not process.paused:
            self._carry_out(process, process.node.leave(process.local_time(self.now)))

    def _end(self, process: Process) -> None:
        if process.ended_at is None:
            self.kill(process.host)

    # -- faults --------------------------------------------------------------------------------------------------------
    def pause(self, host: Host, seconds: float) -> None:
        process = host.process
        if process is None or process.paused:
            return
        process.pauses.append((self.now, math.inf))
        self.truth.changed("pause", (host,))
        self.call_at(self.now + seconds, self._thaw, process)

    def _thaw(self, process: Process) -> None:
        began, _ = process.pauses.pop()
        process.pauses.append((began, self.now))
        if process.ended_at is not None:
            return
        self.truth.changed("thaw", (process.host,))
        self.tell(process.name, f"thaws, with {len(process.inbox)} datagrams waiting")
        process.wake_at = process.wake_for = math.inf
        if self.rng.random() < 0.5:  # noqa: PLR2004 - a coin: who comes first is up to the event loop
            self._wake_if_due(process)
        while process.inbox:
            self._hand_over(process, process.inbox.popleft())
        self._wake_if_due(process)

    def partition(self, *groups: Iterable[Host]) -> None:
        """Cut these groups off from each other, both ways."""
        numbers = [[host.index for host in group] for group in groups]
        for senders in numbers:
            for receivers in numbers:
                if senders is not receivers:
                    self.network.block(senders, receivers)
        self.truth.changed("cut", ())

    def cut(self, sources: Iterable[Host], targets: Iterable[Host]) -> None:
        """Drop traffic from ``sources`` to ``targets``, in that direction only."""
        self.network.block([host.index for host in sources], [host.index for host in targets])
        self.truth.changed("cut", ())

    def heal(self) -> None:
        """Remove all partitions and cuts."""
        self.network.heal()
        self.truth.changed("heal", ())

    # -- what users do -------------------------------------------------------------------------------------------------
    def multicast(self, host: Host, number: int, size: int) -> None:
        """Multicast a payload that starts with ``number``, padded to ``size`` bytes."""
        payload = f"{number} ".encode().ljust(size, b".")
        process = host.process
        if process is not None:
            packet = Packet(self.now, process, payload)
            if self.ask(host, lambda core, now: core.multicast(TOPIC, payload, now)):
                self.packets.append(packet)

    def change_keys(self, host: Host, numbers: tuple[int, ...]) -> None:
        """Set a host's keys on disk, in its keyring and in its record. The first one seals."""
        host.keys = numbers
        ring = host.process.ring if host.process else None
        if ring is None:
            return
        for number in numbers:
            ring.install(key_of(number))
        ring.use(key_of(numbers[0]).id)
        for key in set(ring.key_ids) - {key_of(number).id for number in numbers}:
            ring.remove(key)
        self.ask(host, lambda core, now: core.update(now, keys=ring.key_ids))

    def ask(self, host: Host, request: Callable[[Core, float], list[Effect]]) -> bool:
        """Call the core of a host's process as its user would; False when none runs, it is paused, or it has left."""
        process = host.process
        if process is None or process.paused or process.left_at is not None:
            return False
        self._carry_out(process, request(process.node, process.local_time(self.now)))
        return True


def _codec_wire(config: MembershipConfig) -> Wire:
    from pyminuteman.testing.simulation.wire import CodecWire  # noqa: PLC0415 - the stand-ins of tests need neither

    return CodecWire(config)


def _real_core() -> CoreFactory:
    from pyminuteman.membership.protocol.node import MembershipNode  # noqa: PLC0415 - likewise

    return MembershipNode
