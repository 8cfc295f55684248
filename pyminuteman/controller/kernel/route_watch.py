"""Has the source addresses of the packet filter follow the host's routes: see :mod:`pyminuteman.host.filter.sources`.

1. The rules follow a change at once. While changes go on, each round is followed by a rest.
2. Open flows follow a few seconds later, so that a tunnel's restart moves none.
3. Whatever fails is repeated with back-off.
"""

import socket
from collections.abc import Callable
from functools import partial
from math import inf
from random import Random
from typing import Final, NoReturn, Protocol

import trio

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.sets import Listed
from pyminuteman.host.filter.source_rules import Reading, SourceRules
from pyminuteman.host.interfaces.route_map import watch_routing
from pyminuteman.host.kernel_calls.netlink import receive_all
from pyminuteman.host.lost_sources import LostSources
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.sources.backoff import Backoff

_REST_FACTOR: Final = 4
"""The rest after a round is so many times as long as the round."""
_REST_MAX_SECONDS: Final = 5.0
_RETRY: Final = Backoff(first_seconds=0.5, most_seconds=5.0)
_RETRY_FLOWS: Final = Backoff(first_seconds=1.0, most_seconds=60.0)
_RETURN_SECONDS: Final = 3.0
"""A route or an address that returns within this time keeps its UDP flows."""


class RoutedFilter(Protocol):
    """Whoever keeps the packet filter of a namespace."""

    def source_rules(self) -> SourceRules:
        """Its sources. This never blocks."""

    def write_sources(self) -> None:
        """Bring the rules in line with them."""

    def masqueraded(self) -> Listed:
        """The services that the rules masquerade."""


async def watch_routes(keeper: RoutedFilter, tell: Callable[[str], object]) -> NoReturn:
    """Run until cancelled. The tunnels are then masqueraded again, which follows a new address without a daemon."""
    watcher = _Watcher(keeper, tell)
    try:
        await watcher.run()
    finally:
        with trio.CancelScope(shield=True):  # the tools have a time limit
            await trio.to_thread.run_sync(watcher.leave)


class _Watcher:
    def __init__(self, keeper: RoutedFilter, tell: Callable[[str], object]) -> None:
        self._keeper, self._rules, self._tell = keeper, keeper.source_rules(), tell
        self._watch: socket.socket | None = None
        self._reading: Reading | None = None
        self._lost = LostSources()
        self._rng = Random()  # noqa: S311 - jitter, no secret
        self._flow_failures = 0
        self._moved_at = trio.current_time()  # a route may have changed before this process began
        self._forget_at = self._moved_at + _RETURN_SECONDS

    async def run(self) -> NoReturn:
        failures, told = 0, ""
        while True:
            began = trio.current_time()
            if await trio.to_thread.run_sync(self._follow):
                self._moved_at = min(self._moved_at, began)
                # Changes that never stop must not put it off for good.
                self._forget_at = min(began, self._moved_at + _RETURN_SECONDS) + _RETURN_SECONDS
            rest_seconds = min(_REST_MAX_SECONDS, _REST_FACTOR * (trio.current_time() - began))
            if told != (told := self._rules.problem) and told:
                self._tell(told)
            failures = failures + 1 if told else 0
            if self._reading is not None and began >= self._forget_at:
                await self._forget_flows(self._reading)
            await trio.sleep(rest_seconds)
            if failures or self._watch is None:
                await trio.sleep(_RETRY.wait_seconds(failures, self._rng))
                continue
            with trio.move_on_at(self._forget_at):
                await trio.lowlevel.wait_readable(self._watch)

    def _follow(self) -> bool:
        """Take the changes, and write the rules. Return whether open flows may have to move. Blocks."""
        before, had_problem = self._rules.wanted, bool(self._rules.problem)
        datagrams = None if self._watch is None or self._reading is None else receive_all(self._watch)
        if datagrams is None:
            self._close()
            try:
                self._watch = watch_routing(self._rules.netns)  # it is opened first, so that no change is missed
            except (OSError, HostSetupError) as error:
                self._rules.note_failure(error)
                return False
        self._reading = self._rules.follow(datagrams)
        if self._reading is None:
            return False
        if datagrams is None or had_problem or self._rules.wanted != before:
            self._keeper.write_sources()
        has_moved, self._reading.plan.has_moved = self._reading.plan.has_moved, False
        return self._lost.note(self._rules.wanted) and has_moved

    async def _forget_flows(self, reading: Reading) -> None:
        def forget() -> None:
            if ours := self._keeper.masqueraded():
                in_namespace(self._rules.netns, partial(self._lost.forget_flows, reading.routes, self._rules.wanted, ours))

        try:
            await trio.to_thread.run_sync(forget)
        except (HostSetupError, OSError) as error:
            if not self._flow_failures:
                self._tell(f"UDP flows may keep an old source address: {error}")
            self._flow_failures += 1
            self._forget_at = trio.current_time() + _RETRY_FLOWS.wait_seconds(self._flow_failures, self._rng)
        else:
            self._flow_failures, self._moved_at, self._forget_at = 0, inf, inf

    def _close(self) -> None:
        if self._watch is not None:
            self._watch.close()
        self._watch = self._reading = None

    def leave(self) -> None:
        """Blocks."""
        self._close()
        self._rules.leave()
        self._keeper.write_sources()
