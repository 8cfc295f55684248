"""Chooses the claims' entries that are published when not all of them fit into the store. Pure.

1. An entry that is published stays, and the room that a VIP frees is first for its own new entries.
2. New VIPs leave a reserve free. A VIP that has been working may use half of it, so that its deploy can take several steps.
3. The rest of the reserve is for the reports on drains and the results of checks.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Mapping
from typing import Final

from pyminuteman.controller.claims.entries import PREFIX, PREFIXES

_RESERVE_MAX: Final = 50
_WITHDRAWN_MAX: Final = 256


def reserve_of(cap: int, nodes: int = 1) -> int:
    """The reserve below a cap that so many nodes share."""
    return min(_RESERVE_MAX * nodes, cap // 20)


def head_key(key: str) -> str:
    """The key of an entry's claim head; for other entries, the key itself."""
    return PREFIX + key.split("/", 2)[1] if key.startswith(PREFIXES) else key


class Room:
    """The choices of one node. ``cut_short`` has the heads of the claims that lack entries after the last one."""

    def __init__(self) -> None:
        self.cut_short: list[str] = []
        self._withdrawn: deque[str] = deque(maxlen=_WITHDRAWN_MAX)
        """A VIP may vanish while its only container restarts."""

    def fit(self, wanted: dict[str, bytes], published: Collection[str], size: int, reserve: int) -> dict[str, bytes]:
        """The entries to publish, where there is room for ``size`` with the reserve."""
        were_cut, self.cut_short = set(self.cut_short), []
        if len(wanted) <= size - reserve:
            return wanted
        freed = Counter(head_key(key) for key in published if key not in wanted and key.startswith(PREFIXES))
        self._withdrawn.extend(head for head in freed if head not in wanted)
        new = _new_keys(wanted, published)
        waiting = {head: keys[freed[head] :] for head, keys in new.items()}
        free = size - len(wanted) + sum(map(len, waiting.values()))
        working = {head for head in new if head in published}.union(self._withdrawn) - were_cut
        left_out: set[str] = set()
        for head in sorted(waiting, key=lambda head: (head not in working, head in were_cut)):
            keys = waiting[head]
            count = min(len(keys), max(0, free - reserve))
            if head in working and len(keys) <= free - reserve // 2:
                count = len(keys)
            free -= count
            if keys[count:]:
                left_out.update(keys[count:])
                self.cut_short.append(head)
        return {key: value for key, value in wanted.items() if key not in left_out}


def _new_keys(wanted: Mapping[str, bytes], published: Collection[str]) -> dict[str, list[str]]:
    by_head: dict[str, list[str]] = {}
    for key in wanted:
        if key not in published:
            by_head.setdefault(head_key(key), []).append(key)
    return by_head
