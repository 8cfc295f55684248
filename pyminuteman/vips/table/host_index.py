"""The backends of a table's VIPs, by the address of their host. Pure."""

from collections.abc import Iterable, KeysView, Mapping, Sequence
from collections.abc import Set as AbstractSet

from pyminuteman.vips.model import VIP, Backend, VIPKey


class HostIndex:
    """An index of ``vips``. Whoever changes one of those calls :meth:`follow`."""

    def __init__(self, vips: Mapping[VIPKey, VIP]) -> None:
        self._vips = vips
        self._vips_on: dict[str, set[VIPKey]] = {}
        self._backends_of: dict[VIPKey, dict[str, list[Backend]]] = {}
        self._found: dict[str, list[tuple[VIP, Backend]]] = {}
        """The results of :meth:`backends_on`, until one of the host's VIPs changes."""
        self._watches: list[set[str]] = []

    @property
    def hosts(self) -> KeysView[str]:
        return self._vips_on.keys()

    def vips_on(self, host: str) -> AbstractSet[VIPKey]:
        return self._vips_on.get(host, frozenset())

    def backends_on(self, host: str) -> Sequence[tuple[VIP, Backend]]:
        if host in self._vips_on and host not in self._found:
            self._found[host] = [
                (self._vips[key], backend) for key in self._vips_on[host] for backend in self._backends_of[key][host]
            ]
        return self._found.get(host, ())

    def watch(self) -> set[str]:
        """A set to which the index adds each host whose backends change. Its reader empties it."""
        self._watches.append(set())
        return self._watches[-1]

    def follow(self, key: VIPKey, backends: Iterable[Backend]) -> None:
        """Take the present backends of a VIP that has changed or is gone."""
        before = self._backends_of.pop(key, {})
        after: dict[str, list[Backend]] = {}
        for backend in backends:
            if backend.agent:
                after.setdefault(backend.agent, []).append(backend)
        if after:
            self._backends_of[key] = after
        for host in before | after:
            self._found.pop(host, None)
            if before.get(host) != after.get(host):
                self._note_change(host, key, has_backends=host in after)

    def _note_change(self, host: str, key: VIPKey, *, has_backends: bool) -> None:
        for changed in self._watches:
            changed.add(host)
        vips = self._vips_on.setdefault(host, set())
        if has_backends:
            vips.add(key)
        else:
            vips.remove(key)
        if not vips:
            del self._vips_on[host]
