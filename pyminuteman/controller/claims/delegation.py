"""Lets three nodes publish a registry that many nodes read, while the others delegate that to them. Pure.

A node that delegates still uses its own reading. It only does not send it, so a change costs three messages in any cluster.

1. A node that publishes a registry also publishes ``reading/SOURCE``, a digest of its claims from that source.
2. It delegates if three other live nodes publish the same digest. If it is publishing already, only nodes with lower ids count.
3. It publishes again when that has not held for half a minute, since nodes read a change at different moments. It does so at
   once if fewer than two publishers are left.
"""

from collections.abc import Container, Mapping
from math import inf
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.reader import StoreReader

PREFIX: Final = "reading/"
_PUBLISHERS: Final = 3
_PUBLISHERS_MIN: Final = 2
_PATIENCE_SECONDS: Final = 30.0
_SPREAD_SECONDS: Final = 20.0
"""Nodes wait for different times, so that the first to publish spares the others. The sum is less than the store's lease."""


class Delegation:
    """Decides which registries this node need not publish.

    Attributes:
        sources: Their names.
    """

    def __init__(self, store: StoreReader) -> None:
        self.sources: frozenset[str] = frozenset()
        self._store = store
        self._readings: Mapping[str, bytes] = {}
        self._due: dict[str, float] = {}
        self._patience_seconds = _PATIENCE_SECONDS + _SPREAD_SECONDS * store.me[-1] / 256

    @property
    def again_at(self) -> float:
        """When to :meth:`review` again without any news."""
        return min(self._due.values(), default=inf)

    def follow(self, readings: Mapping[str, bytes], live: Container[NodeId]) -> dict[str, bytes]:
        """Take the digests of this node's registries by their names, and return the entries to publish."""
        self._readings = readings
        self.sources = frozenset(name for name in readings if name in self.sources or self._is_covered(name, live))
        return {PREFIX + name: digest for name, digest in readings.items() if name not in self.sources}

    def review(self, live: Container[NodeId], now: float) -> None:
        """Follow the other nodes and the time."""
        due_before, self._due = self._due, {}
        sources = set()
        for name in self._readings:
            if self._is_covered(name, live):
                sources.add(name)
            elif name in self.sources and len(self._of_others(name)) >= _PUBLISHERS_MIN:
                due = due_before.get(name, now + self._patience_seconds)
                if now < due:
                    self._due[name] = due
                    sources.add(name)
        self.sources = frozenset(sources)

    def _is_covered(self, name: str, live: Container[NodeId]) -> bool:
        readings = self._store.get_all(PREFIX + name)
        alike = [node for node, digest in readings.items() if digest == self._readings[name] and node in live]
        if self._store.me in readings and name not in self.sources:
            alike = [node for node in alike if node < self._store.me]  # or all would stop at once
        return len(alike) >= _PUBLISHERS

    def _of_others(self, name: str) -> set[NodeId]:
        """The publishers, dead or alive. A dead node's claims stay for its lease."""
        return self._store.get_all(PREFIX + name).keys() - {self._store.me}
