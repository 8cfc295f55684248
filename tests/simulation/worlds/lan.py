"""A LAN on which nodes elect the holders of floating addresses. Pure.

A :class:`Machine` is a kernel: it answers for its addresses whether or not a daemon runs, and keeps a neighbour cache. The
gateway, clients and strangers are only that. A :class:`LanNode` also has a daemon, which drives the real ``Election``.
"""

from collections import deque
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial
from heapq import heappop, heappush
from itertools import count, islice
from math import inf
from typing import Final

from pyminuteman.controller.floating.election import NEIGHBOURS_MAX, Election, Move, Wishes
from pyminuteman.controller.floating.standby import WAIT_SECONDS
from pyminuteman.host.floating.leases import LEASE_SECONDS
from pyminuteman.host.floating.packets import Kind, Packet
from pyminuteman.testing.simulation.clock import Clock
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import WORLD, Story

GATEWAY: Final = "192.0.2.1"
_TICK_SECONDS: Final = 0.25
_TICKS_TO_RENEW: Final = 4
_LATE_SECONDS: Final = (0.0001, 0.002)
"""The least and the most by which a packet or a timer is late."""
_BUFFER_PACKETS: Final = 256
_STEPS_AT_ONCE: Final = 40
"""Each of 16 addresses may need a question and a conclusion. More steps at one instant are a busy loop."""


class Lan:
    """The switch, the time, and all machines.

    Attributes:
        wait_seconds: The setting ``host.floating_wait_seconds`` of all nodes.
        loss: The share of the packets that a receiver misses.
        moves: When which node has taken an address or has let it go.
    """

    def __init__(self, seed: int, *, has_gateway: bool = True, wait_seconds: float = WAIT_SECONDS) -> None:
        self.wait_seconds = wait_seconds
        self.now = 0.0
        self.loss = 0.0
        self.rng = seeded("lan", seed)
        self.story = Story()
        self.machines: list[Machine] = []
        self.nodes: list[LanNode] = []
        self.moves: list[tuple[float, LanNode, Move]] = []
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._order = count()
        self.gateway = Machine(self, "gate", [GATEWAY]) if has_gateway else None

    def after(self, seconds: float, action: Callable[[], None]) -> None:
        """Plan an action, which will be a little late."""
        heappush(self._events, (self.now + seconds + self.rng.uniform(*_LATE_SECONDS), next(self._order), action))

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, action = heappop(self._events)
            action()
        self.now = end

    def tell(self, what: str, who: str = WORLD) -> None:
        self.story.tell(self.now, who, what)

    def holders(self, address: str) -> list[Machine]:
        """The running machines whose kernels have an address."""
        return [machine for machine in self.machines if machine.is_running and machine.has(address)]

    def carry(self, packet: Packet, sender: Machine, receivers: Collection[Machine]) -> None:
        for receiver in receivers:
            if receiver is sender or receiver.side != sender.side:
                continue
            if not self.loss or self.rng.random() >= self.loss:
                receiver.receive(packet, sender)


class Machine:
    """A kernel on the LAN. Set its attributes to break its link.

    Attributes:
        addresses: Those that it answers for, each with the end of its lifetime on the machine's own clock.
        cache: The machine to which it sends an address's traffic. An entry never expires, so only an announcement corrects it.
        side: Only machines on the same side of a split hear each other.
        busiest: The most packets that have reached its port in one second, without the answers to clients.
    """

    def __init__(self, lan: Lan, name: str, addresses: Collection[str] = ()) -> None:
        self.lan, self.name = lan, name
        self.mac = lan.rng.randbytes(6)
        self.clock = Clock(offset=lan.rng.uniform(0, 10_000))
        self.addresses = dict.fromkeys(addresses, inf)
        self.cache: dict[str, Machine] = {}
        self.side = 0
        self.is_running = self.has_carrier = self.can_send = self.can_receive = True
        self.received = self.busiest = 0
        self._sent: deque[float] = deque()
        lan.machines.append(self)

    def __repr__(self) -> str:
        return self.name

    @property
    def now(self) -> float:
        return self.clock.local(self.lan.now)

    def has(self, address: str) -> bool:
        return address in self.addresses and self.addresses[address] > self.now

    def look_up(self, address: str) -> None:
        """Ask for an address as a client does."""
        self.send(Packet(Kind.QUESTION, address, self.mac), self.lan.machines)

    def send(self, packet: Packet, receivers: Collection[Machine], *, is_counted: bool = True) -> None:
        if not (self.has_carrier and self.can_send):
            return
        if is_counted:
            self._sent.append(self.lan.now)
            while self._sent[0] <= self.lan.now - 1.0:
                self._sent.popleft()
            self.busiest = max(self.busiest, len(self._sent))
        self.lan.after(0, partial(self.lan.carry, packet, self, receivers))

    def receive(self, packet: Packet, sender: Machine) -> None:
        if not (self.is_running and self.has_carrier and self.can_receive):
            return
        self.received += 1
        if packet.kind is not Kind.QUESTION:
            self.cache[packet.address] = sender
        elif self.has(packet.address):
            self.send(Packet(Kind.ANSWER, packet.address, self.mac), [sender], is_counted=isinstance(sender, LanNode))
        self._pass_up(packet)

    def _pass_up(self, packet: Packet) -> None:
        """Only a node has a program that reads these packets."""


class LanNode(Machine):
    """A host with a daemon, which starts at once.

    Attributes:
        floating: The addresses in its configuration.
        served: Those of them that its kernel serves; None while the daemon does not know.
        handicap: Every running node with a lower one is a successor.
        election: None while no daemon runs.
    """

    def __init__(self, lan: Lan, floating: Collection[str]) -> None:
        super().__init__(lan, f"n{len(lan.nodes):02}")
        self.own_address = f"198.51.100.{len(lan.nodes)}"
        self.floating = frozenset(floating)
        self.served: frozenset[str] | None = self.floating
        self.handicap = 0
        self.election: Election | None = None
        self.is_frozen = False
        self._inbox: list[Packet] = []
        self._leased: frozenset[str] = frozenset()
        self._wake_at = inf
        self._counted = 0
        self._neighbours: tuple[str, ...] = ()
        lan.nodes.append(self)
        self.start()

    def has(self, address: str) -> bool:
        return address == self.own_address or super().has(address)

    # What a scenario does

    def start(self) -> None:
        """Start the daemon, in place of one that runs."""
        self.kill()
        self.is_running = True
        self._leased = frozenset(filter(self.has, self.addresses))
        gateway = None if self.lan.gateway is None else GATEWAY
        self.election = Election(
            self.mac, self.floating, sorted(self._leased), gateway, self.lan.rng, self.now, self.lan.wait_seconds
        )
        self._tick(self.election, 0)

    def kill(self) -> None:
        """End the daemon. Its leases stay until they expire."""
        self.election = None
        self.is_frozen = False
        self._inbox.clear()

    def die(self) -> None:
        """Switch the host off."""
        self.kill()
        self.addresses.clear()
        self.is_running = False

    def thaw(self) -> None:
        self.is_frozen = False
        self.wake()

    def resume(self, unnoticed_seconds: float = 0.0) -> None:
        """Run again after a pause of the whole host. Some hypervisors stop its clock too."""
        self.clock = replace(self.clock, offset=self.clock.offset - unnoticed_seconds)
        self.is_running = True
        self.wake()

    # The driver

    def _pass_up(self, packet: Packet) -> None:
        is_from_witness = packet.address in (GATEWAY, *self._neighbours) and packet.kind is not Kind.QUESTION
        if packet.address not in self.floating and not is_from_witness:
            return
        if self.election is not None and len(self._inbox) < _BUFFER_PACKETS:
            self._inbox.append(packet)
            self.wake()

    def _tick(self, election: Election, number: int) -> None:
        if election is not self.election:
            return
        self.lan.after(_TICK_SECONDS, partial(self._tick, election, number + 1))
        if self.is_frozen or not self.is_running:
            return
        self._catch_up(election)
        fitter = (node.mac for node in self.lan.nodes if node.handicap < self.handicap)
        successors = frozenset(fitter if self.handicap else ())
        standbys = (node for node in self.lan.nodes if node is not self and node.election is not None and not node.addresses)
        self._neighbours = tuple(node.own_address for node in islice(standbys, NEIGHBOURS_MAX))
        wishes = Wishes(self.served, self.handicap, successors, "another node is fitter", len(self.lan.nodes), self._neighbours)
        election.wish(wishes, self.now)
        if number % _TICKS_TO_RENEW == 0 and election.held:
            self.addresses = dict.fromkeys(election.held, self.now + LEASE_SECONDS)
            if self.received > self._counted:
                election.link.note_traffic(self.now)
            self._counted = self.received
        self.wake()

    def wake(self) -> None:
        """Let the daemon see what has changed, and do what is due."""
        election = self.election
        if election is None or self.is_frozen or not self.is_running:
            return
        self._catch_up(election)
        self._apply(election)
        now = self.now
        for _ in range(_STEPS_AT_ONCE):
            due = election.due
            if due > now:
                break
            packets = election.step(now)
            self._apply(election)
            for packet in packets:
                self.send(packet, self.lan.machines)
        else:
            raise AssertionError(f"{self.name} spins at {self.lan.now:.4f}")
        wake_at = self.clock.world(due)
        if wake_at < self._wake_at or self._wake_at <= self.lan.now:
            self._wake_at = wake_at
            self.lan.after(wake_at - self.lan.now, self.wake)

    def _catch_up(self, election: Election) -> None:
        election.note_link("" if self.has_carrier else "it has no carrier", self.now)
        for address in sorted(self._leased & election.held):
            if not self.has(address):
                election.note_missing(address, has_expired=address in self.addresses, now=self.now)
        for packet in self._inbox:
            election.receive(packet, self.now)
        self._inbox.clear()

    def _apply(self, election: Election) -> None:
        self._leased = election.held
        self.addresses = {address: self.addresses.get(address, self.now + LEASE_SECONDS) for address in self._leased}
        for move in election.moves:
            self.lan.moves.append((self.lan.now, self, move))
            self.lan.tell(f"takes {move.address}" if move.is_taken else f"lets {move.address} go: {move.reason}", self.name)
        election.moves.clear()
