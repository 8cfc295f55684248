"""Finds the VIPs that have a backend. Pure."""

from collections.abc import Collection, Hashable

from pyminuteman.vips.model import Backend, BackendKey, VIPKey


class BackendIndex[T: Hashable]:
    """For each backend, whatever stands for the VIPs that have it.

    Attributes:
        users: By backend, in the order in which they were added. Most backends have one user, and those of one VIP share that
            dict. So a dict with one user is never changed.
    """

    def __init__(self) -> None:
        self.users: dict[BackendKey, dict[T, None]] = {}

    def add(self, user: T, backends: Collection[Backend]) -> None:
        alone = {user: None}
        for backend in backends:
            known = self.users.setdefault(backend.key, alone)
            if len(known) > 1:
                known[user] = None
            elif known is not alone:
                self.users[backend.key] = known | alone

    def remove(self, user: T, backends: Collection[Backend]) -> None:
        """The user must have all these backends."""
        for backend in backends:
            known = self.users[backend.key]
            if len(known) > 1:
                del known[user]
            else:
                del self.users[backend.key]


class VIPsByBackend(BackendIndex[VIPKey]):
    """The index of the desired table. It also finds the backends by their host names and containers."""

    def __init__(self) -> None:
        super().__init__()
        self._by_name: dict[BackendKey, set[tuple[VIPKey, BackendKey]]] = {}

    def add(self, user: VIPKey, backends: Collection[Backend]) -> None:
        super().add(user, backends)
        for backend in backends:
            if called := backend.container or backend.named_key:
                self._by_name.setdefault(called, set()).add((user, backend.key))

    def remove(self, user: VIPKey, backends: Collection[Backend]) -> None:
        super().remove(user, backends)
        for backend in backends:
            if called := backend.container or backend.named_key:
                self._by_name[called].remove((user, backend.key))
                if not self._by_name[called]:
                    del self._by_name[called]

    def replace(self, user: VIPKey, before: Collection[Backend], after: Collection[Backend]) -> None:
        """Backends that are the same objects as before cause no work."""
        gone = {id(backend): backend for backend in before}
        new = [backend for backend in after if gone.pop(id(backend), None) is None]
        self.remove(user, gone.values())
        self.add(user, new)

    def keys_of(self, called: BackendKey) -> set[BackendKey]:
        """The backends that have this host name and port, or are this container."""
        return {backend for _, backend in self._by_name.get(called, ())}

    def vips_of(self, called: BackendKey) -> Collection[VIPKey]:
        """The VIPs that have a backend with this address, host name or container."""
        return self.users.get(called) or {vip for vip, _ in self._by_name.get(called, ())}
