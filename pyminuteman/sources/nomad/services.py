"""What is known of Nomad's services, and their VIPs. Pure. Times are seconds of a monotonic clock.

1. An instance that its own client has deregistered is stopping. It is a halted backend before it goes, so that its removal is
   not held back. Its allocation tells whether that is so. The events would too, but Nomad drops them when there are many.
   If it was its VIP's last and its service has others, it first stays in use for a moment: a canary may be about to follow it.
2. The instances of a lost client may still work. They stay while their VIP has no others, for at most five minutes.
3. Nomad does not list a service without instances. Its VIPs stay for those five minutes too, so that no rival takes them.
   They stay longer while their job asks for them, so that its clients are refused and counted.
4. Another service of the namespace gets a VIP at once if the job that had it no longer asks for it, and otherwise after those
   five minutes.
5. A namespace is the principal, and the framework ``NAMESPACE.nomad``. No namespace has a dot, so no job can spell another's.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import chain
from math import inf
from typing import Final, NamedTuple

from pyminuteman.sources.base import SourceError, SourceState
from pyminuteman.sources.instances import Instance
from pyminuteman.sources.nomad.allocations import Allocations, locate
from pyminuteman.sources.nomad.answers import Allocation, Registration, Service, Wanted
from pyminuteman.sources.nomad.located import Located, instance_at, locate_all, tags_of
from pyminuteman.sources.results import Results
from pyminuteman.sources.tagged_services import assemble
from pyminuteman.sources.tags import claimed_key, is_claim
from pyminuteman.vips.model import VIP, VIPKey

KEPT_SECONDS: Final = 300.0
_REVIEW_SECONDS: Final = 60.0
"""A VIP's job is asked so long before the VIP would go. The source's blocking query ends more often."""
_HANDOVER_SECONDS: Final = 5.0
"""At a promotion, one client stops the old instances and another changes the canary's tags, in any order."""
_HALTED_SECONDS: Final = 2.0
_MANY_HALTED_SECONDS: Final = 30.0
"""If most instances stop, a node that is busy or restarting must not miss the reason. It would hold the removal back."""

Reading = Mapping[Service, Sequence[Registration]]


class Job(NamedTuple):
    """The key of a job."""

    namespace: str
    name: str


class _Place(NamedTuple):
    """A backend of one VIP, as it is registered. ``claim`` is the tag that names the VIP."""

    service: Service
    claim: str
    allocation: str
    address: str
    port: int


@dataclass(slots=True)
class _Gone:
    row: Registration
    """With the claim of its place, and no other."""
    is_stopped: bool
    since: float
    kept_until: float
    review_at: float
    halted_at: float = inf
    is_wanted: bool = False
    """Whether its job still asks for the VIP. That is found out if another service waits for it, and at ``review_at``."""


class Services:
    """``due`` is the time at which :meth:`state` next changes by itself."""

    def __init__(self) -> None:
        self.registrations: dict[Service, Sequence[Registration]] = {}
        """The instances that ask for a VIP."""
        self.allocations = Allocations()
        self.due = inf
        self._changes_seen = 0
        self._results = Results()
        self._tags: dict[Service, frozenset[str]] = {}
        self._gone: dict[_Place, _Gone] = {}
        self._inhabited: set[Service] = set()
        """The services that had any instance when they were last read. A canary's tags need not ask for a VIP."""
        self._assembled = SourceState()
        """Its principals are still services."""
        self._state = SourceState()

    def starting(self) -> set[Service]:
        """The services with an instance that waits for its address."""
        waiting = self.allocations.starting
        if not waiting:
            return set()
        return {service for service, rows in self.registrations.items() if any(row.allocation in waiting for row in rows)}

    def to_ask(self, reading: Reading) -> dict[str, Service]:
        """The allocations that :meth:`update` needs, each with one of its services."""
        reading = _claiming(reading)
        asked = {row.allocation: place.service for place, row in self._vanished(reading)}
        for service, rows in reading.items():
            before = set(self.registrations.get(service, ()))  # an update in place may have changed the job
            for row in rows:
                is_known = row in before and row.allocation in self.allocations.known
                if not is_known or row.allocation in self.allocations.starting:
                    asked[row.allocation] = service
        return asked

    def update(self, reading: Reading, allocations: Mapping[str, Allocation], now: float) -> None:
        """Take in some services. ``allocations`` has those of :meth:`to_ask` that could be read."""
        before = self.registrations, self._inhabited
        inhabited = (self._inhabited - reading.keys()) | {service for service, rows in reading.items() if rows}
        reading, kept_until = _claiming(reading), now + KEPT_SECONDS
        for place, row in self._vanished(reading):
            tags = frozenset(tag for tag in row.tags if tag == place.claim or not is_claim(tag))
            is_stopped = row.allocation in allocations and not allocations[row.allocation].report.is_lost
            gone = self._gone[place] = _Gone(row._replace(tags=tags), is_stopped, now, kept_until, kept_until - _REVIEW_SECONDS)
            if row.allocation in self.allocations.starting:  # it has never been a backend, and must not become one now
                gone.is_stopped, gone.halted_at = True, now
        self.registrations = {service: rows for service, rows in {**self.registrations, **reading}.items() if rows}
        self._tags = {key: tags_of(rows) if key in reading else self._tags[key] for key, rows in self.registrations.items()}
        self._inhabited = inhabited & (self.registrations.keys() | {place.service for place in self._gone})
        self.allocations.read(allocations)
        running = {row.allocation for rows in self.registrations.values() for row in rows}
        self.allocations.keep_only(running | {place.allocation for place in self._gone})
        if before != (self.registrations, self._inhabited):
            self.due = now

    def _vanished(self, reading: Reading) -> Iterator[tuple[_Place, Registration]]:
        for service, rows in reading.items():
            before = self.registrations.get(service, ())
            differing = set(before).difference(rows)
            allocations = {row.allocation for row in differing}
            present = _places(service, (row for row in rows if row.allocation in allocations))
            for place, row in _places(service, filter(differing.__contains__, before)).items():
                if place not in present:
                    yield place, row

    def challenged(self) -> set[Job]:
        """The jobs without an instance for a VIP that another service of their namespace asks for."""
        if not self._gone:
            return set()
        claimants: dict[tuple[str, str], set[Service]] = {}
        for service, tags in self._tags.items():
            for tag in tags:
                claimants.setdefault((service.namespace, tag), set()).add(service)
        return {
            Job(place.service.namespace, gone.row.job)
            for place, gone in self._gone.items()
            if claimants.get((place.service.namespace, place.claim), set()) - {place.service}
        }

    def jobs_to_ask(self, now: float) -> set[Job]:
        """The jobs that :meth:`update_jobs` needs."""
        due = {Job(place.service.namespace, gone.row.job) for place, gone in self._gone.items() if now >= gone.review_at}
        return due | self.challenged()

    def update_jobs(self, jobs: Mapping[Job, Wanted], now: float) -> None:
        """Take in some jobs, each with the services and tags that it should run."""
        for place, gone in self._gone.items():
            wanted = jobs.get(Job(place.service.namespace, gone.row.job))
            if wanted is None:
                continue
            is_wanted = wanted.has(place.service.name, place.claim) and not self._is_renamed(place, gone.row.job)
            if is_wanted != gone.is_wanted:
                gone.is_wanted, self.due = is_wanted, now
            if now < gone.review_at:
                continue
            gone.review_at = inf
            if is_wanted:
                gone.kept_until, gone.review_at = now + KEPT_SECONDS, now + KEPT_SECONDS - _REVIEW_SECONDS

    def _is_renamed(self, place: _Place, job: str) -> bool:
        """Whether another service of the same job has the tag now."""
        namespace = place.service.namespace
        others = (rows for key, rows in self.registrations.items() if key.namespace == namespace and key != place.service)
        return any(row.job == job and place.claim in row.tags for rows in others for row in rows)

    def state(self, now: float) -> SourceState:
        if now < self.due and self._changes_seen == self.allocations.changes:
            return self._state
        self._changes_seen = self.allocations.changes
        self._results.next_round()
        located, ambiguous = locate_all(self.registrations, self.allocations, self._results)
        tags = {str(service): set(own.tags) for service, own in located.items()}
        instances = {str(service): list(own.instances) for service, own in located.items()}
        for place, listed in self._still_kept(located, ambiguous, now):
            tags.setdefault(str(place.service), set()).update(self._gone[place].row.tags)
            if listed is not None:
                instances.setdefault(str(place.service), []).append(listed)
        state = self._assembled = assemble(
            {},
            {service: [f"minuteman.{tag}" for tag in own] for service, own in tags.items()},
            instances,
            with_agents=False,
            last=self._assembled,
            framework_of=_framework,
            seniority={str(service): own.job_index for service, own in located.items()},
            results=self._results,
        )
        problems = tuple(sorted((*state.problems, *(problem for own in located.values() for problem in own.refused))))
        vips, rivals = self._of_namespaces(state.vips), self._of_namespaces(state.rivals)
        self._state = replace(state, vips=vips, rivals=rivals, problems=problems)
        return self._state

    def _of_namespaces(self, vips: Iterable[VIP]) -> tuple[VIP, ...]:
        return tuple(self._results.of((vip.principal, vip.key), _of_namespace, vip) for vip in vips)

    def _still_kept(
        self, located: Mapping[Service, Located], ambiguous: Container[str], now: float
    ) -> list[tuple[_Place, Instance | None]]:
        """Forget the places whose time is over. Return the others, each with its instance if that is still listed."""
        served = {
            (service, tag): endpoints
            for service, own in located.items()
            for tag, endpoints in own.endpoints.items()
            if _claimed(tag, service.namespace)
        }
        taken: set[tuple[Service, str, tuple[str, int]]] = set()
        in_namespace = {(service.namespace, claim) for service, claim in served}
        in_use = {_claimed(claim, namespace) for namespace, claim in in_namespace}
        stopping = sum(gone.is_stopped and now < gone.since + _MANY_HALTED_SECONDS for gone in self._gone.values())
        halted_seconds = _MANY_HALTED_SECONDS if stopping > max(1, sum(map(len, served.values()))) else _HALTED_SECONDS
        kept: list[tuple[_Place, Instance | None]] = []
        self.due = inf
        for place, gone in reversed(list(self._gone.items())):  # of two at one endpoint, the later counts
            has_successor = (place.service, place.claim) in served
            has_moved = not has_successor and not gone.is_wanted and (place.service.namespace, place.claim) in in_namespace
            may_get_successor = not has_successor and place.service in self._inhabited
            listed = self._last_instance(place, ambiguous)
            endpoint = (place.address, place.port) if listed is None else (listed.address, listed.port)
            at = place.service, place.claim, endpoint
            is_taken = at in taken or endpoint in served.get((place.service, place.claim), ())
            if is_taken or has_moved:
                until = now
            elif now >= gone.since + KEPT_SECONDS:
                listed, until = None, now if _key_of(place) in in_use else gone.kept_until
                in_use.add(_key_of(place))  # one place is enough to keep it
            elif not gone.is_stopped:
                until = now if has_successor else gone.since + KEPT_SECONDS
            elif may_get_successor and gone.halted_at == inf and now < gone.since + _HANDOVER_SECONDS:
                until = gone.since + _HANDOVER_SECONDS
            else:
                gone.halted_at = min(gone.halted_at, now)
                until = gone.halted_at + halted_seconds
                if until <= now and not has_successor:
                    listed, until = None, gone.since + KEPT_SECONDS
                elif listed is not None:  # without its settings, which must not count against those of its successors
                    listed = listed._replace(weight=0, is_halted=True, tags=frozenset({place.claim}))
            if now < until:
                taken.add(at)
                kept.append((place, listed))
                self.due = min(self.due, until)
            else:
                del self._gone[place]
        return kept[::-1]

    def _last_instance(self, place: _Place, ambiguous: Container[str]) -> Instance | None:
        row, allocation = self._gone[place].row, self.allocations.known.get(place.allocation)
        endpoint = locate(
            row, allocation, ambiguous, self.allocations.takers_on([allocation.report.node] if allocation else ())
        )
        return None if isinstance(endpoint, str) else instance_at(place.service, row, endpoint)


def _key_of(place: _Place) -> VIPKey | None:
    return _claimed(place.claim, place.service.namespace)


def _claiming(reading: Reading) -> Reading:
    claims = set(filter(is_claim, chain.from_iterable(map(tags_of, reading.values()))))
    return {service: tuple(row for row in rows if not claims.isdisjoint(row.tags)) for service, rows in reading.items()}


def _places(service: Service, rows: Iterable[Registration]) -> dict[_Place, Registration]:
    claims = ((row, tag) for row in rows for tag in row.tags if _claimed(tag, service.namespace))
    return {_Place(service, tag, row.allocation, row.address, row.port): row for row, tag in claims}


@lru_cache(maxsize=1 << 16)
def _claimed(tag: str, namespace: str) -> VIPKey | None:
    """None for a tag with a mistake. That is not kept, or its problem would outlast its correction."""
    try:
        return claimed_key(tag, _framework(namespace))
    except SourceError:
        return None


def _namespace(service: str) -> str:
    return service.partition("/")[0]


def _framework(service: str) -> str:
    return f"{_namespace(service)}.nomad"


def _of_namespace(vip: VIP) -> VIP:
    return replace(vip, principal=_namespace(vip.principal), service=vip.principal)
