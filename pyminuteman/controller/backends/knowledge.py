"""What a decision on backends starts from. Pure."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.evidence.comparison import Lag
from pyminuteman.controller.backends.evidence.shared_results import Nodes, Pair, Said, VIPVerdict
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.health.monitor import Health
from pyminuteman.vips.choosing.standing import Finder, Finding, Trouble
from pyminuteman.vips.model import VIP, Backend, BackendKey
from pyminuteman.vips.resolution import Adjustments, BackendTarget


class HostNews(NamedTuple):
    """What is said of a host, and the port of its daemon."""

    gossip: Gossip
    port: int


@dataclass(frozen=True, slots=True, kw_only=True)
class LocalNews:
    """What other tasks of this host have found."""

    lagging: Mapping[Pair, Lag] = field(default_factory=dict)  # the backends that serve worse than their siblings
    is_full: Callable[[VIP, Backend, float], bool] = lambda _vip, _backend, _now: False  # whether connections queue up there
    with_clients: frozenset[BackendKey] = frozenset()  # the backends without a daemon that are out, and have connections
    watched: Mapping[str, int] = field(default_factory=dict)  # further addresses to probe, with ports; they get no grade


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterNews:
    """What a node knows through its cluster. The defaults are for a host without one."""

    hosts: Mapping[str, HostNews] = field(default_factory=dict)  # what the membership says, by address
    nodes: Nodes = field(default_factory=Nodes)  # who may publish the results of checks
    operator: Adjustments = field(default_factory=Adjustments)  # drains and weights
    boots: Said = field(default_factory=dict)  # the entries that say in which boot each host is
    epochs: Mapping[NodeId, int] = field(default_factory=dict)  # those of the live members


@dataclass(frozen=True, slots=True, kw_only=True)
class Knowledge:
    """What hosts, grades and cuts are decided from, besides this host's probes."""

    hosts: Mapping[str, HostNews] = field(default_factory=dict)
    operator: Adjustments = field(default_factory=Adjustments)
    local: LocalNews = field(default_factory=LocalNews)
    checks: Mapping[BackendKey, Health] = field(default_factory=dict)  # the results of this node's default checks
    only_connects: Callable[[BackendKey], bool] = lambda _backend: False  # whether such a check does no more than a probe
    has_verdict: Callable[[BackendKey], bool] = lambda _backend: False  # whether this node has published one, in any run
    passes_somewhere: Callable[[BackendKey], bool] = lambda _backend: False  # whether any node has published a pass
    path_of: Callable[[Backend], str] = lambda _backend: ""  # that of the HTTP check which this node's sources give a backend
    reports: Mapping[BackendTarget, str | None] = field(default_factory=dict)  # each with the check that could refute it
    of_vips: Mapping[Pair, VIPVerdict] = field(default_factory=dict)  # for these, ``checks`` and ``reports`` do not count
    reported: Callable[[Pair], Finding] = lambda _pair: Finding(Finder.CHECK)  # what the result that counts says
    own_checks: Mapping[Pair, Health] = field(default_factory=dict)  # this node's results of the checks of single VIPs
    runs_command: Callable[[Pair], bool] = lambda _pair: False  # whether this node's check of a backend is a command
    unadmitted: Mapping[Pair, Trouble] = field(default_factory=dict)  # the backends that wait for their check's first result
