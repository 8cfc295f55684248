"""VIPs from services registered in Consul (docs/sources/consul.md).

1. The first state waits until the catalog and every watched service have been read. After that, anything unreadable or hidden
   by ACLs keeps its last value, and :attr:`ConsulSource.status` reports the failure.
2. The catalog and each service have one blocking query each, limited to one request per ``pause_seconds`` (burst of two) so
   that a fast-moving index does not overload Consul.
3. After a failure, or an index that is missing or goes back, the next query does not block.
4. Unchanged responses are not parsed: Consul also answers when only other services have changed.
5. Any server may answer (``stale``), so no leader is needed. A response older than an earlier one is discarded, and the leader
   is queried instead.
6. The answers of a server without a leader are used, but the source counts as failing.
7. A query that has missed a change is found within a minute (:mod:`pyminuteman.sources.consul.audit`).

Needs httpx2, from the extra ``sources``.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Final, NoReturn
from urllib.parse import quote

import trio

from pyminuteman.http_client import HttpClient, HttpOptions, without_secrets
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import LatestState, Source, SourceProblem, SourceState, SourceStatus, feeding
from pyminuteman.sources.consul.answers import (
    VisibleInstances,
    is_sidecar,
    read_catalog,
    read_failing,
    read_halted,
    read_instances,
)
from pyminuteman.sources.consul.audit import audit
from pyminuteman.sources.consul.halted import HaltedInstances
from pyminuteman.sources.consul.options import CONSISTENCIES, WAIT_MAX_SECONDS, ConsulOptions
from pyminuteman.sources.consul.queries import Queries, Query
from pyminuteman.sources.host_names.address_cache import HostAddresses
from pyminuteman.sources.host_names.this_host import ThisHost
from pyminuteman.sources.options import SourceSpec
from pyminuteman.sources.results import Results
from pyminuteman.sources.tagged_services import assemble
from pyminuteman.sources.tags import is_claimed

SERVICES_MAX: Final = 128
"""Limit on watched services: each holds a connection, and an agent allows 200 per client (http_max_conns_per_client)."""
_CATALOG: Final = "catalog"
_NO_SIDECARS: Final = {"filter": 'ServiceKind != "connect-proxy"'}
"""Older versions ignore the filter; :func:`~pyminuteman.sources.consul.answers.is_sidecar` covers them."""
_SEES_NONE: Final = "the token sees no service that claims a VIP, but some services are hidden from it; it needs service:read"
_SEES_SOME: Final = (
    "the token may not see all of its instances, so the known ones are kept; it needs service:read and node:read"
)
_PARTIAL_WAIT_SECONDS: Final = 30.0
"""Shorter wait while results are filtered: restoring the token's permissions does not wake a blocking query."""
BACKOFF: Final = Backoff(1.0, 60.0)


class ConsulSource:
    """A source that watches Consul services."""

    def __init__(
        self,
        base_url: str,
        options: ConsulOptions | None = None,
        http: HttpOptions | None = None,
        *,
        random: Random | None = None,
        backoff: Backoff = BACKOFF,
    ) -> None:
        """Configure the source for a URL such as ``http://127.0.0.1:8500``, without connecting.

        A token goes into ``http.token_file``; it needs ``service:read`` and ``node:read``.
        """
        self.options = ConsulOptions() if options is None else options
        self._base_url = base_url
        self._http = http
        self._random = Random() if random is None else random  # noqa: S311 - for jitter
        self._backoff = backoff
        self.lists_halted = False
        """Internal. A node sets it: see :mod:`pyminuteman.sources.consul.halted`."""
        self.name_context = ThisHost()
        self._memory = _Memory(HostAddresses(deadline_seconds=3, interpret=self.name_context.replace_own))
        self.status = SourceStatus(
            counters={"queries": 0, "unchanged": 0, "index_resets": 0, "failures": 0, "states": 0, "services": 0}
        )
        self.name = f"consul:{without_secrets(base_url)}"

    @asynccontextmanager
    async def states(self) -> AsyncIterator[AsyncIterator[SourceState]]:
        """Complete states, each only when it differs from the one before.

        Raises:
            ConfigurationError: The URL or a TLS file is invalid.
        """
        async with HttpClient(self._base_url, self._http) as client:
            queries = Queries(client, self.options, self.status, self._random, self._backoff)
            run = _Run(self.options, self.status, queries, self._memory, lists_halted=self.lists_halted)
            async with feeding(partial(run.run, client.options.token_file)) as states:
                yield states


def from_spec(spec: SourceSpec) -> Source:
    """``consul:http://127.0.0.1:8500?services=web=tcp://198.18.0.1:80,dns=udp://dns:53``.

    Options: the common HTTP ones, ``services``, ``tags``, ``critical`` and ``warning`` (``leave-out`` or ``keep``), ``agents``,
    ``datacenter``, ``wait`` and ``consistency``. See :class:`ConsulOptions`.
    """
    services: dict[str, str] = {}
    for text in filter(None, map(str.strip, spec.text("services").split(","))):
        name, equals, vip = map(str.strip, text.partition("="))
        if not (name and equals and vip) or name in services:
            raise spec.fail("services", f"{text!r:.60} does not have the form NAME=tcp://ADDRESS:PORT, or repeats a name")
        services[name] = vip
    options = ConsulOptions(
        services=services,
        tags=spec.switch("tags", default=True),
        datacenter=spec.text("datacenter"),
        keep_critical=spec.choice("critical", ("leave-out", "keep")) == "keep",
        keep_warning=spec.choice("warning", ("leave-out", "keep")) == "keep",
        with_agents=spec.switch("agents"),
        wait_seconds=spec.seconds("wait", ConsulOptions().wait_seconds, 1.0, WAIT_MAX_SECONDS),
        consistency=spec.choice("consistency", CONSISTENCIES),
    )
    return ConsulSource(spec.url(), options, spec.http())


@dataclass(slots=True)
class _Memory:
    """State that survives reopening the source."""

    host_names: HostAddresses
    catalog: dict[str, frozenset[str]] = field(default_factory=dict)
    seen: dict[str, VisibleInstances] = field(default_factory=dict)
    sidecars: set[str] = field(default_factory=set)
    """Services in the catalog that are proxies for others; their tags are ignored."""
    last: SourceState = field(default_factory=SourceState)


class _Run:
    """The tasks and state of one ``states()`` context."""

    def __init__(
        self, options: ConsulOptions, status: SourceStatus, queries: Queries, memory: _Memory, *, lists_halted: bool
    ) -> None:
        self._lists_halted = lists_halted
        self._halted = HaltedInstances()
        self._results = Results()
        self._options = options
        self._documents = options.documents()
        self._status = status
        self._queries = queries
        self._memory = memory
        self._hidden: set[str] = set()
        """Services that left the catalog but may only be hidden by ACLs."""
        self._read: set[str] = set()
        self._watched: dict[str, trio.CancelScope] = {}
        self._left_out: list[str] = []
        self._partial: dict[str, str] = {}
        """Queries whose results are filtered by ACLs, with the message to report."""
        self._lost: set[str] = set()
        """The subset where filtering hides everything, or something that was visible before."""
        self._wakeup = trio.Event()
        self._is_changed = False
        self._has_catalog = not options.tags
        self._is_complete = False

    async def run(self, token_file: Path | None, latest: LatestState) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(audit, self._queries, token_file, self._wake)
            self._update_watches(nursery)
            if self._options.tags:
                nursery.start_soon(self._follow_catalog, nursery)
            nursery.start_soon(self._follow_names)
            await self._build(latest)

    # -- queries --

    async def _follow_catalog(self, nursery: trio.Nursery) -> None:
        def take(answer: object, is_whole: bool | None) -> bool:
            catalog = read_catalog(answer)
            missing = {name for name in self._watched if name in self._memory.catalog.keys() - catalog.keys()}
            hidden = set() if is_whole else missing
            # Query these again at once: only their own responses distinguish hidden from deleted.
            for name in hidden - self._hidden:
                self._watched.pop(name).cancel()
            self._memory.catalog = catalog | {name: self._memory.catalog[name] for name in hidden}
            self._memory.sidecars &= catalog.keys()
            self._hidden = hidden
            self._has_catalog = self._is_changed = True
            self._update_watches(nursery)
            is_blind = not is_whole and not self._watched  # a narrow token always gets filtered results
            self._set_partial(_CATALOG, _SEES_NONE if is_blind else "", is_lost=is_blind)
            return True

        query = Query("/v1/catalog/services", self._options.wait_seconds, _NO_SIDECARS)
        await self._queries.follow(_CATALOG, lambda: query, take, self._wake)

    async def _follow_service(self, name: str, scope: trio.CancelScope, nursery: trio.Nursery) -> None:
        what, worst = f"service {name}", self._options.worst_state

        def ask() -> Query:
            path, wait = f"/v1/health/service/{quote(name, safe='')}", self._options.wait_seconds
            if what in self._partial:  # include failing instances, or they would look hidden
                return Query(path, min(wait, _PARTIAL_WAIT_SECONDS))
            if self._lists_halted:
                return Query(path, wait)
            # The first query is unfiltered, to recognise a sidecar even if none of its instances passes.
            return Query(path, wait, {"passing": "true"} if worst == "passing" and name in self._read else {})

        def take(answer: object, is_whole: bool | None) -> bool:
            instances, problems = read_instances(answer)
            if name not in self._documents and is_sidecar(answer):
                self._memory.sidecars.add(name)
                self._is_changed = True
                self._update_watches(nursery)
                return True
            was_partial = what in self._partial
            failing = read_failing(answer, worst)
            failing_tags = [instance.tags for instance in instances if instance.where in failing]
            halted = read_halted(answer) if self._lists_halted else frozenset()
            instances = [instance._replace(is_halted=True) if instance.where in halted else instance for instance in instances]
            instances = [instance for instance in instances if instance.is_halted or instance.where not in failing]
            problems = [instance for instance in problems if instance.where not in failing]
            before = self._memory.seen.get(name, VisibleInstances())
            if is_whole is None and (not before.is_whole or before.misses(instances)):
                return False
            if is_whole is False and not was_partial:
                self._partial[what] = _SEES_SOME
                return False
            seen = before.followed_by(instances, problems, failing, is_whole=is_whole is not False)
            self._set_partial(what, "" if seen.is_whole else _SEES_SOME, is_lost=seen.has_lost)
            self._memory.seen[name] = replace(seen, failing_tags=tuple(failing_tags))
            self._read.add(name)
            self._is_changed = True
            if seen.is_whole and not instances and name in self._hidden:
                self._hidden.discard(name)
                del self._memory.catalog[name]
                self._update_watches(nursery)
            return True

        with scope:
            await self._queries.follow(what, ask, take, self._wake)

    async def _follow_names(self) -> None:
        def changed() -> None:
            self._is_changed = True
            self._wake()

        await self._memory.host_names.keep_fresh(changed)

    def _update_watches(self, nursery: trio.Nursery) -> None:
        sidecars = self._memory.sidecars
        claiming = sorted(name for name, tags in self._memory.catalog.items() if is_claimed(tags) and name not in sidecars)
        wanted = list(dict.fromkeys([*sorted(self._documents), *claiming]))
        self._left_out, wanted = wanted[SERVICES_MAX:], wanted[:SERVICES_MAX]
        for name in self._watched.keys() - set(wanted):
            self._watched.pop(name).cancel()
            self._read.discard(name)
            self._queries.failing.pop(f"service {name}", None)
            self._set_partial(f"service {name}", "", is_lost=False)
        self._memory.seen = {name: seen for name, seen in self._memory.seen.items() if name in wanted}
        for name in wanted:
            if name not in self._watched:
                self._watched[name] = trio.CancelScope()
                nursery.start_soon(self._follow_service, name, self._watched[name], nursery)
        self._status.counters["services"] = len(self._watched)

    def _set_partial(self, what: str, reason: str, *, is_lost: bool) -> None:
        """Record that ACLs filter a query's results; an empty reason clears this."""
        self._partial.pop(what, None)
        self._lost.discard(what)
        if reason:
            self._partial[what] = reason
        if is_lost:
            self._lost.add(what)
            self._status.failed(trio.current_time(), f"{what}: {reason}")

    def _wake(self) -> None:
        self._wakeup.set()

    # -- states --

    async def _build(self, latest: LatestState) -> NoReturn:
        while True:
            with trio.move_on_at(self._halted.due):
                await self._wakeup.wait()
            self._is_changed |= trio.current_time() >= self._halted.due
            self._wakeup = trio.Event()
            # A service that appears later and cannot be read does not block the others.
            self._is_complete |= self._has_catalog and self._watched.keys() <= self._read
            if self._is_complete and self._is_changed:
                self._is_changed = False
                names = (name for seen in self._listed().values() for name in seen.names)
                self._memory.last = self._state(await self._memory.host_names.look_up(names))
                self._status.counters["states"] += latest.put(self._memory.last)
            reasons = [*(f"{what}: {self._partial[what]}" for what in sorted(self._lost)), *self._queries.failing.values()]
            if reasons:
                self._status.reason = reasons[-1]
            elif self._is_complete:
                self._status.good(trio.current_time())
            await trio.sleep(self._options.settle_seconds)

    def _listed(self) -> dict[str, VisibleInstances]:
        if self._options.keep_critical:
            return self._memory.seen
        return self._halted.prune(self._memory.seen, self._memory.last.vips, trio.current_time())

    def _state(self, addresses: dict[str, str]) -> SourceState:
        self._results.next_round()
        seen = {
            name: self._results.of(name, VisibleInstances.at, seen, {host: addresses.get(host) for host in seen.names})
            for name, seen in self._listed().items()
            if name in self._read
        }
        state = assemble(
            {name: document for name, document in self._documents.items() if name in seen},
            {name: tags for name, tags in self._memory.catalog.items() if name in seen},
            {name: service.instances for name, service in seen.items()},
            with_agents=self._options.with_agents,
            last=self._memory.last,
            failing={name: service.failing_tags for name, service in seen.items()},
            hidden={name for name, service in seen.items() if not service.is_whole},
            results=self._results,
        )
        problems = [*state.problems, *(problem for service in seen.values() for problem in service.problems)]
        reason = f"only {SERVICES_MAX} services are watched: first those in the option services, then others in name order"
        problems += [SourceProblem(f"service {name}", reason) for name in self._left_out]
        problems += [SourceProblem(what, reason) for what, reason in self._partial.items()]
        unknown = state.unknown | ({None} if _CATALOG in self._lost else set())
        return replace(SourceState.of(state.vips, problems, unknown), rivals=state.rivals, holder_wins=state.holder_wins)
