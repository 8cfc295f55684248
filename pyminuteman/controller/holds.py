"""What a node knows of the removal that its host holds back, and how a node that starts takes that over. Pure.

The guard compares the desired table with the kernel's. After a boot that is empty, so the guard alone would hold nothing.

1. The first nodes publish the claims whose removal they hold back, as ``held-back/NODE/KEY``. ``NODE`` has made the claim, and
   ``KEY`` is that of its own entry. With them goes ``held-back/sizes``, which says how many backends those services had
   before. No running node reads them.
2. A node that starts reads them, as far as its own policy accepts them. If its kernel is empty, it puts them there. Its next
   sync lacks them, so its own guard judges their removal as the others' did. Each must then pass a probe.
   Only TCP can be probed, so it takes other backends over only for a VIP that would have no backend.
3. A stored hold may have ended while its node was away. So a holder publishes its epoch as ``held-back/``, and a node reads
   only the live nodes that hold back in their present run. Its own stored hold counts only if all who are there have just
   started with one, as after a power cut.
4. A node that holds nothing back while another does says so in its entry ``held-back/declined``. It takes no hold over
   at its next start. Nor does any other node, unless more nodes have the hold than have declined it.
"""

from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable, encode, head_of
from pyminuteman.controller.claims.reader import StoreReader
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.controller.kernel.held_vips import HeldVIPs
from pyminuteman.controller.kernel.intentions import Author, read_sizes
from pyminuteman.controller.operators.removals import HELD_BACK, held_entry, sizes_entry
from pyminuteman.ipvs import Protocol
from pyminuteman.ipvs.planning.shrinkage import FormerSizes, Shrinkage
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, VIPKey
from pyminuteman.vips.table.held_backends import merged

_PREFIX: Final = f"{HELD_BACK}/"
_DECLINED: Final = f"{_PREFIX}declined"
_SIZES: Final = f"{_PREFIX}sizes"
_PUBLISHERS: Final = 3
"""All nodes begin to hold back at the same moment, so they cannot wait to see who publishes."""


class Holds:
    """One node's part in this.

    Attributes:
        vips: The backends whose removal is held back.
        notice: The entries that tell the other nodes of it.
        taken_over: The authors of the VIPs that this node is taking over. The loop empties it after the syncs of rule 2.
        former_sizes: How many backends the services had before their hold. A source may have listed replacements since.
        published_sources: Set by the caller: the names of this node's sources whose claims other nodes may have.
    """

    def __init__(self, store: StoreReader, builder: DesiredStateBuilder) -> None:
        self.vips: Mapping[VIPKey, VIP] = {}
        self.notice: dict[str, bytes] = {}
        self.taken_over: dict[VIPKey, Author] = {}
        self.former_sizes: FormerSizes = {}
        self.published_sources: Container[str] = ()
        self._store, self._builder = store, builder
        self._claims: list[Claim] = []
        self._entries: dict[str, bytes] = {}
        self._is_publisher = False
        self._has_read = False

    def take_over(self, epochs: Mapping[NodeId, int]) -> None:
        """Read the held claims once. The store must be complete. ``epochs`` are those of the other live nodes."""
        if self._has_read:
            return
        self._has_read = True
        notices, table = self._store.get_all(HELD_BACK), ClaimTable()
        holders, declining = self._holders(notices, epochs), self._store.get_all(_DECLINED).keys()
        if self._store.me in declining:  # rule 4
            return
        if len(holders) <= len(declining & epochs.keys()):
            return
        for entry in self._store.entries(_PREFIX):
            node, _, key = entry.key.removeprefix(_PREFIX).partition("/")
            if entry.owner in holders:
                with suppress(ValueError):  # whatever another node wrote
                    table.update(NodeId.parse(node), key, entry.value)
        claims = filter(None, map(self._builder.would_accept, table.all()))
        self._keep([claim for claim in claims if self._is_worth_trying(claim.vip.key)])
        sizes = read_sizes(b"\n".join(self._store.get(node, _SIZES) or b"" for node in sorted(holders)))
        self.former_sizes = {key.packed: size for key, size in sizes.items()}
        self.vips = merged(claim.vip for claim in self._claims)
        self.taken_over = {claim.vip.key: Author(claim.node, claim.source) for claim in self._claims}
        if self.taken_over and self._store.me in notices:  # or hosts that boot together would miss each other's entries
            self.notice = {HELD_BACK: notices[self._store.me]}
            self._is_publisher = any(key.startswith(_PREFIX) for key in self._store.own().keys() - {_PREFIX})

    def _is_worth_trying(self, key: VIPKey) -> bool:
        """Whether this VIP's held backends are taken over (rule 2)."""
        listed = self._builder.table.vips.get(key)
        if listed is None or key.protocol is Protocol.TCP:
            return True
        return not any(backend.weight for backend in listed.backends)

    def _holders(self, notices: Mapping[NodeId, bytes], epochs: Mapping[NodeId, int]) -> set[NodeId]:
        """Those whose claims count (rule 3)."""
        running = {node for node, epoch in epochs.items() if self._store.get(node, _PREFIX) == b"%d" % epoch}
        if running or not notices.keys() >= epochs.keys():
            return running
        return {node for node, notice in notices.items() if notice == notices.get(self._store.me)}

    def declined_entry(self) -> dict[str, bytes]:
        """The entry of rule 4, if it applies. It stays as the last run left it, until the store has been read."""
        me = self._store.me
        if not self._has_read:
            return {} if self._store.get(me, _DECLINED) is None else {_DECLINED: b""}
        if self.vips or self.notice:
            return {}
        return {_DECLINED: b""} if self._store.get_all(HELD_BACK).keys() - {me} else {}

    def note_sync(self, held: HeldVIPs, loss: Shrinkage | None, epoch: int) -> bool:
        """Note what the last sync has held back. Return whether that is news."""
        before = self.vips, self.notice
        if not self.taken_over:
            self.vips, self.former_sizes = held.vips, held.former_sizes
            self.notice = held_entry(loss, self._builder.state)
            if self.notice:
                self.notice[_PREFIX] = b"%d" % epoch
            me = str(self._store.me)
            public = (claim for claim in held.former_claims if claim.node != me or claim.source in self.published_sources)
            self._keep(_held_part([*self._claims, *public], self.vips))
        return (self.vips, self.notice) != before

    def _keep(self, claims: list[Claim]) -> None:
        if claims != self._claims:
            self._claims, self._entries = claims, _entries_of(claims)

    def to_publish(self, live: Iterable[NodeId]) -> dict[str, bytes]:
        """The held claims, if this node publishes them. It then goes on, because newer members have yet to read them."""
        if not self._claims:
            self._is_publisher = False
        elif sum(node < self._store.me for node in live) < _PUBLISHERS:
            self._is_publisher = True
        return {**self._entries, _SIZES: sizes_entry(self.former_sizes)} if self._is_publisher else {}


def _entries_of(claims: Iterable[Claim]) -> dict[str, bytes]:
    """The entries of rule 1. The copies that several readers of a registry have made become one claim."""
    nodes: dict[str, str] = {}
    entries: dict[str, bytes] = {}
    for claim in claims:
        node = nodes.setdefault(head_of(claim), claim.node)
        entries |= {f"{_PREFIX}{node}/{key}": value for key, value in encode([claim]).items()}
    return entries


def _held_part(claims: Iterable[Claim], vips: Mapping[VIPKey, VIP]) -> list[Claim]:
    """These claims with only their held backends. Only the nodes that made a VIP's own check go on with it."""
    keys = {key: {backend.key for backend in vip.backends} for key, vip in vips.items()}
    parts = []
    for claim in claims:
        held = keys.get(claim.vip.key, ())
        if backends := [backend for backend in claim.vip.backends if backend.weight and backend.key in held]:
            parts.append(replace(claim, vip=claim.vip.with_backends(backends), check_kind=None, check_text=""))
    return parts
