"""Finds the blocking queries that have missed a change.

A silent query may have nothing to tell. But a proxy may also have stalled it, its server may be cut off, or it may wait for an
index from before a restore. Shorter waits would cost a request for each service, even while nothing changes.

1. Once a minute, two requests with empty answers tell whether any node, service or check has changed.
2. If so, or if they fail, each query's last answer is compared with a new one.
3. Only a query that is outdated is restarted. An agent may count an abandoned query against its limit of connections until
   the query's wait is over.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Final, NoReturn

import trio

from pyminuteman._system.file_stamps import stamp_of
from pyminuteman.errors import MinutemanError
from pyminuteman.sources.consul.queries import LEADER, Queries, Query

_AUDIT: Final = "checking for missed changes"
_INTERVAL_SECONDS: Final = 60.0
_RETRY_MAX_SECONDS: Final = 15.0
"""The source counts as failing until an audit succeeds, so this is how late it may notice a recovery."""
_NO_NODE: Final = {"node-meta": "pyminuteman:no-such-node"}
_PROBES: Final = (Query("/v1/catalog/services", 0, _NO_NODE), Query("/v1/health/state/warning", 0, _NO_NODE))
"""Whatever they select, their indexes are those of whole tables: of nodes and services, and of checks (``ServicesByNodeMeta``
and ``ChecksInStateByNodeMeta`` in ``agent/consul/state/catalog.go``)."""


async def audit(queries: Queries, token_file: Path | None, audited: Callable[[], None]) -> NoReturn:
    """Audit the queries forever, and call ``audited`` after each round."""
    verified = await _version(queries, token_file)
    failures = 0
    while True:
        if queries.failing.keys() & {_AUDIT, LEADER}:
            failures += 1
            await trio.sleep(min(queries.retry_seconds(failures), _RETRY_MAX_SECONDS))
        else:
            failures = 0
            await queries.wait_for_doubt(_INTERVAL_SECONDS)
        version = await _version(queries, token_file)
        try:
            if version is None or version != verified:
                await queries.restart_outdated()
        except MinutemanError as error:
            verified = None
            queries.fail(_AUDIT, str(error))
        else:
            verified = version
            queries.failing.pop(_AUDIT, None)
        audited()


async def _version(queries: Queries, token_file: Path | None) -> list[object] | None:
    """A value that changes whenever an answer may have changed; None if Consul does not tell."""
    version: list[object] = [stamp_of(token_file)]  # another token may see other services
    for probe in _PROBES:
        try:
            answer = await queries.ask_now(probe)
        except MinutemanError:  # no failure yet, because a proxy may allow only the paths of the queries
            return None
        if answer.index is None:
            return None
        version.append(answer.index)
    return version
