"""Follows Nomad's registry over at most five connections, because an agent allows an address only 100.

1. One blocking query for the list of services says that something has changed, and the events say what. All services are read
   again after a failure, after a change without an event, and within a minute of any change.
2. Only the leader is asked. A server that has restarted replays old states, and may claim to know its leader meanwhile.
3. A token without rights gets an empty list with index 0, and a narrow one a shorter list without a warning. So a service that
   has left the list is asked for, and stays as it was if that is refused.
4. A reboot changes the addresses of allocations, and not their registrations. The events have the new ones. Where events may
   be missing, the list of allocations says which to read again.
5. While Nomad cannot be read, the state does not change at all.

Needs httpx2, from the extra ``sources``.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from math import inf
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.http_client import HttpClient, HttpError, HttpOptions, without_secrets
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import LatestState, Source, SourceError, SourceProblem, SourceState, SourceStatus, feeding
from pyminuteman.sources.nomad.answers import Allocation, Registration, Report, Service, Wanted
from pyminuteman.sources.nomad.api import Api, reason_of
from pyminuteman.sources.nomad.events import Events
from pyminuteman.sources.nomad.services import Job, Services
from pyminuteman.sources.options import SourceSpec

_WAIT_SECONDS: Final = 45.0
"""It bounds how long a stalled proxy, a lost leader or a restore goes unnoticed."""
_RETRY_SECONDS: Final = 10.0
_FIRST_EVENT_SECONDS: Final = 2.0
_STARTING_SECONDS: Final = 0.5
_AUDIT_SECONDS: Final = 60.0
_PAUSE_SECONDS: Final = 0.05
_READERS: Final = 4
_BATCH: Final = 32
"""A reading of all services takes so many at a time, so that a change need not wait for its end."""
_BACKOFF: Final = Backoff(1.0, 10.0)
_WITHOUT_EVENTS: Final = "Nomad sends none, so every change makes the source read all services"
_MORE_RIGHTS: Final = "Give the token read-job in every namespace, or set the option namespace"
_BROKER_ON: Final = "Set enable_event_broker = true on Nomad's servers, and let any proxy pass the stream"


class NomadSource:
    """A source that watches the services of one namespace, or of all."""

    def __init__(self, base_url: str, http: HttpOptions | None = None, *, namespace: str = "*", region: str = "") -> None:
        self.name = f"nomad:{without_secrets(base_url)}"
        self.status = SourceStatus(counters={"queries": 0, "readings": 0, "failures": 0, "states": 0})
        self._base_url = base_url
        self._http = http
        self._query = {"namespace": namespace}
        if region:
            self._query["region"] = region
        self._services = Services()
        self._random = Random()  # noqa: S311 - for jitter

    @asynccontextmanager
    async def states(self) -> AsyncIterator[AsyncIterator[SourceState]]:
        async with HttpClient(self._base_url, self._http) as client, feeding(partial(self._run, client)) as states:
            yield states

    async def _run(self, client: HttpClient, latest: LatestState) -> NoReturn:
        while True:
            events = Events(client, self._query)
            try:
                async with open_background() as nursery:
                    nursery.start_soon(events.follow, self._random)
                    run = _Run(Api(client, self._query, self.status), events, self._services, self.status)
                    nursery.start_soon(run.follow_allocations, latest)
                    await run.follow(latest)
            except (HttpError, SourceError) as error:
                self.status.counters["failures"] += 1
                self.status.failed(trio.current_time(), reason_of(error))
            await trio.sleep(_BACKOFF.wait_seconds(self.status.failures, self._random))


def from_spec(spec: SourceSpec) -> Source:
    """``nomad:http://127.0.0.1:4646``, with the options ``namespace``, ``region`` and those of HTTP."""
    return NomadSource(spec.url(), spec.http(), namespace=spec.text("namespace") or "*", region=spec.text("region"))


class _Run:
    """Follows Nomad until its first failure."""

    def __init__(self, api: Api, events: Events, services: Services, status: SourceStatus) -> None:
        self._api = api
        self._events = events
        self._services = services
        self._status = status
        self._index = 0
        self._namespaces: set[str] = set()
        self._backlog: list[Service] = []
        self._audit_at = inf
        self._may_have_forgotten = True
        """Whether some services have not been read since a failure or a restore."""
        self._unread: dict[Service, str] = {}
        """The services that could not be read, with the reason."""
        self._incomplete: dict[Service, str] = {}
        """Those with an allocation that could not be read."""
        self._reading = trio.Lock()
        """An event about an allocation waits until a reading is over, which may be about to add an older version of it."""

    async def follow(self, latest: LatestState) -> NoReturn:
        with trio.move_on_after(_FIRST_EVENT_SECONDS):  # the first state must say whether the token is narrow
            await self._events.has_begun.wait()
        while True:
            listed, index = await self._api.services(self._index, self._wait_seconds())
            self._may_have_forgotten |= index < self._index
            stale = await self._stale(listed, index)
            async with self._reading:
                await self._read(stale)
                await self._read_jobs()
            self._may_have_forgotten &= bool(self._backlog)
            self._index = index
            self._status.counters["states"] += latest.put(self._state())
            if self._unread:
                service = min(self._unread)
                self._status.failed(trio.current_time(), f"service {service}: {self._unread[service]}")
            else:
                self._status.good(trio.current_time())
            await trio.sleep(_PAUSE_SECONDS)

    async def follow_allocations(self, latest: LatestState) -> NoReturn:
        allocations, is_behind = self._services.allocations, False
        while True:
            with trio.move_on_after(_RETRY_SECONDS):
                await self._events.wait_for_reports()
            async with self._reading:
                changes = allocations.changes
                if is_behind or self._events.is_new or self._events.is_refused:
                    self._events.is_new = False
                    is_behind = not await self._catch_up()
                allocations.hear(self._events.take_reports())
                if self._index and changes != allocations.changes:
                    self._status.counters["states"] += latest.put(self._state())
            await trio.sleep(_PAUSE_SECONDS)

    async def _catch_up(self) -> bool:
        """Read the allocations again that have changed without an event. Return whether that has worked."""
        allocations = self._services.allocations
        known, versions = allocations.versions(), {}
        found: dict[str, Allocation] = {}

        async def read_allocation(name: str) -> None:
            if allocation := await self._api.allocation(name, allocations.known[name].namespace):
                found[name] = allocation

        with suppress(HttpError, SourceError):  # a proxy may not pass the list, or it may be too long
            versions = await self._api.versions() if known else {}
        outdated = [name for name, version in known.items() if versions.get(name) != version]
        try:
            await _for_each(outdated, read_allocation, _READERS - 1)  # the blocking query has a connection meanwhile
        except HttpError, SourceError:  # the other task reports such faults
            return False
        finally:
            allocations.read(found)
        return True

    def _wait_seconds(self) -> float:
        """Nothing but a change of a registration wakes the query."""
        if not self._index or self._backlog:
            return 0.0
        if self._services.starting():
            return _STARTING_SECONDS
        longest = _WAIT_SECONDS
        if self._unread or self._incomplete or self._events.is_refused or self._services.challenged():
            longest = _RETRY_SECONDS
        return max(_PAUSE_SECONDS, min(longest, min(self._audit_at, self._services.due) - trio.current_time()))

    async def _stale(self, listed: frozenset[Service], index: int) -> set[Service]:
        """The services to read now."""
        now, namespaces = trio.current_time(), {service.namespace for service in listed}
        has_new_namespace = not namespaces <= self._namespaces
        self._namespaces |= namespaces
        self._events.readable = min(namespaces, default=self._events.readable)
        if not self._index:
            return set(listed | self._services.registrations.keys())
        # A stream covers the namespaces that existed at its start (validateACL in nomad/event_endpoint.go).
        if has_new_namespace or index < self._index:
            self._events.reopen()
            self._audit_at = now
        elif index > self._index:
            is_explained = await self._events.explain(index)
            self._audit_at = min(self._audit_at, now + _AUDIT_SECONDS) if is_explained else now
        stale = self._events.take_changed(self._index, index) & listed
        stale |= listed ^ self._services.registrations.keys()
        stale |= self._unread.keys() | self._incomplete.keys() | self._services.starting()
        if self._events.has_missed or now >= self._audit_at:
            self._status.counters["readings"] += 1
            self._backlog = list(dict.fromkeys([*self._backlog, *sorted(listed - stale)]))
            self._audit_at, self._events.has_missed = inf, False
        stale.update(self._backlog[:_BATCH])
        del self._backlog[:_BATCH]
        return stale

    async def _read(self, stale: Iterable[Service]) -> None:
        reading: dict[Service, tuple[Registration, ...]] = {}
        allocations: dict[str, Allocation] = {}
        self._unread, self._incomplete = {}, {}
        # Purging a job deletes its allocations at once. But a Nomad that was restored or reinstalled has only forgotten them.
        unknown = Allocation(Report("lost" if self._may_have_forgotten else "complete"))

        async def read_service(service: Service) -> None:
            try:
                reading[service] = await self._api.registrations(service)
            except (HttpError, SourceError) as error:
                if isinstance(error, HttpError) and error.status != HTTPStatus.FORBIDDEN:
                    raise
                self._unread[service] = reason_of(error)

        async def read_allocation(name: str) -> None:
            try:
                allocations[name] = await self._api.allocation(name, asked[name].namespace) or unknown
            except (HttpError, SourceError) as error:
                if isinstance(error, HttpError) and error.status is None:
                    raise
                self._incomplete[asked[name]] = reason_of(error)

        await _for_each(stale, read_service)
        asked = self._services.to_ask(reading)
        await _for_each(asked, read_allocation)
        self._services.update(reading, allocations, trio.current_time())

    async def _read_jobs(self) -> None:
        jobs: dict[Job, Wanted] = {}

        async def read_job(job: Job) -> None:
            try:
                jobs[job] = await self._api.job(job.name, job.namespace) or Wanted()
            except (HttpError, SourceError) as error:  # without an answer about it, the job counts as gone
                if isinstance(error, HttpError) and error.status is None:
                    raise
                jobs[job] = Wanted()

        await _for_each(self._services.jobs_to_ask(trio.current_time()), read_job)
        self._services.update_jobs(jobs, trio.current_time())

    def _state(self) -> SourceState:
        state = self._services.state(trio.current_time())
        problems = list(state.problems)
        for reasons, outcome in (self._unread, "it stays as it was"), (self._incomplete, "its own host may not reach it"):
            problems += [SourceProblem(f"service {service}", f"{reason}; {outcome}") for service, reason in reasons.items()]
        if self._events.is_refused:
            problems.append(SourceProblem("events", f"{_WITHOUT_EVENTS}. {self._fix_for_events()}"))
        # After a restart, the VIPs of what the token cannot see must stay as well.
        is_partial = self._events.is_refused or bool(self._unread)
        return replace(state, problems=tuple(sorted(problems)), unknown=state.unknown | ({None} if is_partial else set()))

    def _fix_for_events(self) -> str:
        if self._events.is_off is None:
            return f"{_MORE_RIGHTS}. Or its event broker is off. {_BROKER_ON}"
        return f"Its event broker is off. {_BROKER_ON}" if self._events.is_off else _MORE_RIGHTS


async def _for_each[T](items: Iterable[T], read: Callable[[T], Awaitable[None]], readers: int = _READERS) -> None:
    """Read a few at a time, and raise the first error."""
    queue = iter(items)
    errors: list[HttpError | SourceError] = []

    async def reader() -> None:
        try:
            for item in queue:
                await read(item)
        except (HttpError, SourceError) as error:
            errors.append(error)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(readers):
            nursery.start_soon(reader)
    if errors:
        raise errors[0]
