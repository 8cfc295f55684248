"""The local copy of an etcd prefix. Pure.

Our own writes are applied *ahead* of the watch, and older events never undo them. Every update, a full read included, returns
the keys that changed.
"""

from collections.abc import Iterable, Iterator, Mapping

from pyminuteman.etcd.messages import Event, KeyValue


class PrefixContents(Mapping[bytes, KeyValue]):
    """The keys under a prefix with their values, in insertion order.

    Attributes:
        revision: The copy is complete up to this revision; 0 before the first read.
        cluster_id: The cluster that the revision belongs to; 0 before the first read.
    """

    def __init__(self) -> None:
        self._items: dict[bytes, KeyValue] = {}
        self._ahead: dict[bytes, int] = {}
        """Revisions of our own writes that are newer than :attr:`revision`, by key."""
        self.revision = 0
        self.cluster_id = 0

    def __getitem__(self, key: bytes) -> KeyValue:
        return self._items[key]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)

    def replace(self, items: Iterable[KeyValue], revision: int, cluster_id: int) -> set[bytes]:
        """Replace the contents with a full read at ``revision``."""
        latest = {item.key: item for item in items}
        if cluster_id != self.cluster_id:  # revisions of different clusters are not comparable
            self._ahead.clear()
        for key, known_at in self._ahead.items():
            if known_at > revision:
                latest.pop(key, None)
                if key in self._items:
                    latest[key] = self._items[key]
        changed = {key for key in self._items.keys() | latest.keys() if self._items.get(key) != latest.get(key)}
        self._items, self.revision, self.cluster_id = latest, revision, cluster_id
        self._prune_ahead()
        return changed

    def follow(self, events: Iterable[Event], revision: int) -> set[bytes]:
        """Apply watch events in order, and advance to ``revision``."""
        changed = set()
        for event in events:
            if event.revision > self.revision and event.revision > self._ahead.get(event.key, 0):
                self._put(event)
                changed.add(event.key)
        self.revision = max(self.revision, revision)
        self._prune_ahead()
        return changed

    def ahead(self, events: Iterable[Event]) -> set[bytes]:
        """Apply our own writes before the watch reports them."""
        changed = set()
        for event in events:
            if event.revision > max(self.revision, self._ahead.get(event.key, 0)):
                self._put(event)
                self._ahead[event.key] = event.revision
                changed.add(event.key)
        return changed

    def expect_read(self) -> None:
        """Let the coming full read overrule our writes so far. It includes them, unless a restore has undone them."""
        self._ahead.clear()

    def _put(self, event: Event) -> None:
        if event.item is None:
            self._items.pop(event.key, None)
        else:
            self._items[event.key] = event.item

    def _prune_ahead(self) -> None:
        if self._ahead:
            self._ahead = {key: known_at for key, known_at in self._ahead.items() if known_at > self.revision}
