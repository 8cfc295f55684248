"""Decides when a client that gets a second chance is nudged (:mod:`pyminuteman.host.second_chance.nudge`). Pure.

A client repeats its SYN early only once, so a nudge waits until that SYN can succeed:

1. The kernel no longer gives connections to the backend that failed, and has another one for them.
2. The connection's conntrack entry is gone. The caller sees to that before it calls :meth:`Nudges.add`.
3. No refusal of the connection is held, since that may yet have to reach the client.

A reset names the backend, but not the VIP. Its client gets a nudge from each VIP that it may have meant, and ignores the
others.
"""

from collections.abc import Container, Mapping
from typing import Final, NamedTuple

from pyminuteman.addresses import address_family
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.host.second_chance.nudge import Nudge
from pyminuteman.host.second_chance.packets import Attempt
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.resolution import Resolution

WAIT_SECONDS: Final = 1.0
"""By then the client has repeated its SYN by itself (RFC 6298)."""
WAITING_MAX: Final = 4096
"""About as many as can be sent in that time."""
AT_ONCE: Final = 64
"""Nudges pass through the kernel's queue of refusals, and must leave room in it."""
VIPS_MAX: Final = 16
"""One connection must not cause a flood, however many VIPs share its backend."""


class _Waiting(NamedTuple):
    vips: tuple[VIPKey, ...]
    until: float


class _InUse(NamedTuple):
    """The backends that get new connections, by the address and port of their service."""

    resolution: Resolution
    backends: Mapping[RawEndpoint, frozenset[RawEndpoint]]


class Nudges:
    """The connections of one network namespace that wait for a nudge.

    Attributes:
        missed: Those that got none, because of a limit or because the kernel kept their backend. :meth:`take` counts the
            latter.
    """

    def __init__(self) -> None:
        self.missed = 0
        self._waiting: dict[Attempt, _Waiting] = {}
        self._in_use: dict[VIPKey, _InUse] = {}

    def add(self, attempt: Attempt, vips: tuple[VIPKey, ...], now: float) -> None:
        """Note a connection to one of these VIPs that its backend will not answer."""
        if len(self._waiting) >= WAITING_MAX or len(vips) > VIPS_MAX:
            self.missed += 1
            return
        self._waiting[attempt] = _Waiting(vips, now + WAIT_SECONDS)

    def discard(self, attempt: Attempt) -> None:
        """Forget a connection whose client has been refused."""
        self._waiting.pop(attempt, None)

    def take(self, resolutions: Mapping[VIPKey, Resolution], held: Container[Attempt], now: float) -> list[Nudge]:
        """The nudges to send now, up to a limit. ``resolutions`` are those that the kernel has."""
        nudges: list[Nudge] = []
        for attempt, waiting in list(self._waiting.items()):
            if len(nudges) >= AT_ONCE:
                break
            if now >= waiting.until:
                self.missed += 1
                del self._waiting[attempt]
                continue
            if attempt in held:
                continue
            for resolution in filter(None, map(resolutions.get, waiting.vips)):
                for service in self._services_without(attempt.server, resolution):
                    nudges.append(Nudge(service, attempt.client))
                    self.discard(attempt)
        if not self._waiting:
            self._in_use.clear()
        return nudges

    def _services_without(self, server: RawEndpoint, resolution: Resolution) -> list[RawEndpoint]:
        """The services of a VIP that would send a SYN to another backend than this one."""
        services = []
        for service, backends in self._backends_in_use(resolution).items():
            if address_family(service[0]) != address_family(server[0]):
                continue
            if backends and server not in backends:
                services.append(service)
        return services

    def _backends_in_use(self, resolution: Resolution) -> Mapping[RawEndpoint, frozenset[RawEndpoint]]:
        """Remembered, so that many connections to a large VIP do not each search it."""
        known = self._in_use.get(resolution.vip.key)
        if known is None or known.resolution is not resolution:
            backends = {
                (service.key.address, service.key.port): frozenset((row.address, row.port) for row in rows if row.weight)
                for service, rows in resolution.services
            }
            known = self._in_use[resolution.vip.key] = _InUse(resolution, backends)
        return known.backends
