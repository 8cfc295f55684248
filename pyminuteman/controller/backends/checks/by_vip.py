"""Lets what is known of backends be worked out again for single VIPs. Pure."""

from collections.abc import Collection

from pyminuteman.vips.model import VIPKey


class ByVIP[K, V]:
    """A dict, ``items``, in which each key belongs to one VIP."""

    def __init__(self) -> None:
        self.items: dict[K, V] = {}
        self._keys: dict[VIPKey, tuple[K, ...]] = {}

    @property
    def vips(self) -> Collection[VIPKey]:
        """The VIPs that have items."""
        return self._keys.keys()

    def of(self, vip: VIPKey) -> dict[K, V]:
        """The items of one VIP."""
        return {key: self.items[key] for key in self._keys.get(vip, ())}

    def put(self, vip: VIPKey, items: dict[K, V]) -> None:
        """Replace the items of one VIP."""
        for key in self._keys.pop(vip, ()):
            if key not in items:
                del self.items[key]
        if items:
            self._keys[vip] = tuple(items)
            self.items.update(items)
