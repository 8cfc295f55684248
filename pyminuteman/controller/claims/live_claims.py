"""Decides what stays of an absent node's claim beside the other claims on its VIP. Pure.

The rules are those of :mod:`~pyminuteman.controller.claims.orphans`. A VIP may have hundreds of both kinds of claim, so the
others are summed up once for all of the absent ones.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, lru_cache
from operator import attrgetter

from pyminuteman.addresses import NodeId
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import Backend, VIPSettings

Addresses = Mapping[NodeId, Collection[str]]

_parse = lru_cache(maxsize=4096)(NodeId.parse)


def node_of(claim: Claim) -> NodeId:
    """The id of a claim's node. It is cached, because a review asks for every claim on the VIPs of absent nodes."""
    return _parse(claim.node)


class Hosts:
    """Which nodes are on which hosts. ``addresses`` are those of all members and of this node."""

    def __init__(self, addresses: Addresses) -> None:
        self.addresses = addresses

    @cached_property
    def nodes_at(self) -> dict[str, list[str]]:
        """By address."""
        nodes: dict[str, list[str]] = {}
        for node, addresses in self.addresses.items():
            for address in addresses:
                nodes.setdefault(address, []).append(str(node))
        return nodes

    def own_backends(self, claim: Claim) -> list[Backend]:
        """The backends of a claim that are on its node's host."""
        if (host := self.addresses.get(node_of(claim))) is not None:
            return [backend for backend in claim.vip.backends if (backend.agent or backend.address) in host]
        # This node has never met it, so any host that is no member may be its own.
        return [backend for backend in claim.vip.backends if backend.agent and backend.agent not in self.nodes_at]


class _Index:
    """What some claims list. It is made on demand, and also serves for a part of those claims."""

    def __init__(self, claims: Sequence[Claim]) -> None:
        self._claims = claims

    @cached_property
    def addresses(self) -> set[str]:
        """Those of all backends. This is far quicker to make than :attr:`nodes`, and usually shows that it is not needed."""
        vips = {id(claim.vip): claim.vip for claim in self._claims}
        return {backend.address for vip in vips.values() for backend in vip.backends}

    @cached_property
    def nodes(self) -> dict[tuple[str, int], list[list[str]]]:
        """The nodes that list each address and port. Plain tuples are hashed several times faster than keys."""
        copies: dict[int, list[str]] = {}  # equal claims of many nodes share one object
        listing: dict[tuple[str, int], list[list[str]]] = {}
        for claim in self._claims:
            nodes = copies.setdefault(id(claim.vip), [])
            for backend in () if nodes else claim.vip.backends:
                listing.setdefault((backend.address, backend.port), []).append(nodes)
            nodes.append(claim.node)
        return listing


class LiveClaims:
    """Claims on one VIP that may take the place of an absent node's claim."""

    def __init__(self, claims: Sequence[Claim], hosts: Hosts, index: _Index | None = None) -> None:
        self.claims = claims
        self._hosts = hosts
        self._index = index or _Index(claims)
        self._nodes = {claim.node for claim in claims}
        self._claimants = {claim.claimant for claim in claims}

    @cached_property
    def settings(self) -> VIPSettings:
        """The settings that count. There must be a claim."""
        return min(self.claims, key=attrgetter("sort_key")).vip.settings

    @cached_property
    def _have_one_setting(self) -> bool:
        return all(claim.vip.settings == self.settings for claim in self.claims)

    def without(self, node: str) -> LiveClaims:
        """The claims of all other nodes."""
        if node not in self._nodes:
            return self
        return LiveClaims([claim for claim in self.claims if claim.node != node], self._hosts, self._index)

    def leave_of(self, orphan: Claim, *, is_written: bool) -> Claim | None:
        """What stays of an orphan beside them; the same object if all of it does."""
        if not self.claims:
            return orphan
        if self._rule_out(orphan, is_written=is_written):
            return None
        own = self._hosts.own_backends(orphan)
        if is_written and len(own) < len(orphan.vip.backends):
            return None
        rest = [backend for backend in own if not self._speak_for(backend)]
        if len(rest) == len(orphan.vip.backends) > 0:
            return orphan
        return replace(orphan, vip=orphan.vip.with_backends(rest)) if rest else None

    def _speak_for(self, backend: Backend) -> bool:
        if not self._nodes.isdisjoint(self._hosts.nodes_at.get(backend.agent or backend.address, ())):
            return True  # a host that was reinstalled speaks for its own backends again, as another node
        if backend.address not in self._index.addresses:
            return False
        return any(not self._nodes.isdisjoint(nodes) for nodes in self._index.nodes.get((backend.address, backend.port), ()))

    def _rule_out(self, orphan: Claim, *, is_written: bool) -> bool:
        if orphan.node in self._nodes:
            return True
        if self._claimants != {orphan.claimant}:
            return True  # the policy gives a VIP to one claimant
        if is_written:
            return False
        return not self._have_one_setting or self.settings != orphan.vip.settings
