"""Lets a controller read a replica that no driver runs."""

from collections.abc import Iterable, Mapping

from pyminuteman.addresses import NodeId
from pyminuteman.kv.gossip.replica import Replica
from pyminuteman.kv.lapses import Lapses
from pyminuteman.kv.operations import SharedKey, SharedValue
from pyminuteman.kv.store import Entry


class ReplicaReader:
    """Adapts a replica to the store interface that the controller reads."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    @property
    def me(self) -> NodeId:
        return self._replica.me.node

    @property
    def is_complete(self) -> bool:
        """Whether it has compared itself with others, or is alone."""
        return self._replica.is_ready

    @property
    def lapses(self) -> Lapses:
        return self._replica.lapses

    def own(self) -> dict[str, bytes]:
        return self._replica.own()

    def get(self, owner: NodeId, key: str) -> bytes | None:
        return self._replica.owners.get(owner, key)

    def get_all(self, key: str) -> dict[NodeId, bytes]:
        return self._replica.owners.get_all(key)

    def get_each(self, keys: Iterable[str]) -> list[Mapping[NodeId, bytes]]:
        return self._replica.owners.get_each(keys)

    def keys(self, prefix: str) -> list[str]:
        return self._replica.owners.keys(prefix)

    def entries(self, prefix: str = "") -> list[Entry]:
        return self._replica.owners.entries(prefix)

    def read(self, key: SharedKey) -> SharedValue | None:
        return self._replica.shared.read(key)

    def shared(self, prefix: str = "") -> dict[SharedKey, SharedValue]:
        return self._replica.shared.values(prefix)
