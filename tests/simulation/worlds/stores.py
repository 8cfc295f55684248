"""The replicated store on simulated nodes: it is written to during faults, and must converge after each act.

Each core combines membership and a replica as the driver does, with both codecs. After a restart the store's disk is
current, outdated or lost, independently of the node's identity.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from typing import Final

from pyminuteman import __version__
from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.kv.gossip.codec import decode, encode
from pyminuteman.kv.gossip.crdt import State
from pyminuteman.kv.gossip.entries import Log
from pyminuteman.kv.gossip.messages import BUCKETS
from pyminuteman.kv.gossip.replica import Predecessors, Replica
from pyminuteman.kv.gossip.replication import Broadcast, Output
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.kv.operations import Add, AddElement, Enable, Operation, Remove, RemoveElement, SharedKey
from pyminuteman.kv.store import StoreLimits
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.effects import Delivered, Effect, Notification, Notify, Received
from pyminuteman.membership.messages import Peer
from pyminuteman.membership.protocol.node import MembershipNode
from pyminuteman.membership.records import Record
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.world import Simulation

LIMITS: Final = StoreLimits(lease_seconds=3.0)
TOKENS: Final = SharedKey.set("tokens")
"""Every element is added once, so one that is gone must not come back."""
COUNTER: Final = SharedKey.counter("n")
FLAG: Final = SharedKey.flag("f")
_TOPIC: Final = "kv"
_KEYS: Final = 6


@dataclass(slots=True)
class _Disk:
    logs: list[tuple[NodeId, int, int, int, dict[str, tuple[int, bytes]]]]
    states: list[tuple[SharedKey, State]]
    is_complete: bool


class StoreCore(MembershipNode):
    """A membership node with a store replica; ``cores`` holds its disk and the change listeners."""

    limits = LIMITS
    is_of_node = False

    def __init__(self, me: Record, *, config: MembershipConfig, rng: Random, wall_offset: float, cores: StoreCores) -> None:
        super().__init__(replace(me, release=__version__), config=config, rng=rng, wall_offset=wall_offset)
        self._cores = cores
        self._has_left = self._was_ready = False
        self._new_replica = partial(
            Replica,
            limits=self.limits,
            rng=rng,
            wall_offset=wall_offset,
            is_of_node=self.is_of_node,
            predecessors=Predecessors(),
        )
        self.replica = self._new_replica(Actor(me.id, me.epoch))

    @property
    def next_wake(self) -> float:
        mine = super().next_wake
        return mine if self._has_left else min(mine, self.replica.next_wake)

    def start(self, now: float, *, contacts: Sequence[Endpoint] = (), known: Sequence[Peer] = ()) -> list[Effect]:
        entries = self._restore(now)
        effects = super().start(now, contacts=contacts, known=known)
        return self._drive_replica(effects + self._follow_contacts(now), self.replica.start(now, entries), now)

    def reopen(self, now: float, *, has_file: bool) -> list[Effect]:
        """Close the store and open another, while the membership runs on."""
        self.save()
        self.replica, self._was_ready = self._new_replica(Actor(self.me.id, self.me.epoch)), False
        entries = self._restore(now) if has_file else {}
        self.replica.meet(self.members().values(), self.active_view, now)
        return self._drive_replica(self._follow_contacts(now), self.replica.start(now, entries), now)

    def _restore(self, now: float) -> dict[str, bytes]:
        disk = self._cores.disks.get(self.me.id)
        if disk is None:
            return {}
        self.replica.first_sync.has_saved = disk.is_complete
        return self.replica.restore([Log.restored(*stored) for stored in disk.logs], disk.states, now)

    def handle(self, event: Received, now: float) -> list[Effect]:
        return self._drive_replica(super().handle(event, now), (), now)

    def wake(self, now: float) -> list[Effect]:
        effects = super().wake(now)
        if self._has_left:
            return effects
        return self._drive_replica(effects + self._follow_contacts(now), self.replica.wake(now), now)

    def _follow_contacts(self, now: float) -> list[Effect]:
        if not self.replica.is_ready and self.replica.first_sync.follow_contacts(
            self.contacts, list(map(str, self.unmet_contacts)), now
        ):
            return self.ask(self.unmet_contacts, now)
        return []

    def leave(self, now: float) -> list[Effect]:
        self._has_left = True
        return super().leave(now)

    def write(self, change: Mapping[str, bytes | None] | tuple[SharedKey, Operation], now: float) -> list[Effect]:
        """Change own entries, or apply an operation to a shared value."""
        if isinstance(change, tuple):
            return self._drive_replica([], self.replica.update(change[0], [change[1]], now), now)
        return self._drive_replica([], self.replica.change_own(change), now)

    def save(self) -> None:
        """Save the current state to the simulated disk."""
        owners, shared = self.replica.owners, self.replica.shared
        logs = [log for owner, _ in owners.shown() if (log := owners.log(owner)) is not None and log.consistent]
        self._cores.disks[self.me.id] = _Disk(
            [(log.owner, log.epoch, log.base, log.version, dict(log.entries)) for log in logs],
            [
                (key, state)
                for row in shared.named(summary.key for summary in shared.rows(range(BUCKETS)))
                for key, state in [row]
            ],
            self.replica.is_ready or self.replica.first_sync.has_saved,
        )

    def _drive_replica(self, effects: Iterable[Effect], outputs: Iterable[Output], now: float) -> list[Effect]:
        """Pass notifications to the replica and send its output, until neither is left."""
        waiting = [*effects, *self._send_outputs(outputs, now)]
        done: list[Effect] = []
        while waiting:
            effect = waiting.pop(0)
            done.append(effect)
            if isinstance(effect, Notify) and not self._has_left:
                waiting += self._send_outputs(self._notify_replica(effect.notification, now), now)
        if self.replica.owners.changed or self.replica.shared.changed:
            for listener in self._cores.listeners:
                listener(self)
            self.replica.owners.changed.clear()
            self.replica.shared.changed.clear()
        if self.replica.is_ready and not self._was_ready:
            self._was_ready = True
            self._cores.on_ready(self)
        return done

    def _send_outputs(self, outputs: Iterable[Output], now: float) -> list[Effect]:
        effects: list[Effect] = []
        for output in outputs:
            if isinstance(output, Broadcast):
                effects += self.multicast(_TOPIC, encode(output.message, origin=self.replica.me), now)
            else:
                effects += self.unicast(output.to, _TOPIC, encode(output.message))
        return effects

    def _notify_replica(self, notification: Notification, now: float) -> list[Output]:
        match notification:
            case Delivered(id_, topic, payload) if topic == _TOPIC:
                origin = Actor(id_.origin, id_.epoch) if id_.number else None
                message = decode(payload, origin=origin)
                return [] if message is None else self.replica.handle(message, id_.origin, now, is_multicast=bool(origin))
            case _:
                return self.replica.on_membership(notification, now)


class StoreCores:
    """A factory of :class:`StoreCore` for one simulation.

    Args:
        seed: The simulation's seed.
        fates: The possible states of a database after a restart: current (``now``), as last saved (``then``), or ``lost``.

    Attributes:
        disks: What each node's database holds, by id.
        listeners: Called with a core whose replica has changed, before anything else happens.
        on_ready: Likewise, with one whose replica has become ready.
    """

    def __init__(self, seed: int, fates: Sequence[str] = ("now", "then", "lost")) -> None:
        self._random = seeded("store disks", seed)
        self._fates = fates
        self.disks: dict[NodeId, _Disk] = {}
        self.listeners: list[Callable[[StoreCore], None]] = []
        self.on_ready: Callable[[StoreCore], object] = lambda _core: None
        self._last: dict[NodeId, StoreCore] = {}

    def __call__(self, me: Record, *, config: MembershipConfig, rng: Random, wall_offset: float) -> StoreCore:
        """Create a node, drawing the fate of its database."""
        fate = self._random.choice(self._fates)
        last = self._last.get(me.id)
        if fate == "now" and last is not None:
            last.save()
        elif fate == "lost":
            self.disks.pop(me.id, None)
        core = self._last[me.id] = self.make(me, config=config, rng=rng, wall_offset=wall_offset)
        return core

    def make(self, me: Record, *, config: MembershipConfig, rng: Random, wall_offset: float) -> StoreCore:
        return StoreCore(me, config=config, rng=rng, wall_offset=wall_offset, cores=self)


@dataclass(frozen=True, slots=True)
class Write:
    """A :meth:`StoreCore.write` on a host; a change of None saves to disk."""

    time: float
    host: int
    change: Mapping[str, bytes | None] | tuple[SharedKey, Operation] | None

    def __str__(self) -> str:
        return f"n{self.host + 1:02d} writes {self.change}" if self.change else f"n{self.host + 1:02d} saves its store"

    def apply(self, world: Simulation) -> None:
        process = world.hosts[self.host].process
        if process is None or not isinstance(process.node, StoreCore):
            return
        core, change = process.node, self.change
        if change is None:
            core.save()
        else:
            world.ask(world.hosts[self.host], lambda _, now: core.write(change, now))


def writes(random: Random, hosts: int, seconds: float, count: int) -> list[Write]:
    """Draw ``count`` writes on random hosts within ``seconds``, sorted by time."""
    drawn = []
    for at in sorted(round(random.uniform(0.0, seconds), 3) for _ in range(count)):
        host = random.randrange(hosts)
        token = b"%08x" % random.getrandbits(32)
        keys = random.sample(range(_KEYS), random.choice((1, 1, 3)))
        change: Mapping[str, bytes | None] | tuple[SharedKey, Operation] | None = random.choice(
            (
                {f"k{key}": token for key in keys},
                {f"k{key}": token for key in keys},
                {f"k{key}": None for key in keys},
                {f"k{key}": None if key % 2 else token for key in keys},
                (TOKENS, AddElement(token)),
                (COUNTER, Add(random.randint(-3, 3))),
                (FLAG, random.choice((Enable(), Remove()))),
                (TOKENS, RemoveElement(b"")),
                None,
            )
        )
        drawn.append(Write(at, host, change))
    return drawn
