"""Deletes the conntrack entries of :mod:`~pyminuteman.controller.kernel.stranded_flows`: the task and its I/O."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman.controller.kernel.problems import Problems
from pyminuteman.controller.kernel.stranded_flows import Search, searches, services_to_search
from pyminuteman.controller.kernel.sync_steps import SyncResult
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.findings import StepStatus
from pyminuteman.host.kernel_calls.conntrack import delete_flows, find_flows
from pyminuteman.host.kernel_calls.nfnetlink import Flow
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.sources.backoff import Backoff

_STEP: Final = "stranded flows"
_RETRY: Final = Backoff(first_seconds=0.5, most_seconds=60.0)
_ANSWER_SECONDS: Final = 0.25
"""The round trip to a distant backend."""


class FlowSweeper:
    """Follows the reconciler of one network namespace. ``name`` is empty for the host's own."""

    def __init__(
        self,
        tell: Callable[[str], object],
        *,
        name: str = "",
        netns: str | None = None,
        limiter: trio.CapacityLimiter | None = None,
    ) -> None:
        self._tell, self._netns, self._limiter = tell, netns, limiter
        self._problems = Problems(name)
        self._last: SyncResult | None = None
        self._awaiting_host: frozenset[ServiceKey] = frozenset()
        self._due: frozenset[ServiceKey] = frozenset()
        self._wake = trio.Event()

    def status(self) -> list[StepStatus]:
        return self._problems.status()

    def note_sync(self, done: SyncResult, *, ends_failure: bool) -> None:
        """Note what the kernel's table has now. A failed sync may have restored services without reporting them."""
        self._awaiting_host |= services_to_search(None if ends_failure else self._last, done)
        self._awaiting_host &= done.served
        self._last = done

    def note_announced(self, served: frozenset[ServiceKey]) -> None:
        """Note that the host has the addresses and rules of these services. Before that, a flow would be stranded again."""
        self._search_soon(self._awaiting_host & served)
        self._awaiting_host -= served

    def note_repair(self) -> None:
        """Note that rules or addresses which were missing are back."""
        if self._last is not None:
            self._search_soon(self._last.served)

    def _search_soon(self, services: frozenset[ServiceKey]) -> None:
        if services:
            self._due |= services
            self._wake.set()

    async def run(self) -> NoReturn:
        """Run until cancelled."""
        failures, rng = 0, Random()  # noqa: S311 - jitter, no secret
        while True:
            await self._wake.wait()
            assert self._last is not None  # nothing is due before the first sync
            services = self._due & self._last.served
            self._due, self._wake = frozenset(), trio.Event()
            try:
                plan = partial(searches, self._last.table, services, self._last.groups)
                await self._sweep(await trio.to_thread.run_sync(plan, limiter=self._limiter))
            except HostSetupError as error:
                failures += 1
                if reason := self._problems.note(_STEP, error):
                    self._tell(f"{_STEP}: {reason}")
                await trio.sleep(_RETRY.wait_seconds(failures, rng))
                self._search_soon(services)
            else:
                failures = 0
                self._problems.clear(_STEP)

    async def _sweep(self, work: list[Search]) -> None:
        doubtful: list[Flow] = []
        for search in work:
            doubtful += await trio.to_thread.run_sync(self._search, search, limiter=self._limiter)
        if doubtful:
            # Some flows work without masquerading. A deletion would lose the reply that is on its way to one of them.
            await trio.sleep(_ANSWER_SECONDS)
            delete = partial(delete_flows, doubtful, unanswered=True, netns=self._netns)
            await trio.to_thread.run_sync(delete, limiter=self._limiter)

    def _search(self, search: Search) -> list[Flow]:
        """Delete the flows that are certainly stranded, and return those that a reply may still clear. Blocks."""
        is_tcp = search.protocol is Protocol.TCP  # a connection that has had a reply cannot be moved
        flows = find_flows(
            search.family, search.protocol, search.may_be_stranded, search.targets(), unanswered=is_tcp, netns=self._netns
        )
        if is_tcp:
            return flows
        delete_flows(filter(search.has_missed_service, flows), unanswered=False, netns=self._netns)
        return [flow for flow in flows if not search.has_missed_service(flow)]
