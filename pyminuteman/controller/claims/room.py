"""Chooses the claims' entries that are published when not all of them fit into the store. Pure.

1. An entry that is published stays, and the room that a VIP frees is first for its own new entries.
2. New VIPs leave a reserve free. A VIP that has been working may use it, so that its deploy can take several steps.
3. What is left of the reserve is for the reports on drains and the results of checks.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from typing import Final

from pyminuteman.controller.claims.entries import PREFIX, PREFIXES

_RESERVE_MAX: Final = 50
_SHRUNK_MAX: Final = 256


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
        self._shrunk_by = Counter[str]()
        """By head. A rolling deploy removes a backend before it adds one, and a VIP vanishes while its container restarts."""

    def fit(self, wanted: dict[str, bytes], published: Collection[str], size: int, reserve: int) -> dict[str, bytes]:
        """The entries to publish, where there is room for ``size`` with the reserve."""
        were_cut, self.cut_short = set(self.cut_short), []
        if len(wanted) <= size:
            return wanted
        freed = Counter(head_key(key) for key in published if key not in wanted and key.startswith(PREFIXES))
        new = _new_keys(wanted, published)
        self._shrunk_by += freed
        waiting = {head: keys[freed[head] :] for head, keys in new.items()}
        used = len(wanted) - sum(map(len, waiting.values()))
        working = {head for head in new if head in published}.union(self._shrunk_by) - were_cut
        left_out: set[str] = set()
        for head in sorted(waiting, key=lambda head: (head not in working, head in were_cut)):
            keys = waiting[head]
            grown_back = min(self._shrunk_by[head] - freed[head], size - used)
            count = min(len(keys), max(0, size - reserve - used, grown_back))
            if head in working and used + len(keys) <= size:
                count = len(keys)
            used += count
            self._shrunk_by[head] -= len(new[head]) - len(keys[count:])
            if keys[count:]:
                left_out.update(keys[count:])
                self.cut_short.append(head)
        self._forget_old_shrinking()
        return {key: value for key, value in wanted.items() if key not in left_out}

    def _forget_old_shrinking(self) -> None:
        shrunk = [(head, count) for head, count in self._shrunk_by.items() if count > 0]
        self._shrunk_by = Counter(dict(shrunk[-_SHRUNK_MAX:]))


def _new_keys(wanted: Mapping[str, bytes], published: Collection[str]) -> dict[str, list[str]]:
    by_head: dict[str, list[str]] = {}
    for key in wanted:
        if key not in published:
            by_head.setdefault(head_key(key), []).append(key)
    return by_head
