"""What a node found at its start, for as long as nothing newer replaces it. Pure.

A node that has just started has read no source and met no member. Until it has, it goes by what its last run has left in the
store and in the kernel. The rules are those of :mod:`pyminuteman.controller.controller`.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from itertools import chain

from pyminuteman._util.pieces import Pieces
from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import GOSSIP_PORT, NodeId
from pyminuteman.controller.backends.knowledge import HostNews
from pyminuteman.controller.backends.owners import Owners
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.protocol.members import Member
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import BackendTarget
from pyminuteman.vips.table.desired import DesiredTable


class StartMemory:
    """One node's memory of its start. In its methods, ``hosts`` are the addresses of the other members.

    Attributes:
        services: Our services that were in the kernel.
        had_claims: Whether the store had claims of this node.
        inherited: The source and the VIP of each such claim, until that source describes the VIP again.
        previous_hosts: The hosts that were members by those claims. They still are, even if not heard from yet.
    """

    def __init__(self, table: DesiredTable, states: BackendStates, owners: Owners) -> None:
        self.services: frozenset[ServiceKey] = frozenset()
        self.had_claims = False
        self.inherited: set[tuple[str, VIPKey]] = set()
        self.previous_hosts: frozenset[str] = frozenset()
        self._table = table
        self._states = states
        self._owners = owners
        self._scanned: dict[str, SourceState] = {}
        """By source, the state last scanned for inherited claims. Saves rescans: ``inherited`` may never become empty."""
        self._is_cut_off = False
        """Whether the node began with claims of other nodes, and has been alone ever since."""
        self._strangers: dict[str, Gossip] = {}
        """Hosts of backends that were no members at startup, and have not answered since."""
        self._out: dict[str, set[BackendTarget]] = {}
        """The backends that were out in the kernel, by the address of such a host, until it is a member."""

    # At the start, in this order

    def record_claims(self, own: Collection[Claim]) -> None:
        """Remember this node's claims, as found in the store."""
        self.had_claims = bool(own)
        self.inherited = {(claim.source, claim.vip.key) for claim in own}
        backends = chain.from_iterable(claim.vip.backends for claim in own)
        self.previous_hosts = frozenset(
            backend.agent for backend in backends if backend.agent and backend.agent == backend.address
        )

    def record_members(self, members: Mapping[NodeId, Member], hosts: Collection[str], *, others_have_claims: bool) -> None:
        """Remember which hosts of backends are no members."""
        self._is_cut_off = others_have_claims and _is_alone(members)
        self._strangers = dict.fromkeys(self._unknown_hosts(hosts), Gossip.SUSPECTED)

    def record_backends(self, out: Container[tuple[VIPKey, BackendKey]]) -> None:
        """Remember which backends of those hosts were out in the kernel. A host stays suspected only if all were."""
        for address in tuple(self._strangers):
            for vip, backend in self._table.backends_on(address):
                if (vip.key, backend.key) in out:
                    self._out.setdefault(address, set()).add((vip.key, backend.key))
                else:
                    self._strangers[address] = Gossip.UNHEARD

    # Afterwards

    def forget_described(self, sources: Iterable[SourceSnapshot]) -> Pieces[None]:
        """Take the VIPs that these sources describe out of ``inherited``."""
        if not self.inherited:
            return
        for source in sources:
            if source.state is None or source.state is self._scanned.get(source.name):
                continue
            for vip in source.state.vips:
                if vip.key not in source.state.unfinished:
                    self.inherited.discard((source.name, vip.key))
                yield
            self._scanned[source.name] = source.state

    def forget_met(self, members: Mapping[NodeId, Member], hosts: Collection[str]) -> None:
        """Drop what the members and the probes now tell better."""
        self._out = {address: backends for address, backends in self._out.items() if address not in hosts}
        probes = self._states.probes.hosts
        self._strangers = {
            address: gossip
            for address, gossip in self._strangers.items()
            if address in self._table.agents
            and address not in hosts
            and not (address in probes and probes[address].verdict is Verdict.GOOD)
        }
        self._is_cut_off = self._is_cut_off and _is_alone(members)

    def unmet_hosts(self, hosts: Collection[str]) -> dict[str, HostNews]:
        """The hosts of backends that may be members, although this node has not met them since its start."""
        unmet = self._strangers
        if self._is_cut_off:
            unmet = dict.fromkeys(self._unknown_hosts(hosts), Gossip.UNHEARD) | unmet
        # The port is a guess. So its silence alone takes no backend out: only a host with a TCP backend can be judged.
        return {
            address: HostNews(gossip, GOSSIP_PORT)
            for address, gossip in unmet.items()
            if gossip is Gossip.SUSPECTED or self._has_tcp_backend(address)
        }

    def out_backends(self) -> Collection[set[BackendTarget]]:
        """For each host that is still no member, its backends that were out in the kernel."""
        return self._out.values()

    def _unknown_hosts(self, hosts: Collection[str]) -> set[str]:
        return self._table.agents - set(hosts) - self._table.own_addresses - self._owners.by_address.keys()

    def _has_tcp_backend(self, address: str) -> bool:
        return any(vip.key.protocol is Protocol.TCP for vip, _ in self._table.backends_on(address))


def _is_alone(members: Mapping[NodeId, Member]) -> bool:
    return not any(member.status in {MemberStatus.ALIVE, MemberStatus.SUSPECT} for member in members.values())
