"""Decides what stays of an absent node's claim beside the other claims on its VIP. Pure.

The rules are those of :mod:`~pyminuteman.controller.claims.orphans`. A VIP may have hundreds of both kinds of claim, so the
others are summed up once for all of the absent ones.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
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


class _Index:
    """Which of some claims' nodes speak for a backend. It is made on demand, and also serves for a part of those claims."""

    def __init__(self, claims: Sequence[Claim], addresses: Addresses) -> None:
        self._claims = claims
        self._addresses = addresses

    def speakers_for(self, backend: Backend) -> Iterator[str]:
        for nodes in self._listing.get((backend.address, backend.port), ()):
            yield from nodes
        # A host that was reinstalled speaks for its own backends again, as another node.
        yield from self._on_host.get(backend.agent or backend.address, ())

    @cached_property
    def _listing(self) -> dict[tuple[str, int], list[list[str]]]:
        """By address and port. Plain tuples are hashed several times faster than keys."""
        copies: dict[int, list[str]] = {}  # equal claims of many nodes share one object
        listing: dict[tuple[str, int], list[list[str]]] = {}
        for claim in self._claims:
            nodes = copies.setdefault(id(claim.vip), [])
            for backend in () if nodes else claim.vip.backends:
                listing.setdefault((backend.address, backend.port), []).append(nodes)
            nodes.append(claim.node)
        return listing

    @cached_property
    def _on_host(self) -> dict[str, list[str]]:
        hosts: dict[str, list[str]] = {}
        for claim in self._claims:
            for address in self._addresses.get(node_of(claim), ()):
                hosts.setdefault(address, []).append(claim.node)
        return hosts


class Rivals:
    """Some claims on one VIP. ``addresses`` are those of all members and of this node."""

    def __init__(self, claims: Sequence[Claim], addresses: Addresses, index: _Index | None = None) -> None:
        self.claims = claims
        self._addresses = addresses
        self._index = index or _Index(claims, addresses)
        self._nodes = {claim.node for claim in claims}
        self._claimants = {claim.claimant for claim in claims}

    @cached_property
    def settings(self) -> VIPSettings:
        """The settings that count. There must be a claim."""
        return min(self.claims, key=attrgetter("sort_key")).vip.settings

    @cached_property
    def _have_one_setting(self) -> bool:
        return all(claim.vip.settings == self.settings for claim in self.claims)

    def without(self, node: str) -> Rivals:
        """The claims of all other nodes."""
        if node not in self._nodes:
            return self
        return Rivals([claim for claim in self.claims if claim.node != node], self._addresses, self._index)

    def leave_of(self, orphan: Claim, *, is_written: bool) -> Claim | None:
        """What stays of an orphan beside them; the same object if all of it does."""
        if not self.claims:
            return orphan
        if self._rule_out(orphan, is_written=is_written):
            return None
        own = on_own_host(orphan, self._addresses)
        if is_written and len(own) < len(orphan.vip.backends):
            return None
        rest = [one for one in own if self._nodes.isdisjoint(self._index.speakers_for(one))]
        if len(rest) == len(orphan.vip.backends) > 0:
            return orphan
        return replace(orphan, vip=orphan.vip.with_backends(rest)) if rest else None

    def _rule_out(self, orphan: Claim, *, is_written: bool) -> bool:
        if orphan.node in self._nodes:
            return True
        if self._claimants != {orphan.claimant}:
            return True  # the policy gives a VIP to one claimant
        if is_written:
            return False
        return not self._have_one_setting or self.settings != orphan.vip.settings


def on_own_host(claim: Claim, addresses: Addresses) -> list[Backend]:
    """The backends of a claim that are on its node's host."""
    if (host := addresses.get(node_of(claim))) is not None:
        return [one for one in claim.vip.backends if (one.agent or one.address) in host]
    # This node has never met it, so any host that is no member may be its own.
    hosted = [one for one in claim.vip.backends if one.agent]
    of_members = set().union(*addresses.values()) if hosted else set()
    return [one for one in hosted if one.agent not in of_members]
