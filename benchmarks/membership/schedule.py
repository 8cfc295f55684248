"""What is measured in a run, in which order, and how often.

A run goes in blocks. Each block gives each peer a cluster of its own, from cold to the last scenario, so that the peers take
turns on whatever else this machine does meanwhile, and no figure rests on a single start of a cluster.
"""

from collections.abc import Callable, Collection, Generator, Iterator
from dataclasses import dataclass

from benchmarks.membership import cost, failure_detection, false_alarms
from benchmarks.membership.cluster import Cluster
from benchmarks.membership.peers import PEERS
from benchmarks.membership.progress import Progress
from benchmarks.membership.records import Record

PARTS = ("cold-start", "cost", "detection", "pauses", "loss", "busy", "rare-faults")

_BUSY_LOOPS = 8


@dataclass(frozen=True, slots=True, kw_only=True)
class Effort:
    """How much of each; `share` of a block where there are several. The defaults are those of the README's table."""

    nodes: int = 40
    peers: Collection[str] = tuple(PEERS)
    parts: Collection[str] = ("cost", "detection", "pauses", "loss", "busy")
    repetitions: int = 4  # of detection
    blocks: int = 1
    cold_starts: int = 1  # in total; each block has at least one
    gradual: bool = False  # see Cluster
    rest_seconds: float = 10.0
    freezes: int = 2  # of each length
    freeze_seconds: tuple[float, ...] = (0.3, 1.0)
    loss_seconds: float = 20.0  # at each rate
    loss_shares: tuple[float, ...] = (0.1,)
    busy_seconds: float = 10.0  # in one piece, in the first block
    rare_faults: int = 2  # of each kind

    @property
    def victims(self) -> int:
        return self.nodes // 8

    def share(self, total: int, block: int) -> int:
        """So many of a total fall to a block; the first blocks take the odd ones."""
        return total // self.blocks + (block < total % self.blocks)

    def extra_cold_starts(self, block: int) -> int:
        """How many clusters a block starts only for their cold start, besides the one that its other scenarios use."""
        return max(0, self.share(self.cold_starts, block) - 1) if "cold-start" in self.parts else 0


DEFAULT = Effort()
SIZE = Effort(nodes=150, peers=("minuteman",), parts=("cost", "detection"), repetitions=2, gradual=True)
QUICK = Effort(nodes=10, repetitions=1, rest_seconds=2.0, freezes=1, loss_seconds=2.0, busy_seconds=1.0, rare_faults=1)
LONG = Effort(
    parts=PARTS,
    repetitions=20,
    blocks=4,
    cold_starts=10,
    rest_seconds=60.0,
    freezes=8,
    freeze_seconds=(0.3, 1.0, 2.0),
    loss_seconds=30.0,
    loss_shares=(0.01, 0.05, 0.1),
    busy_seconds=60.0,
    rare_faults=8,
)


def expected_lines(effort: Effort, peer_has_neighbours: bool) -> int:
    """How many lines of progress a peer will have written in all."""
    lines = effort.blocks + sum(map(effort.extra_cold_starts, range(effort.blocks)))
    lines += effort.blocks * (("cost" in effort.parts) + ("cold-start" in effort.parts))
    lines += effort.repetitions * ("detection" in effort.parts)
    lines += len(effort.freeze_seconds) * effort.freezes * ("pauses" in effort.parts)
    lines += effort.blocks * len(effort.loss_shares) * ("loss" in effort.parts)
    lines += "busy" in effort.parts
    if "rare-faults" in effort.parts:
        lines += effort.rare_faults * (3 if peer_has_neighbours else 1)
    return lines


def measure_block(
    make_cluster: Callable[[], Cluster], effort: Effort, block: int, progress: Progress
) -> Generator[tuple[str, list[Record]]]:
    """Measure a block's share of everything; yields each scenario's name and records as soon as there are any."""
    if "cold-start" in effort.parts:
        with make_cluster() as cluster:
            yield "join_at_once", [cost.join_at_once(cluster, progress)]
    for _ in range(effort.extra_cold_starts(block)):
        with make_cluster() as cluster:
            yield "cold_start", [cost.cold_start(cluster, progress)]
    with make_cluster() as cluster:
        yield from _one_cluster(cluster, effort, block, progress)


def _one_cluster(cluster: Cluster, effort: Effort, block: int, progress: Progress) -> Iterator[tuple[str, list[Record]]]:
    yield "cold_start", [cost.cold_start(cluster, progress)]
    if "cost" in effort.parts:
        yield "at_rest", [cost.at_rest(cluster, effort.rest_seconds / effort.blocks, progress)]
    if "detection" in effort.parts:
        share = effort.share(effort.repetitions, block)
        yield "detection", failure_detection.measure(cluster, share, effort.victims, progress)
    if "pauses" in effort.parts:
        for seconds in effort.freeze_seconds:
            yield "frozen", false_alarms.frozen(cluster, seconds, effort.share(effort.freezes, block), progress)
    if "loss" in effort.parts:
        for lost in effort.loss_shares:
            yield "loss", false_alarms.under_loss(cluster, lost, effort.loss_seconds / effort.blocks, progress)
    if "busy" in effort.parts and block == 0:
        yield "busy", false_alarms.under_busy_loops(cluster, _BUSY_LOOPS, effort.busy_seconds, progress)
    if "rare-faults" in effort.parts:
        yield from _rare_faults(cluster, effort.share(effort.rare_faults, block), effort.victims, progress)


def _rare_faults(cluster: Cluster, rounds: int, victims: int, progress: Progress) -> Iterator[tuple[str, list[Record]]]:
    if cluster.peer.has_neighbours:
        yield "still", false_alarms.standing_still(cluster, rounds, progress)
        yield "bereaved", false_alarms.bereaved(cluster, rounds, progress)
    if rounds:
        yield "killed_in_succession", false_alarms.killed_in_succession(cluster, rounds, victims, progress)
