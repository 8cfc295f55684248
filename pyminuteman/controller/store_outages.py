"""Lets a node make all its checks itself while the store's server fails, because other nodes' results do not arrive then."""

from collections.abc import Callable
from math import inf
from typing import Final, NoReturn

import trio

from pyminuteman.controller.backends.checks.fallbacks import FallbackChecks
from pyminuteman.kv.lapses import LapsingStore

_PATIENCE_SECONDS: Final = 2.0
"""The store has moved to another member of etcd by then."""
_POLL_SECONDS: Final = 0.5
_PUBLISH_SECONDS: Final = 10.0
"""A node repeats a failed write within this time."""


async def follow_outages(store: LapsingStore, fallbacks: FallbackChecks, publish: Callable[[], object]) -> NoReturn:
    """Run until cancelled. ``publish`` also starts and ends checks."""
    ends_at = inf
    while True:
        with trio.move_on_at(ends_at) as scope:
            await store.wait_failed()
        if scope.cancelled_caught:
            fallbacks.are_wanted, ends_at = False, inf
            publish()
            continue
        await trio.sleep(_PATIENCE_SECONDS)
        if not store.problem:
            continue
        fallbacks.are_wanted = True
        publish()
        while store.problem:  # noqa: ASYNC110 - only during an outage
            await trio.sleep(_POLL_SECONDS)
        publish()  # the other nodes still have this node's old results
        # etcd renews all leases when it starts, so a node that has not reconnected keeps its old results for so long.
        ends_at = trio.current_time() + store.limits.lease_seconds + _PUBLISH_SECONDS
