"""What is known of Nomad's services, and their VIPs. Pure. Times are seconds of a monotonic clock.

1. An instance that its own client has deregistered is stopping. It is a halted backend before it goes, so that its removal is
   not held back. Its allocation tells whether that is so. The events would too, but Nomad drops them when there are many.
   If it was its VIP's last and its service has others, it first stays in use for a moment: a canary may be about to follow it.
2. The instances of a lost client may still work. They stay while their VIP has no others, for at most five minutes.
3. Nomad does not list a service without instances. Its VIPs stay for those five minutes too, so that no rival takes them.
4. IPVS bypasses its own host's port mappings, so an instance on a bridge waits until its address there is known.
5. A namespace is the principal, and the framework ``NAMESPACE.nomad``. No namespace has a dot, so no job can spell another's.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from math import inf
from typing import Final, NamedTuple

from pyminuteman.sources.base import SourceError, SourceState
from pyminuteman.sources.nomad.answers import Allocation, Registration, Service
from pyminuteman.sources.tagged_services import Instance, assemble
from pyminuteman.sources.tags import claimed_key, is_claim
from pyminuteman.vips.model import VIP

KEPT_SECONDS: Final = 300.0
_HANDOVER_SECONDS: Final = 5.0
"""At a promotion, one client stops the old instances and another changes the canary's tags, in any order."""
_HALTED_SECONDS: Final = 2.0
_MANY_HALTED_SECONDS: Final = 30.0
"""If most instances stop, a node that is busy or restarting must not miss the reason. It would hold the removal back."""

Reading = Mapping[Service, Sequence[Registration]]


class _Place(NamedTuple):
    """A backend of one VIP. ``claim`` is the tag that names the VIP."""

    service: Service
    claim: str
    address: str
    port: int


@dataclass(slots=True)
class _Gone:
    instance: Instance
    """With the claim of its place, and no other."""
    is_stopped: bool
    since: float
    halted_at: float = inf


class Services:
    """``due`` is the time at which :meth:`state` next changes."""

    def __init__(self) -> None:
        self.registrations: dict[Service, Sequence[Registration]] = {}
        self.due = inf
        self._allocations: dict[str, Allocation] = {}
        """Those whose network is known."""
        self._starting: set[str] = set()
        self._gone: dict[_Place, _Gone] = {}
        self._assembled = SourceState()
        """Its principals are still services."""
        self._state = SourceState()

    def starting(self) -> set[Service]:
        """The services with an instance that waits for its address."""
        return {
            service for service, rows in self.registrations.items() if any(row.allocation in self._starting for row in rows)
        }

    def to_ask(self, reading: Reading) -> dict[str, Service]:
        """The allocations that :meth:`update` needs, each with one of its services."""
        asked = {row.allocation: place.service for place, row in self._vanished(reading)}
        for service, rows in reading.items():
            asked |= {row.allocation: service for row in rows if row.allocation not in self._allocations}
        return asked

    def update(self, reading: Reading, allocations: Mapping[str, Allocation], now: float) -> None:
        """Take in some services. ``allocations`` has those of :meth:`to_ask` that could be read."""
        before = self.registrations, len(self._allocations), len(self._starting)
        for place, row in self._vanished(reading):
            tags = frozenset(tag for tag in row.tags if tag == place.claim or not is_claim(tag))
            is_stopped = row.allocation in allocations and not allocations[row.allocation].is_lost
            gone = self._gone[place] = _Gone(replace(self._instance(place.service, row), tags=tags), is_stopped, now)
            if row.allocation in self._starting:  # it has never been a backend, and must not become one now
                gone.is_stopped, gone.halted_at = True, now
        for name, allocation in allocations.items():
            if allocation.mappings is None:
                self._starting.add(name)
            else:
                self._starting.discard(name)
                self._allocations.setdefault(name, allocation)
        self.registrations = {service: rows for service, rows in {**self.registrations, **reading}.items() if rows}
        running = {row.allocation for rows in self.registrations.values() for row in rows}
        self._allocations = {name: allocation for name, allocation in self._allocations.items() if name in running}
        self._starting &= running
        if before != (self.registrations, len(self._allocations), len(self._starting)):
            self.due = now

    def _vanished(self, reading: Reading) -> Iterator[tuple[_Place, Registration]]:
        for service, rows in reading.items():
            present = _places(service, rows)
            for place, row in _places(service, self.registrations.get(service, ())).items():
                if place not in present:
                    yield place, row

    def _instance(self, service: Service, row: Registration) -> Instance:
        allocation = self._allocations.get(row.allocation)
        mappings = {} if allocation is None else allocation.mappings or {}
        where = f"service {service} in allocation {row.allocation[:8]}"
        return Instance(where, row.address, row.port, 1, "", row.tags, local=mappings.get((row.address, row.port), ""))

    def state(self, now: float) -> SourceState:
        if now < self.due:
            return self._state
        tags: dict[str, set[str]] = {}
        instances: dict[str, list[Instance]] = {}
        working: set[_Place] = set()
        for service, rows in self.registrations.items():
            started = [row for row in rows if row.allocation not in self._starting]
            tags[str(service)] = {tag for row in rows for tag in row.tags}
            instances[str(service)] = [self._instance(service, row) for row in started]
            working.update(_places(service, started))
        for place, listed in self._still_kept(working, now):
            tags.setdefault(str(place.service), set()).update(self._gone[place].instance.tags)
            if listed is not None:
                instances.setdefault(str(place.service), []).append(listed)
        catalog = {service: [f"minuteman.{tag}" for tag in own] for service, own in tags.items()}
        state = assemble({}, catalog, instances, with_agents=False, last=self._assembled, framework_of=_framework)
        self._assembled = state
        self._state = replace(state, vips=_of_namespaces(state.vips), rivals=_of_namespaces(state.rivals))
        return self._state

    def _still_kept(self, working: set[_Place], now: float) -> list[tuple[_Place, Instance | None]]:
        """Forget what has gone for good. Return the rest, each with its instance if that is still listed."""
        served = {(place.service, place.claim) for place in working}
        in_namespace = {(service.namespace, claim) for service, claim in served}
        stopping = sum(gone.is_stopped and now < gone.since + _MANY_HALTED_SECONDS for gone in self._gone.values())
        halted_seconds = _MANY_HALTED_SECONDS if stopping > max(1, len(working)) else _HALTED_SECONDS
        kept: list[tuple[_Place, Instance | None]] = []
        self.due = inf
        for place, gone in list(self._gone.items()):
            has_successor = (place.service.namespace, place.claim) in in_namespace
            has_moved = has_successor and (place.service, place.claim) not in served  # as when a service is renamed
            may_get_successor = not has_successor and place.service in self.registrations
            listed: Instance | None = gone.instance
            if place in working or has_moved:
                until = now
            elif not gone.is_stopped:
                until = now if has_successor else gone.since + KEPT_SECONDS
            elif may_get_successor and gone.halted_at == inf and now < gone.since + _HANDOVER_SECONDS:
                until = gone.since + _HANDOVER_SECONDS
            else:
                gone.halted_at = min(gone.halted_at, now)
                until = gone.halted_at + halted_seconds
                # Without its settings, which must not count against those of its successors.
                listed = replace(gone.instance, weight=0, is_halted=True, tags=frozenset({place.claim}))
                if until <= now and not has_successor:
                    listed, until = None, gone.since + KEPT_SECONDS
            if now < until:
                kept.append((place, listed))
                self.due = min(self.due, until)
            else:
                del self._gone[place]
        return kept


def _places(service: Service, rows: Iterable[Registration]) -> dict[_Place, Registration]:
    return {_Place(service, tag, row.address, row.port): row for row in rows for tag in row.tags if _names_a_vip(tag)}


@lru_cache(maxsize=1 << 16)
def _names_a_vip(tag: str) -> bool:
    """A tag with a mistake is not kept, or its problem would outlast its correction."""
    try:
        claimed_key(tag)
    except SourceError:
        return False
    return True


def _namespace(service: str) -> str:
    return service.partition("/")[0]


def _framework(service: str) -> str:
    return f"{_namespace(service)}.nomad"


def _of_namespaces(vips: Iterable[VIP]) -> tuple[VIP, ...]:
    return tuple(replace(vip, principal=_namespace(vip.principal)) for vip in vips)
