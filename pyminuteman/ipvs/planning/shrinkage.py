"""Measures how many working destinations a change would remove, so that a faulty source cannot empty the kernel. Pure.

A destination works if its weight is above 0. Only each service's net loss counts: replaced backends are no loss, nor are
those known to be out of service.
"""

from collections.abc import Callable, Collection, Mapping
from hashlib import blake2b
from types import MappingProxyType
from typing import Final, NamedTuple

from pyminuteman._util.strings import counted
from pyminuteman.ipvs.records import DESTINATION_KEY_SIZE, DESTINATION_SIZE, WEIGHT, WEIGHT_0, Entry, destination_rows
from pyminuteman.ipvs.scope import Scope
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.snapshot import Snapshot

KnownOut = Callable[[bytes], Collection[bytes]]
"""Maps a packed service key to the packed keys of its destinations that are known to be out of service."""
FormerSizes = Mapping[bytes, int]
"""How many destinations some services had at most, before a loss was held back. The rest are replacements."""
NO_FORMER_SIZES: Final[FormerSizes] = MappingProxyType({})


class Shrinkage(NamedTuple):
    """The working destinations that a change would remove.

    Attributes:
        losses: The net loss of each service, in listing order.
        lost: The sum of these.
        present: Destinations that work now.
        before: Recent losses, which count towards the share.
    """

    losses: tuple[tuple[ServiceKey, int], ...]
    lost: int
    present: int
    before: int = 0

    @property
    def identity(self) -> str:
        """A 16-digit hexadecimal digest of the losses, so that an operator confirms exactly what was shown."""
        digest = blake2b(digest_size=8)
        for key, count in self.losses:
            digest.update(key.packed + count.to_bytes(8, "big"))
        return digest.hexdigest()

    @property
    def percent(self) -> float:
        """The share of working destinations lost, including recent losses."""
        return 100 * (self.lost + self.before) / (self.present + self.before) if self.present else 0.0

    def exceeds(self, percent: float) -> bool:
        return self.percent > percent

    def __str__(self) -> str:
        """``7 of 10 destinations (70 %)``."""
        share = f"{self.percent:.0f} %" + (f" with {self.before} just before" if self.before else "")
        return f"{self.lost} of {counted(self.present, 'destination')} ({share})"


def shrinkage(
    current: Snapshot,
    wanted: Snapshot,
    scope: Scope,
    known_out: KnownOut = lambda _service: (),
    former: FormerSizes = NO_FORMER_SIZES,
) -> Shrinkage:
    """Measure the loss within scope from ``current`` to ``wanted``, which must be in scope."""
    losses: list[tuple[bytes, int]] = []
    present = 0
    wanted_of = wanted.entries.get
    for packed, entry in current.entries.items():
        want = wanted_of(packed)
        if want is not None and want[1] == entry[1]:  # nearly all, nearly always
            present += working(entry)
        elif want is not None or ServiceKey.from_packed(packed) in scope:
            before, after = working(entry), 0 if want is None else working(want)
            if before > after:
                out = known_out(packed)
                before = sum(
                    row[WEIGHT] != WEIGHT_0 and row[:DESTINATION_KEY_SIZE] not in out for row in destination_rows(entry[1])
                )
                before = min(before, former.get(packed, before))
            present += before
            if before > after:
                losses.append((packed, before - after))
    listed = tuple((ServiceKey.from_packed(packed), count) for packed, count in sorted(losses))
    return Shrinkage(listed, sum(count for _, count in losses), present)


def keeping(loss: Shrinkage, current: Snapshot, wanted: Snapshot, known_out: KnownOut) -> Mapping[bytes, Entry]:
    """Replacement entries for the shrinking services: as desired, but keeping the destinations that work now."""
    kept_entries: dict[bytes, Entry] = {}
    for key, _ in loss.losses:
        entry = current.entries[key.packed]
        service, rows = wanted.entries.get(key.packed, (entry[0], b""))
        out = known_out(key.packed)
        kept = {row[:DESTINATION_KEY_SIZE]: row for row in destination_rows(entry[1]) if row[WEIGHT] != WEIGHT_0}
        kept = {row_key: row for row_key, row in kept.items() if row_key not in out}
        kept |= {
            row[:DESTINATION_KEY_SIZE]: row
            for row in destination_rows(rows)
            if row[WEIGHT] != WEIGHT_0 or row[:DESTINATION_KEY_SIZE] not in kept
        }
        kept_entries[key.packed] = service, b"".join(sorted(kept.values()))
    return kept_entries


def working(entry: Entry) -> int:
    """How many destinations of a service have a weight above 0."""
    rows = entry[1]
    if 0 not in rows[WEIGHT.start :: DESTINATION_SIZE]:  # fast path (4 times): no weight has a zero first byte
        return len(rows) // DESTINATION_SIZE
    weights = memoryview(rows).cast("I")[WEIGHT.start // 4 :: DESTINATION_SIZE // 4].tolist()
    return len(weights) - weights.count(0)
