"""The store's key layout in etcd, and a local index of its contents. Pure.

======================================  ========================================================================================
 key, after the store's prefix           value
======================================  ========================================================================================
 ``own/OWNER/KEY``                       an own entry of that node; under its lease
 ``lives/OWNER``                         ``LIFE:NUMBER``: the writing process of that node, and the number of its last write;
                                         under its lease
 ``shared/KIND/NAME``                    a shared value, as :mod:`pyminuteman.kv.etcd.values` writes it
======================================  ========================================================================================

OWNER is a node's id in 32 hexadecimal digits. Unknown keys and invalid values are ignored and counted.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from contextlib import suppress
from typing import Final

from pyminuteman.addresses import NodeId
from pyminuteman.etcd.messages import KeyValue
from pyminuteman.kv.errors import InvalidKeyError, RemoteStoreError
from pyminuteman.kv.etcd.values import KINDS, decode_value
from pyminuteman.kv.operations import SharedKey, SharedValue, check_key
from pyminuteman.kv.sorted_keys import SortedKeys
from pyminuteman.kv.store import Entry


class StoreKeys:
    """The etcd keys of one store."""

    def __init__(self, prefix: str) -> None:
        """``prefix`` must end with ``/``."""
        self.prefix: Final = prefix.encode()
        self._own: Final = self.prefix + b"own/"
        self._shared: Final = self.prefix + b"shared/"
        self.lives: Final = self.prefix + b"lives/"

    def of_owner(self, owner: NodeId) -> bytes:
        """The prefix of an owner's entries."""
        return b"%s%s/" % (self._own, str(owner).encode())

    def own(self, owner: NodeId, key: str) -> bytes:
        return self.of_owner(owner) + key.encode()

    def token(self, owner: NodeId) -> bytes:
        return self.lives + str(owner).encode()

    def shared(self, key: SharedKey) -> bytes:
        return b"%s%s/%s" % (self._shared, key.kind.name.lower().encode(), key.name.encode())

    def read(self, key: bytes) -> tuple[NodeId, str] | SharedKey | None:
        """Parse a key into (owner, key) or a SharedKey; None under ``lives/``. Raises RemoteStoreError for any other key."""
        try:
            place, _, rest = key.removeprefix(self.prefix).decode().partition("/")
            first, _, name = rest.partition("/")
            if place == "own":
                check_key(name)
                return NodeId.parse(first), name
            if place == "shared" and first in KINDS:
                check_key(name)
                return SharedKey(KINDS[first], name)
            if place == "lives":
                NodeId.parse(rest)
                return None
        except ValueError, InvalidKeyError:
            pass
        raise RemoteStoreError(f"unrecognised key: {key!r:.80}")


class StoreIndex:
    """The local index of a store's entries and shared values."""

    def __init__(self, keys: StoreKeys) -> None:
        self._keys = keys
        self._own: dict[str, dict[NodeId, bytes]] = {}
        self._order = SortedKeys()
        self._shared: dict[SharedKey, SharedValue] = {}
        self.entries_count = 0
        self.invalid = 0
        """How many keys or values could not be read."""

    @property
    def shared_count(self) -> int:
        return len(self._shared)

    def lapsing(self, changes: Collection[bytes], contents: Container[bytes]) -> dict[NodeId, dict[str, bytes]]:
        """The entries of the owners whose leases end with these changes. Ask before :meth:`change`."""
        found: dict[NodeId, dict[str, bytes]] = {}
        for raw in changes:
            if raw.startswith(self._keys.lives) and raw not in contents:
                with suppress(ValueError):  # change() counts it
                    owner = NodeId.parse(raw.removeprefix(self._keys.lives).decode())
                    found[owner] = {key: values[owner] for key, values in self._own.items() if owner in values}
        return found

    def change(self, changes: Iterable[bytes], contents: Mapping[bytes, KeyValue]) -> tuple[set[str], set[SharedKey]]:
        """Update the changed keys from ``contents``. Return the affected own keys and shared keys."""
        own: set[str] = set()
        shared: set[SharedKey] = set()
        before: dict[str, bool] = {}
        for raw in changes:
            item = contents.get(raw)
            try:
                place = self._keys.read(raw)
                if isinstance(place, SharedKey):
                    shared.add(place)
                    self._shared.pop(place, None)
                    if item is not None:
                        self._shared[place] = decode_value(place.kind, item.value)
                elif place is not None:
                    own.add(place[1])
                    before.setdefault(place[1], place[1] in self._own)
                    self._put(*place, None if item is None else item.value)
            except RemoteStoreError:
                self.invalid += 1
        new = [key for key, was_there in before.items() if not was_there and key in self._own]
        self._order.change(new, [key for key, was_there in before.items() if was_there and key not in self._own])
        return own, shared

    def _put(self, owner: NodeId, key: str, value: bytes | None) -> None:
        owners = self._own.get(key)
        if value is None:
            if owners is not None and owners.pop(owner, None) is not None:
                self.entries_count -= 1
                if not owners:
                    del self._own[key]
            return
        if owners is None:
            owners = self._own[key] = {}
        self.entries_count += owner not in owners
        owners[owner] = value

    def get(self, owner: NodeId, key: str) -> bytes | None:
        return self._own.get(key, {}).get(owner)

    def get_all(self, key: str) -> dict[NodeId, bytes]:
        return dict(sorted(self._own.get(key, {}).items()))

    def keys(self, prefix: str) -> list[str]:
        return self._order.with_prefix(prefix)

    def entries(self, prefix: str) -> list[Entry]:
        keys = self._order.with_prefix(prefix)
        return [Entry(key, owner, value) for key in keys for owner, value in sorted(self._own[key].items())]

    def read(self, key: SharedKey) -> SharedValue | None:
        return self._shared.get(key)

    def shared(self, prefix: str) -> dict[SharedKey, SharedValue]:
        return {key: self._shared[key] for key in sorted(key for key in self._shared if key.name.startswith(prefix))}
