"""Lets a node that cannot read a registry yield to the nodes that can. Pure.

Two registries may share a source's name, and one registry has another address on each host. So nodes know that they read the
same one only by having had the same reading.

1. A node that cannot read a registry publishes ``unread/SOURCE``, with the digest of its last reading.
2. A node that has just had that reading, and now publishes a newer one, answers with ``superseded/DIGEST``.
3. The first node then withdraws its claims, and uses those of the others, until it reads the registry again.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Mapping, Sequence
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable
from pyminuteman.controller.claims.own import SourceSnapshot, Summary
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.sources.base import SourceState

UNREAD: Final = "unread/"
SUPERSEDED: Final = "superseded/"
PREFIXES: Final = (UNREAD, SUPERSEDED)
_SHARED: Final = b" shared"
"""Follows the digest, unless the registry tells each node only of its own host, as Docker does."""
_RECENT_SECONDS: Final = 600.0
"""A source may take two minutes to notice a fault. Registries that have differed for much longer are not the same."""
_RECENT_MAX: Final = 2000
_EMPTY: Final = SourceState()


class Yielding:
    """One node's part in this. Names are those of sources, and digests are hexadecimal."""

    def __init__(self, store: StoreReader, claims: ClaimTable) -> None:
        self._store = store
        self._claims = claims
        self._unread: dict[str, Summary] = {}
        self._yielded: frozenset[str] = frozenset()
        self._present: dict[str, str] = {}
        self._recent: dict[str, float] = {}
        """The earlier readings, oldest first, with the time when each was replaced. A digest covers its source's name."""

    def outline(self) -> object:
        """A value that changes when this node has to publish again."""
        return self._to_yield(), [self._store.get_all(UNREAD + name) for name in self._present]

    def effective(self, sources: Sequence[SourceSnapshot]) -> list[SourceSnapshot]:
        """The sources, of which those that yield are empty. Call :meth:`follow` with the result of describing them."""
        self._yielded = self._to_yield().intersection(source.name for source in sources if source.is_unread)
        return [source._replace(state=_EMPTY) if source.name in self._yielded else source for source in sources]

    def _to_yield(self) -> frozenset[str]:
        return frozenset(filter(self._yields, self._unread))

    def _yields(self, name: str) -> bool:
        if self._store.get_all(SUPERSEDED + self._unread[name].digest).keys() - {self._store.me}:
            return True
        if name not in self._yielded:
            return False
        # The answer has gone with its node. What is left of the newer reading is still better than the old one.
        return any(claim.source == name for claim in self._claims.all())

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
            last = before.get(source.name, summaries[source.name])
            if source.is_unread and last.digest:
                self._unread[source.name] = last
                entries[UNREAD + source.name] = last.digest.encode() + (_SHARED if last.lists_other_hosts else b"")
            for digest in map(_digest_of, self._of_others(source.name).values()):
                if self._supersedes(source, digest, is_delegated=source.name in delegated):
                    entries[SUPERSEDED + digest] = b""
        return entries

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


def _digest_of(value: bytes) -> str:
    return value.partition(b" ")[0].decode(errors="replace")
