"""A store that holds only the results of checks."""

from pyminuteman.addresses import NodeId
from pyminuteman.kv.store import Entry

ONE, TWO, THREE = NodeId(b"1" * 16), NodeId(b"2" * 16), NodeId(b"3" * 16)


class Store:
    me = ONE

    def __init__(self, *said: tuple[NodeId, str], value: bytes = b"refused") -> None:
        self.said = [Entry(key, owner, value) for owner, key in said]

    def entries(self, prefix: str = "") -> list[Entry]:
        return [entry for entry in self.said if entry.key.startswith(prefix)]

    def own(self) -> dict[str, bytes]:
        return {entry.key: entry.value for entry in self.said if entry.owner == self.me}

    def get(self, owner: NodeId, key: str) -> bytes | None:
        return self.get_all(key).get(owner)

    def get_all(self, key: str) -> dict[NodeId, bytes]:
        return {entry.owner: entry.value for entry in self.said if entry.key == key}
