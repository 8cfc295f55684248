"""Lets a node that cannot read a registry yield to the nodes that can. Pure.

Two registries may share a source's name, and one registry has another address on each host. So nodes know that they read the
same one only by having had the same reading.

1. A node that cannot read a registry publishes ``unread/SOURCE``, with the digest of its last reading.
2. A node that has just had that reading, and now publishes a newer one, answers with ``superseded/DIGEST``.
3. Until it reads the registry again, the first node then claims only what the others still claim. It must not withdraw that
   too, because a node makes a source's checks only for its own claims.
4. If the others claim nothing, their reading may be a fault, so it changes nothing.
5. A dead Consul agent also hides its host's backends from the others, so that host keeps them. It yields them only where they
   were a VIP's only ones and the others now list different ones, as after a database's failover.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.claims.own import SourceSnapshot, Summary
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey

UNREAD: Final = "unread/"
SUPERSEDED: Final = "superseded/"
PREFIXES: Final = (UNREAD, SUPERSEDED)
_SHARED: Final = b" shared"
"""Follows the digest, unless the registry tells each node only of its own host, as Docker does, or the node has yielded."""
_RECENT_SECONDS: Final = 600.0
"""A source may take two minutes to notice a fault. Registries that have differed for much longer are not the same."""
_RECENT_MAX: Final = 2000


class Yielding:
    """One node's part in this. Names are those of sources, and digests are hexadecimal."""

    def __init__(self, store: StoreReader, claims: ClaimTable) -> None:
        self._store = store
        self._claims = claims
        self._unread: dict[str, Summary] = {}
        self._yielded: dict[str, list[Claim]] = {}
        """The claims that each source last yielded to."""
        self._present: dict[str, str] = {}
        self._recent: dict[str, float] = {}
        """The earlier readings, oldest first, with the time when each was replaced. A digest covers its source's name."""

    def outline(self) -> object:
        """A value that changes when this node has to publish again."""
        return list(map(self._newer, self._unread)), [self._store.get_all(UNREAD + name) for name in self._present]

    def effective(self, sources: Sequence[SourceSnapshot], own_addresses: Container[str]) -> list[SourceSnapshot]:
        """The sources without what they yield. Call :meth:`follow` with the result of describing them."""
        yielded: dict[str, list[Claim]] = {}
        for source in sources:
            if not source.is_unread:
                continue
            if newer := self._newer(source.name) or self._yielded.get(source.name):
                yielded[source.name] = newer
        self._yielded = yielded
        return [self._narrowed(source, own_addresses) if source.name in yielded else source for source in sources]

    def _narrowed(self, source: SourceSnapshot, own_addresses: Container[str]) -> SourceSnapshot:
        """A source with only the backends that it need not yield."""
        newer: dict[VIPKey, list[Claim]] = {}
        for claim in self._yielded[source.name]:
            newer.setdefault(claim.vip.key, []).append(claim)
        hidden = own_addresses if source.has_agent else ()
        if source.state is not None:
            vips = (_narrowed_vip(Claim(vip), newer.get(vip.key, ()), hidden) for vip in source.state.vips)
            return source._replace(state=SourceState(tuple(vip for vip in vips if vip.backends)))
        kept: list[Claim] = []
        for claim in self._claims.claims_by(self._store.me, source.name):
            others = newer.get(claim.vip.key, ())
            if _hidden_backends(claim.vip, others, hidden):  # after a restart it knows no checks, so only rule 5 keeps a VIP
                kept.append(replace(claim, vip=_narrowed_vip(claim, others, hidden)))
        return source._replace(state=SourceState(()), kept=kept)

    def _newer(self, name: str) -> list[Claim]:
        """The claims that this source has to yield to now."""
        if name not in self._unread:
            return []
        answering = self._store.get_all(SUPERSEDED + self._unread[name].digest).keys() - {self._store.me}
        # An answer goes with its node. What is left of the newer reading is still better than the old one.
        if not answering and name not in self._yielded:
            return []
        outdated = {str(node) for node in (self._store.me, *self._of_others(name)) if node not in answering}
        return [claim for claim in self._claims.all() if claim.source == name and claim.node not in outdated]

    def follow(
        self, sources: Sequence[SourceSnapshot], summaries: Mapping[str, Summary], delegated: Container[str], now: float
    ) -> dict[str, bytes]:
        """Take the summaries of the registries' claims, and return the entries to publish."""
        self._remember({name: summary.digest for name, summary in summaries.items()}, now)
        before, self._unread = self._unread, {}
        entries: dict[str, bytes] = {}
        for source in sources:
            if source.name not in summaries:
                continue
            last = summaries[source.name]
            is_unread = source.is_unread
            if digest := self._unread_before_restart(source):
                last, is_unread = last._replace(digest=digest), True
            last = before.get(source.name, last)
            if is_unread and last.digest:
                self._unread[source.name] = last
                may_mislead = last.lists_other_hosts and not self._newer(source.name)
                entries[UNREAD + source.name] = last.digest.encode() + (_SHARED if may_mislead else b"")
            for digest in map(_digest_of, self._of_others(source.name).values()):
                if self._supersedes(source, digest, is_delegated=source.name in delegated):
                    entries[SUPERSEDED + digest] = b""
        return entries

    def _unread_before_restart(self, source: SourceSnapshot) -> str:
        """The digest that the last run published. What is left of its claims may be a reading that no node has ever had."""
        if source.state is not None:
            return ""
        return _digest_of(self._store.get(self._store.me, UNREAD + source.name) or b"")

    def _remember(self, present: dict[str, str], now: float) -> None:
        for digest in set(self._present.values()) - set(present.values()):
            self._recent.pop(digest, None)
            self._recent[digest] = now
        self._present = present
        newest = list(self._recent.items())[-_RECENT_MAX:]
        self._recent = {digest: at for digest, at in newest if now < at + _RECENT_SECONDS}

    def _supersedes(self, source: SourceSnapshot, digest: str, *, is_delegated: bool) -> bool:
        if source.name in self._yielded or source.publish != "all":
            return False  # this node's claims cannot stand for another's
        if self._store.get(self._store.me, SUPERSEDED + digest) is not None:
            return True  # an answer holds for as long as the question, also across a restart
        if source.is_unread or source.state is None:
            return False  # if nobody can read, everything stays
        if is_delegated:
            return False  # the node that yields may be the one that publishes in this node's place
        if digest == self._present[source.name]:
            return False
        return digest in self._recent

    def _of_others(self, name: str) -> dict[NodeId, bytes]:
        return {node: value for node, value in self._store.get_all(UNREAD + name).items() if node != self._store.me}

    def old_readings(self) -> Iterator[tuple[str, NodeId]]:
        """The sources of other nodes whose last reading is in use here, and may be out of date."""
        for entry in self._store.entries(UNREAD):
            name = entry.key.removeprefix(UNREAD)
            if name in self._unread or not entry.value.endswith(_SHARED):
                continue  # the status of the source itself says enough
            if _digest_of(entry.value) == self._present.get(name):
                continue
            if entry.owner != self._store.me and self._claims.claims_by(entry.owner, name):
                yield name, entry.owner


def _narrowed_vip(old: Claim, newer: Sequence[Claim], hidden: Container[str]) -> VIP:
    """A VIP with only the backends that the newer claims describe in the same way, or cannot see."""
    vip = old.vip
    confirmed = set(map(_role, _hidden_backends(vip, newer, hidden)))
    for claim in newer:
        if _terms(claim) == _terms(old):
            confirmed.update(map(_role, claim.vip.backends))
    backends = [backend for backend in vip.backends if _role(backend) in confirmed]
    if len(backends) == len(vip.backends):
        return vip  # the same object is not encoded again
    return vip.with_backends(backends)


def _hidden_backends(vip: VIP, newer: Iterable[Claim], hidden: Container[str]) -> list[Backend]:
    """The backends that rule 5 keeps, of those at the ``hidden`` addresses."""
    own = [backend for backend in vip.backends if backend.agent in hidden or backend.address in hidden]
    if not own:
        return []
    keys = {backend.key for backend in own}
    listed = set[BackendKey]().union(*(_in_use(claim.vip) for claim in newer))
    were_the_only_ones = _in_use(vip) <= keys
    are_replaced = bool(listed) and listed.isdisjoint(keys)
    if were_the_only_ones and are_replaced:
        return []
    return [backend for backend in own if backend.weight]


def _in_use(vip: VIP) -> set[BackendKey]:
    return {backend.key for backend in vip.backends if backend.weight and not backend.backup}


def _terms(claim: Claim) -> object:
    """Other nodes' claims have only the text of a check."""
    return claim.vip.principal, replace(claim.vip.settings, check=None), claim.check_text


def _role(backend: Backend) -> object:
    return backend.key, backend.weight, backend.backup, backend.local


def _digest_of(value: bytes) -> str:
    return value.partition(b" ")[0].decode(errors="replace")
