"""Sums up what a host's death or return does to its backends, so that people read one line for the host. Pure.

1. An outage is reported when it first takes backends out. Their later removal from the kernel is part of the same outage.
2. Its end is reported when the host is reachable again and still has backends.
3. A backend belongs to the outage until it takes connections again. On its way back it waits for a probe, and fails that probe
   while its server is still starting. Any other reason, such as a drain or a failed health check, is the backend's own.
"""

from collections.abc import Callable, Container, Iterator, Mapping
from typing import Final, NamedTuple

from pyminuteman._util.strings import counted
from pyminuteman.controller.event_log import EventMessage
from pyminuteman.vips.model import BackendKey, VIPKey
from pyminuteman.vips.resolution import Reason
from pyminuteman.vips.table.desired import DesiredState
from pyminuteman.vips.table.sorted_map import differing

_CAUSES: Final = {
    Reason.SUSPECT: "is unreachable",
    Reason.DOWN: "is unreachable",
    Reason.LEFT: "has left the cluster",
    Reason.SHUT_DOWN: "was shut down",
}
_RETURNING: Final = frozenset({Reason.WAITING, Reason.EJECTED})


class Summary(NamedTuple):
    """The part of one change that is due to hosts.

    Attributes:
        messages: One for each host whose outage has begun or ended.
        is_failure: Whether any of those hosts is unreachable without having said so, and was not drained.
        covered: For each VIP, the backends whose own events need no log line.
    """

    messages: list[EventMessage]
    covered: Mapping[VIPKey, Container[BackendKey]]
    is_failure: bool = False


class HostOutages:
    """The outages that are going on. ``names`` returns the members' names by the addresses of their hosts."""

    def __init__(self, names: Callable[[], Mapping[str, str]]) -> None:
        self._names = names
        self._hosts: set[str] = set()
        self._backends: dict[VIPKey, set[BackendKey]] = {}

    def update(self, before: DesiredState, after: DesiredState, unreachable: Container[str]) -> Summary:
        """Follow a change. ``unreachable`` holds the addresses of the hosts that are unreachable in ``after``."""
        lost: dict[str, dict[str, set[BackendKey]]] = {}  # by cause, then by host
        back: dict[str, set[BackendKey]] = {host: set() for host in self._hosts if host not in unreachable}
        covered: dict[VIPKey, set[BackendKey]] = {}
        held, is_failure = False, False
        were, are = differing(before.resolutions, after.resolutions)
        for key in were.keys() - are.keys():
            self._backends.pop(key, None)
        for key, resolution in are.items():
            old, new = self._backends.pop(key, set()), set[BackendKey]()
            backends = resolution.vip.backends if resolution.exclusions else ()
            host_of = {backend.key: backend.agent or backend.address for backend in backends}
            for exclusion in resolution.exclusions:
                if exclusion.reason in _CAUSES:
                    new.add(exclusion.backend)
                    host = host_of[exclusion.backend]
                    if host not in self._hosts:
                        hosts = lost.setdefault(_CAUSES[exclusion.reason], {})
                        hosts.setdefault(host, set()).add(exclusion.backend)
                        held |= exclusion.held
                        is_failure |= exclusion.reason in {Reason.SUSPECT, Reason.DOWN} and not exclusion.is_unwanted
                elif exclusion.reason in _RETURNING and exclusion.backend in old:
                    new.add(exclusion.backend)
            if new:
                self._backends[key] = new
            covered[key] = new | old.difference(exclusion.backend for exclusion in resolution.exclusions)
            for backend in resolution.vip.backends if back and old else ():
                if backend.agent in back:
                    back[backend.agent].add(backend.key)
        self._hosts = (self._hosts - back.keys()).union(*lost.values())
        messages: list[EventMessage] = [
            ("backend_out", f"host {name} {cause}: new connections avoid its {count}", {"host": name, "held": held})
            for cause, hosts in lost.items()
            for name, count in self._by_name(hosts)
        ]
        messages += (
            ("backend_in", f"host {name} is reachable again: new connections can go to its {count}", {"host": name})
            for name, count in self._by_name(back)
        )
        return Summary(messages, covered, is_failure)

    def _by_name(self, hosts: Mapping[str, set[BackendKey]]) -> Iterator[tuple[str, str]]:
        """Each host's name and its number of backends, in words. A host with several addresses is still one host."""
        names = self._names() if hosts else {}
        totals: dict[str, int] = {}
        for address, backends in hosts.items():
            name = names.get(address, address)
            totals[name] = totals.get(name, 0) + len(backends)
        return ((name, counted(total, "backend")) for name, total in sorted(totals.items()) if total)
