"""A decision on backends, as a frozen value. Pure.

Its parts are made in this order: checks, hosts, grades, cuts. Each ``again_at`` says when to decide again without any news.

This folder uses these words, and ``docs/internals/health.md`` has the rules behind them:

- *sibling*: Another backend of the same VIP and address family.
- *hiccup*: A silence that ends soon. An overloaded server has many, and a dead one has none.
- *awaited*: No backend of a service works and clients are waiting, so its backends are probed often.
- *silent*, *away*, *dead*: A host has ignored this host's probes: just now, for three seconds, or for ten.
- *unattended*: A host has long answered without its daemon, so other nodes check its backends.
- *believed*, *told*: This host's own link cannot explain a failure, so it may cut connections; or may also be published.
- *unfounded*: A failure is not believed, and no witness answered during it.
- *objecting*, *objected*: A node's own check has a backend out, so another node's pass does not bring it back.
- *disputed*: This node objects to a backend for which a live node publishes a pass.
- *delegated*: A check is left to the daemon on the backend's host.
- *undescribed*: This node claims a VIP, but cannot read the source that describes its check.
- *copier*: A node that publishes the claims and results of an absent node.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Any, Final

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.evidence.probe_records import HostProbes
from pyminuteman.controller.backends.evidence.shared_results import NO_VERDICT, Pair, VIPVerdict
from pyminuteman.controller.backends.knowledge import Knowledge
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.standing import WELL, Standing, Standings, Trouble
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import BackendKey
from pyminuteman.vips.resolution import Adjustments, Reach, Reason

_EJECTIONS: Final = frozenset({Trouble.OVERLOADED, Trouble.SILENT, Trouble.EJECTED})

Fault = tuple[NodeId, str, str]
"""The owner of a rejected entry, its key, and the reason."""
Subject = str | Pair
"""A host by its address, or a backend behind one VIP."""


@dataclass(frozen=True, slots=True, kw_only=True)
class CheckDecision:
    """Whose results of health checks count."""

    of_vips: Mapping[Pair, VIPVerdict] = field(default_factory=dict)  # for these backends the default check does not count
    pending: frozenset[Pair] = frozenset()  # those of them that have a check, but no verdict yet
    delegated: frozenset[Pair] = frozenset()  # those that their own hosts check
    held: frozenset[Pair] = frozenset()  # the backends that no node lists, and whose removal is held back
    unchecked: frozenset[Pair] = frozenset()  # those whose claimants are away, with a check that no other node may make
    stood_in: frozenset[Pair] = frozenset()  # those whose verdict comes from a stand-in
    standing_in: Mapping[Pair, HealthCheck] = field(default_factory=dict)  # those that this node checks for their claimants
    objecting: frozenset[Pair] = frozenset()  # those to which this node objects
    objected_elsewhere: frozenset[Pair] = frozenset()  # those to which another live node objects
    objected: frozenset[Pair] = frozenset()  # those that must not come back yet, for either reason
    failures: Mapping[Pair, VIPVerdict] = field(default_factory=dict)  # the default checks that fail
    kept_until: Mapping[Pair, float] = field(default_factory=dict)  # those failures whose nodes are away
    copies: Mapping[str, bytes] = field(default_factory=dict)  # the entries that repeat the results of absent nodes
    faults: tuple[Fault, ...] = ()
    again_at: float = inf

    def is_covered(self, pair: Pair) -> bool:
        """Whether stand-ins would notice a change of a backend whose claimants are away."""
        if pair in self.stood_in:
            return True
        if pair in self.unchecked:
            return False
        return self.of_vips.get(pair, NO_VERDICT).verdict is Verdict.BAD  # its first pass will count


@dataclass(frozen=True, slots=True, kw_only=True)
class HostDecision:
    """The states of the backends' hosts, by address. The records in ``probed`` belong to the probes, which update them."""

    reach: Mapping[str, Reach] = field(default_factory=dict)  # the hosts that are not reachable
    departed: Mapping[str, Reason] = field(default_factory=dict)  # those of them that have left or shut down
    silent: frozenset[str] = frozenset()  # those that have ignored this host's own probe, or have shut down
    away: frozenset[str] = frozenset()  # those that have ignored its probes for three seconds
    graded: tuple[str, ...] = ()  # those not both down and silent; the backends of the others would all get the same grade
    dead: Mapping[str, Collection[BackendKey]] = field(default_factory=dict)  # silent for ten seconds, with their backends
    dead_without_daemon: frozenset[BackendKey] = frozenset()  # those of these backends whose host has no daemon
    returned: frozenset[str] = frozenset()  # the hosts that were silent, and have just become reachable
    unattended: frozenset[str] = frozenset()  # the hosts that have long answered without their daemon
    probed: Mapping[str, HostProbes] = field(default_factory=dict)
    again_at: float = inf


@dataclass(frozen=True, slots=True, kw_only=True)
class CutDecision:
    """Which failures cost open connections."""

    believed: frozenset[Subject] = frozenset()  # the failures that may cut connections
    told: frozenset[Subject] = frozenset()  # those of them that other nodes may be told
    unfounded: frozenset[Subject] = frozenset()  # the failures not believed, during which no witness has answered
    dead: frozenset[BackendKey] = frozenset()  # removed without a drain, because their host is believed to be dead
    again_at: float = inf


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """All that was decided at one time."""

    known: Knowledge = field(default_factory=Knowledge, repr=False, compare=False)  # what it was decided from
    checks: CheckDecision = field(default_factory=CheckDecision)
    hosts: HostDecision = field(default_factory=HostDecision)
    failing: frozenset[BackendKey] = frozenset()  # the backends that this node's default check proves to be bad
    cuts: CutDecision = field(default_factory=CutDecision)
    adjustments: Adjustments = field(default_factory=Adjustments)  # the operator's orders, and the hosts that are gone
    standings: Standings = field(default_factory=dict)  # one for each backend in trouble
    again_at: float = inf

    def standing(self, pair: Pair) -> Standing:
        return self.standings.get(pair, WELL)

    def trouble(self, pair: Pair) -> Trouble:
        return self.standings.get(pair, WELL).trouble

    def ejected(self) -> list[Pair]:
        """The backends against which only this host's probes speak."""
        failing = [(pair, standing) for pair, standing in self.standings.items() if standing.trouble in _EJECTIONS]
        return [pair for pair, standing in failing if pair[0].protocol is Protocol.TCP and not standing.is_unhealthy]


def mark(standings: dict[Pair, Standing], pairs: Iterable[Pair], **fields: Any) -> None:
    """Set fields in the records of these backends."""
    for pair in pairs:
        standings[pair] = standings.get(pair, WELL)._replace(**fields)
