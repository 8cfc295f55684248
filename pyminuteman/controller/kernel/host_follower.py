"""Keeps the host's addresses and packet filter in step with the IPVS table.

IPVS never waits for this, because another program may hold the packet filter's lock for long. Updates run one at a time, the
newest replaces a waiting one, and failures are retried with back-off.

A connection to a VIP must never reach a port of the host itself. So a VIP is announced only once IPVS has its service, and a
removed service stays in IPVS, empty and refusing connections, until it is withdrawn (:meth:`HostFollower.announced`).
"""

import math
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from random import Random
from typing import Final, NamedTuple, Protocol

import trio

from pyminuteman.host.errors import HostSetupError
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.port_groups import PortGroup
from pyminuteman.sources.backoff import Backoff
from pyminuteman.vips.model import VIPKey
from pyminuteman.vips.resolution import Resolution
from pyminuteman.vips.table.sorted_map import differing

_RETRY: Final = Backoff(first_seconds=0.5, most_seconds=60.0)
_HASH_CLIENTS: Final = frozenset({"sh", "mh"})


class HostChanges(Protocol):
    """The part of :class:`pyminuteman.host.setup.HostSetup` that is used here. Calls block."""

    hashed: frozenset[str]
    borrowed: frozenset[str]
    groups: frozenset[PortGroup]

    def before_ipvs(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> None:
        """Withdraw addresses that are gone."""

    def after_ipvs(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> None:
        """Announce addresses that are new."""

    def audit(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> bool:
        """Repair changes made by other programs."""


class _Update(NamedTuple):
    services: frozenset[ServiceKey]
    audit: bool
    then: Callable[[], object]
    borrowed: frozenset[str]
    groups: frozenset[PortGroup]


class HashedAddresses:
    """Follows the VIP addresses whose services tell clients apart by their address. The work grows only with the changes."""

    def __init__(self) -> None:
        self._resolutions: Mapping[VIPKey, Resolution] = {}
        self._by_vip: dict[VIPKey, list[str]] = {}
        self._all: frozenset[str] = frozenset()

    def follow(self, resolutions: Mapping[VIPKey, Resolution]) -> frozenset[str]:
        old, new = differing(self._resolutions, resolutions)
        self._resolutions = resolutions
        before = {key: self._by_vip.pop(key) for key in old if key in self._by_vip}
        after = {key: found for key, resolution in new.items() if (found := _hashed(resolution))}
        self._by_vip |= after
        if before != after:
            self._all = frozenset().union(*self._by_vip.values())
        return self._all


def _hashed(resolution: Resolution) -> list[str]:
    services = (service for service, _ in resolution.services)
    sticky = [service.key.address for service in services if service.scheduler in _HASH_CLIENTS or service.persistence]
    return [*sticky, *(twin.key.address for twin in resolution.twins)]


class HostFollower:
    """Applies host updates in a thread, and passes each update's errors, or none, to ``on_errors``.

    ``on_repair`` is called when something that was missing is back. For use in one trio loop.
    """

    def __init__(
        self,
        host: HostChanges,
        *,
        on_errors: Callable[[tuple[str, ...]], object],
        limiter: trio.CapacityLimiter | None,
        rng: Random,
        on_repair: Callable[[], object] = lambda: None,
    ) -> None:
        self._host = host
        self._on_errors = on_errors
        self._on_repair = on_repair
        self._limiter = limiter
        self._rng = rng
        self._done: frozenset[ServiceKey] | None = None
        self._doing: frozenset[ServiceKey] = frozenset()
        self._hashed: frozenset[str] = frozenset()
        self._groups: frozenset[PortGroup] = frozenset()
        self._next: _Update | None = None
        self._wake = trio.Event()
        self._idle = trio.Event()
        self._idle.set()
        self._failures = 0

    def announced(self) -> tuple[frozenset[ServiceKey], ...] | None:
        """Sets that together cover every service the host may be announcing; None while unknown, as at startup."""
        if self._done is None:
            return None
        return self._done, self._doing, frozenset() if self._next is None else self._next.services

    def follow(
        self,
        services: frozenset[ServiceKey],
        *,
        audit: bool,
        then: Callable[[], object],
        hashed: frozenset[str] = frozenset(),
        borrowed: frozenset[str] = frozenset(),
        groups: frozenset[PortGroup] = frozenset(),
    ) -> None:
        """Queue an update of the host to announce exactly these services; ``audit`` also repairs other programs' changes.

        ``then`` is called after the attempt, successful or not, unless a newer update replaces this one before it starts.
        """
        is_done = services is self._done or services == self._done  # with many services the first is much faster
        if (
            is_done
            and (hashed, groups) == (self._hashed, self._groups)
            and self._next is None
            and not (audit or self._failures)
        ):
            then()
            return
        self._hashed, self._groups = hashed, groups
        self._next = _Update(services, audit or (self._next is not None and self._next.audit), then, borrowed, groups)
        if self._idle.is_set():
            self._idle = trio.Event()
        self._wake.set()

    async def caught_up(self) -> None:
        """Wait until every queued update has been attempted."""
        await self._idle.wait()

    async def run(self) -> None:
        """Apply updates until cancelled. Cancellation waits for a running update."""
        last: _Update | None = None
        while True:
            with trio.move_on_after(_RETRY.wait_seconds(self._failures, self._rng) if self._failures else math.inf):
                await self._wake.wait()
            self._wake = trio.Event()
            update = self._next or last
            assert update is not None  # nothing wakes this before there is one
            self._doing = update.services
            self._host.hashed = self._hashed
            apply = partial(self.apply, update.services, audit=update.audit, borrowed=update.borrowed, groups=update.groups)
            errors, was_damaged = await trio.to_thread.run_sync(apply, limiter=self._limiter)
            if was_damaged and update.services == self._done:  # otherwise the audit has only made the edit
                self._on_repair()
            if self._failures and not errors:
                self._on_repair()
            self._failures = self._failures + 1 if errors else 0
            self._on_errors(errors)
            self._done, last = update.services, update
            if self._next is update:
                self._next = None
            update.then()
            if self._next is None:
                self._idle.set()

    def apply(
        self,
        services: Iterable[ServiceKey],
        *,
        audit: bool = False,
        borrowed: frozenset[str] = frozenset(),
        groups: frozenset[PortGroup] = frozenset(),
    ) -> tuple[tuple[str, ...], bool]:
        """Make all host calls, even if some fail. Return the errors, and whether the audit changed anything. Blocks."""
        self._host.borrowed, self._host.groups = borrowed, groups
        ordered = sorted(services, key=lambda key: key.packed)
        addresses = {key.address for key in ordered if not key.mark}
        errors: list[str] = []
        was_damaged = False
        for call in (self._host.before_ipvs, *((self._host.audit,) if audit else ()), self._host.after_ipvs):
            try:
                was_damaged |= bool(call(addresses, ordered))
            except (HostSetupError, OSError) as error:  # the namespace may have vanished
                errors.append(str(error))
        return tuple(errors), was_damaged
