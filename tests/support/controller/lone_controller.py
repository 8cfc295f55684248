"""One controller with a real replica for its store, and no event loop."""

from collections.abc import Mapping
from dataclasses import astuple

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.probes.schedule import Probes
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.controller.claims.entries import ClaimTable, encode
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.controller import Controller
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.ipvs import ServiceKey
from pyminuteman.kv.gossip.entries import Log
from pyminuteman.kv.gossip.replica import Replica
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.kv.store import Changes, StoreLimits
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.policy import Networks, Policy, Rule
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from tests.support.controller.member_states import members
from tests.support.controller.probing_host import Network
from tests.support.controller.replica_reader import ReplicaReader

ME, OTHER = NodeId(b"\1" * 16), NodeId(b"\2" * 16)
HERE, THERE, OUTSIDE = "10.0.0.1", "10.0.0.2", "10.9.0.1"
WEB, API = VIPKey.tcp("11.0.0.1", 80), VIPKey.tcp("11.0.0.2", 80)
SERVICE = ServiceKey.tcp("11.0.0.1", 80)
POLICY = Policy((Rule(vip_networks=Networks("11.0.0.0/8"), backend_networks=Networks("10.0.0.0/8")),))
EVERYTHING = Changes(everything=True)


def on(address: str, port: int = 8080) -> Backend:
    return Backend(address, port, agent="" if address == OUTSIDE else address)


def builder() -> DesiredStateBuilder:
    return DesiredStateBuilder(ClaimTable(), DesiredTable(own_addresses=[HERE]), POLICY)


class Node:
    """A node whose store has what it said itself, and what another did, in a life before."""

    def __init__(self, own: Mapping[str, bytes] | None = None, others: Mapping[str, bytes] | None = None) -> None:
        limits = StoreLimits()
        self.replica = Replica(Actor(ME, 2), limits=limits, rng=seeded("controller", 1), wall_offset=0.0, alone_seconds=0.0)
        if others:
            log = Log(OTHER, 1, base=1)
            for item in others.items():
                log.write([item])
            self.replica.restore([log], [], 0.0)
        self.replica.start(0.0, own or {})
        self.replica.wake(1.0)
        self.builder = builder()
        self.members = members()
        self.controller = self.controller_of(self.builder)
        self.network = Network(self.controller.states.probes)

    def controller_of(self, view: DesiredStateBuilder) -> Controller:
        states = BackendStates(view.table, Probes(seeded("probes", 1)))
        return Controller(ReplicaReader(self.replica), view, states, lambda: self.members)

    def begin(self, kernel: Mapping[ServiceKey, Mapping[BackendKey, int]] | None = None) -> None:
        self.update()
        found = {service: {astuple(key): weight for key, weight in rows.items()} for service, rows in (kernel or {}).items()}
        at_once(self.controller.begin(found, self.network.now))

    def update(self) -> None:
        at_once(self.controller.update(EVERYTHING))

    def say(self, *sources: SourceSnapshot) -> None:
        """As the node does: write down what follows from the sources."""
        own_claims = at_once(self.controller.own_claims(sources))
        self.controller._reader.set_local(own_claims.local.entries, own_claims.published.entries)
        gone = dict.fromkeys(
            key for key in self.replica.own() if key.startswith("vip/") and key not in own_claims.published.entries
        )
        self.replica.change_own({**own_claims.published.entries, **gone})
        self.update()

    def look(self, *sources: SourceSnapshot) -> DesiredState:
        return at_once(self.controller.look(sources, {}, self.network.now))

    def weights(self, *sources: SourceSnapshot, after: float = 0.0) -> dict[str, int]:
        """The weights after some seconds of probing."""
        state, until = self.look(*sources), self.network.now + after
        while self.network.now < until:
            if self.network.step(min(until, self.controller.again_at)) or self.network.now >= self.controller.again_at:
                state = self.look(*sources)
        return {row.address: row.weight for rows in state.services.values() for row in rows}

    def probed(self) -> set[str]:
        return set(self.controller.states.probes.hosts)


def claimed(*backends: Backend, source: str = "file", key: VIPKey = WEB) -> dict[str, bytes]:
    return encode([Claim(VIP(key, backends), source)])
