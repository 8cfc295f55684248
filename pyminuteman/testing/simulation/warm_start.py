"""Starts a large cluster already converged, skipping the hours of joining.

A cold start is quadratic: every node hears of every link, on one processor. Here the network is muted while each node
receives ordinary messages: neighbour requests along a random graph that fills almost every view, then all records. After
that the simulation runs normally.
"""

from itertools import pairwise
from random import Random

from pyminuteman.addresses import NodeId
from pyminuteman.membership.effects import Received
from pyminuteman.membership.messages import Neighbor, Peer, Priority, Records
from pyminuteman.membership.records import EncodedRecord
from pyminuteman.testing.simulation.process import Disk, Process
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.shared_tables import share_tables
from pyminuteman.testing.simulation.world import Simulation

_FLUSH_SECONDS = 0.06
"""The time for nodes to flush their gossip into the muted network after each step."""


def random_graph(nodes: int, degree: int, rng: Random) -> list[tuple[int, int]]:
    """Edges of a connected graph in which nearly every node has ``degree`` neighbours, and none has more.

    The graph is a ring with random chords.
    """
    order = rng.sample(range(nodes), nodes)
    ring = [*pairwise(order), (order[-1], order[0])]
    edges = {(min(edge), max(edge)): None for edge in (ring if degree > 1 else ring[::2])}
    degrees = [0] * nodes
    for first, other in edges:
        degrees[first] += 1
        degrees[other] += 1
    for _ in range(20):  # what is left after so many rounds has nobody left to pair with
        stubs = [node for node in range(nodes) for _ in range(degree - degrees[node])]
        rng.shuffle(stubs)
        for first, other in zip(stubs[::2], stubs[1::2], strict=False):
            edge = (min(first, other), max(first, other))
            if first != other and edge not in edges:
                edges[edge] = None
                degrees[first] += 1
                degrees[other] += 1
    return list(edges)


def start_warm(world: Simulation, *, shared: bool = False) -> None:
    """Start a linked, fully informed process on every host; none may be running. Takes a moment of simulated time.

    ``shared`` enables :mod:`pyminuteman.testing.simulation.shared_tables`.
    """
    rng = seeded("warm start", world.seed)
    _prepare_disks(world, rng)
    world.is_mute = True
    for host in world.hosts:
        world.start(host, contacts=())
    processes = world.processes
    neighbours = _link(world, processes, rng)
    world.run(seconds=_FLUSH_SECONDS)
    records = [process.node.me.encode() for process in processes]
    for process, near in zip(processes, neighbours, strict=True):
        _deliver_records(world, process, processes[near[0]], tuple(records[other] for other in near))
    world.run(seconds=_FLUSH_SECONDS)
    everything = tuple(process.node.me.encode() for process in processes)
    for process, near in zip(processes[:1] if shared else processes, neighbours, strict=False):
        _deliver_records(world, process, processes[near[0]], everything)
        world.wake(process, ahead=_FLUSH_SECONDS)  # one by one: the pending gossip of all nodes would fill the memory
    if shared:
        share_tables(processes[0], processes)
    world.run(seconds=_FLUSH_SECONDS)
    world.is_mute = False


def _link(world: Simulation, processes: list[Process], rng: Random) -> list[list[int]]:
    """Link the processes along a random graph; return each one's neighbours."""
    neighbours: list[list[int]] = [[] for _ in processes]
    request = Neighbor(1 << 30, Priority.LOW, round(world.config.heartbeat_interval_seconds * 1000))
    for node, other in random_graph(len(processes), world.config.active_view_size, rng):
        for sender, receiver in ((node, other), (other, node)):
            neighbours[receiver].append(sender)
            world.give(processes[receiver], Received(processes[sender].boot, _peer(processes[sender]), (request,)))
    return neighbours


def _deliver_records(world: Simulation, process: Process, source: Process, records: tuple[EncodedRecord, ...]) -> None:
    world.give(process, Received(source.boot, _peer(source), (Records(records),)))


def _prepare_disks(world: Simulation, rng: Random) -> None:
    disks = [Disk(NodeId(rng.randbytes(NodeId.SIZE)), host.clock.wall(world.now)) for host in world.hosts]
    peers = [Peer(disk.id, disk.epoch, host.endpoint) for disk, host in zip(disks, world.hosts, strict=True)]
    for disk, host in zip(disks, world.hosts, strict=True):
        known = rng.sample(peers, min(len(peers), world.config.passive_view_size))
        disk.known = tuple(peer for peer in known if peer.id != disk.id)
        host.disk = disk


def _peer(process: Process) -> Peer:
    return Peer(process.id, process.epoch, process.host.endpoint)
