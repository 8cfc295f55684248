"""Builds this node's claims, as store entries, from the states of its sources. Pure.

The previous claims stay for a source that has not been read yet, and for VIPs whose description is invalid.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable
from dataclasses import replace
from typing import Final, NamedTuple, TypeAlias

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable, backend_addresses, encode
from pyminuteman.controller.options import Publish
from pyminuteman.pieces import Pieces
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.claims import Claim, order_of_new_claim
from pyminuteman.vips.model import VIP, Backend, VIPKey
from pyminuteman.vips.policy import Networks, place_of

Vouch: TypeAlias = bool | Networks
"""The backends that a source vouches for, so that the policy need not allow them: all, none, or those in these networks."""

_PIECE: Final = 64
"""Unchanged VIPs handled between two yields."""


class SourceSnapshot(NamedTuple):
    """A source's options and its last complete state, which is None before the first."""

    name: str
    state: SourceState | None
    publish: Publish = "all"
    vouch: Vouch = False
    gives_orders: bool = False


class ClaimEntries(NamedTuple):
    """Claims as entries.

    Attributes:
        entries: By key, grouped by claim with the head first.
        names: The VIP of each head key.
        wrong: VIPs that cannot be written as entries, and why.
    """

    entries: dict[str, bytes]
    names: dict[str, str]
    wrong: dict[str, str]

    def add(self, claim: Claim) -> None:
        try:
            entries = encode([claim])
        except (ValueError, TypeError, OverflowError) as error:
            self.wrong[str(claim.vip.key)] = str(error)
        else:
            self.entries.update(entries)
            self.names[next(iter(entries))] = str(claim.vip.key)

    def add_all(self, other: ClaimEntries) -> None:
        self.entries.update(other.entries)
        self.names.update(other.names)
        self.wrong.update(other.wrong)


def claim_entries(claims: Iterable[Claim]) -> ClaimEntries:
    """Encode claims as entries."""
    entries = ClaimEntries({}, {}, {})
    for claim in claims:
        entries.add(claim)
    return entries


class OwnClaims(NamedTuple):
    """The claims of a node: for all nodes, and for itself (``publish = "none"``). Both share one record of encoding errors."""

    published: ClaimEntries
    local: ClaimEntries


class _CacheEntry(NamedTuple):
    """The cached entries of one VIP, and their inputs other than the source's options."""

    vip: VIP
    place: str
    standing: tuple[Claim, ...]
    """The existing claims on that place, which take precedence."""
    agentless: tuple[str, ...]
    """Addresses of its backends that name no host."""
    at_hosts: tuple[str, ...]
    """The subset that are cluster hosts."""
    entries: ClaimEntries

    def is_current(self, claims: ClaimTable, hosts: Collection[str]) -> bool:
        return claims.claims_at(self.place) is self.standing and (
            not self.agentless or self.at_hosts == _among(self.agentless, hosts)
        )


def _among(addresses: Iterable[str], hosts: Collection[str]) -> tuple[str, ...]:
    return tuple(filter(hosts.__contains__, addresses))


class ClaimCache:
    """A node's encoded claims, reused while a VIP is the same object and its other inputs are unchanged."""

    def __init__(self) -> None:
        self.known: dict[tuple[str, Publish, Vouch], dict[int, _CacheEntry]] = {}
        """By the source's name and options, then by ``id`` of the VIP, which the entry keeps alive."""


def own_claims(
    sources: Iterable[SourceSnapshot],
    claims: ClaimTable,
    *,
    node: NodeId,
    own_addresses: Collection[str],
    hosts: Collection[str],
    inherited: Container[tuple[str, VIPKey]],
    memory: ClaimCache | None = None,
) -> Pieces[OwnClaims]:
    """Build all claims of a node, given the existing ``claims`` of all nodes and the addresses of all cluster ``hosts``.

    ``inherited`` holds source and VIP of claims from before the restart that no source has described since.
    """
    wrong: dict[str, str] = {}
    result = OwnClaims(ClaimEntries({}, {}, wrong), ClaimEntries({}, {}, wrong))
    before = {} if memory is None else memory.known
    after: dict[tuple[str, Publish, Vouch], dict[int, _CacheEntry]] = {}
    for source in sources:
        entries = result.local if source.publish == "none" else result.published
        state = source.state
        for claim in _retained(claims, node, source.name, state, inherited):
            entries.add(claim)
            yield
        options = source.name, source.publish, source.vouch
        was, now = before.get(options, {}), after.setdefault(options, {})
        for count, vip in enumerate(() if state is None else state.vips):
            cached = was.get(id(vip))
            if cached is None or not cached.is_current(claims, hosts):
                fresh = _describe(source, vip, claims, node=node, own_addresses=own_addresses, hosts=hosts)
                # The store holds the old keys and values: equal new ones would be a second copy.
                cached = fresh._replace(entries=cached.entries) if cached and cached.entries == fresh.entries else fresh
                yield
            elif count % _PIECE == 0:
                yield
            now[id(vip)] = cached
            if cached.entries.names or cached.entries.wrong:
                entries.add_all(cached.entries)
    if memory is not None:
        memory.known = after
    return result


def _describe(
    source: SourceSnapshot,
    vip: VIP,
    claims: ClaimTable,
    *,
    node: NodeId,
    own_addresses: Collection[str],
    hosts: Collection[str],
) -> _CacheEntry:
    place = place_of(vip.key)
    made = claims_of(
        source.name,
        [vip],
        node=str(node),
        own_addresses=own_addresses,
        hosts=hosts,
        publish=source.publish,
        vouch=source.vouch,
        standing=claims.claims,
    )
    agentless = tuple({backend.address for backend in vip.backends if not backend.agent})
    return _CacheEntry(vip, place, claims.claims_at(place), agentless, _among(agentless, hosts), claim_entries(made))


def _retained(
    claims: ClaimTable, node: NodeId, source: str, state: SourceState | None, inherited: Container[tuple[str, VIPKey]]
) -> list[Claim]:
    """The previous claims that stay although the source does not list them now."""
    if state is not None and not state.unknown:
        return []
    previous = claims.claims_by(node, source)
    if state is None:
        return previous
    known = {vip.key for vip in state.vips}
    # A source keeps the last valid description of every VIP it has seen. So an invalid description of an unidentified VIP
    # can only concern a claim from before the restart.
    return [
        claim
        for claim in previous
        if claim.vip.key not in known
        and (claim.vip.key in state.unknown or (None in state.unknown and (source, claim.vip.key) in inherited))
    ]


def claims_of(
    source: str,
    vips: Iterable[VIP],
    *,
    node: str,
    own_addresses: Collection[str],
    hosts: Collection[str] = (),
    publish: Publish,
    vouch: Vouch,
    standing: Callable[[VIPKey], Iterable[Claim]],
) -> list[Claim]:
    """The claims of one source. ``standing`` returns the existing claims on a VIP, which take precedence.

    A backend that names no host, and is at one of ``hosts`` or ``own_addresses``, is assigned to that host: it is unreachable,
    or drained, when the host is.
    """
    claims: list[Claim] = []
    for vip in vips:
        backends = [_with_agent(backend, own_addresses, hosts) for backend in vip.backends]
        if publish == "own":
            backends = [one for one in backends if one.agent in own_addresses or one.address in own_addresses]
            if not backends:
                continue
        claimed = VIP(vip.key, tuple(backends), vip.settings, vip.principal)
        vouched = frozenset(
            address
            for one in backends
            for address in backend_addresses(one)
            if (vouch if isinstance(vouch, bool) else address in vouch)
        )
        order = order_of_new_claim(standing(vip.key), (source, vip.principal))
        claims.append(Claim(claimed, source, node, order, vouched))
    return claims


def _with_agent(backend: Backend, own_addresses: Collection[str], hosts: Collection[str]) -> Backend:
    if backend.agent or (backend.address not in own_addresses and backend.address not in hosts):
        return backend
    return replace(backend, agent=backend.address)
