"""The two waits of a deploy: until a backend is ready, and until a drain has finished."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from http import HTTPStatus
from math import inf
from typing import Final

import trio

from pyminuteman._util.arguments import check_kind
from pyminuteman._util.strings import abbreviate
from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.api.targets import BadTarget, find_backend
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.controller.operators.overrides import OverrideTarget
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.health.attempts import attempt
from pyminuteman.health.results import Result
from pyminuteman.membership import MemberStatus
from pyminuteman.node.errors import NotDrained, NotReady
from pyminuteman.vips.model import Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import BackendTarget, Reason, Resolution

Observe = Callable[[], Awaitable[Observation]]

_POLL_SECONDS: Final = 0.2
_NAMES_MAX: Final = 10
_STANDING_BY: Final = frozenset({Reason.BACKUP, Reason.FAR})
"""Such a backend takes connections as soon as it is needed."""
_UNDECIDED: Final = "it has not passed its health check yet"


async def until_ready(runner: NodeRunner, observe: Observe, backend: str, vip: str, seconds: float) -> None:
    """See :meth:`pyminuteman.node.Node.wait_ready`."""
    obstacle = "its health check has not answered yet"
    with _deadline(seconds):
        while obstacle := await _why_not_ready(runner, await observe(), backend, vip):  # noqa: ASYNC110 - it has many causes
            await trio.sleep(_POLL_SECONDS)
        return
    raise NotReady(f"{backend} is not ready after {seconds:g} s: {obstacle}")


async def until_drained(observe: Observe, target: OverrideTarget, name: str, seconds: float) -> None:
    """See :meth:`pyminuteman.node.Node.wait_drained`. It reads the same reports as ``minuteman drain --wait``."""
    obstacle = "no node has reported"
    with _deadline(seconds):
        while obstacle := _why_not_drained(await observe(), target, name):  # noqa: ASYNC110 - it has many causes
            await trio.sleep(_POLL_SECONDS)
        return
    raise NotDrained(f"the drain of {name} has not finished after {seconds:g} s: {obstacle}. It stays drained")


def _deadline(seconds: float) -> trio.CancelScope:
    check_kind("timeout_seconds", seconds, int | float, "a number of seconds")
    if not 0 < seconds < inf:
        raise ValueError(f"timeout_seconds: expected a finite number above 0, not {seconds!r}")
    return trio.move_on_after(seconds)


def _places(observation: Observation, target: BackendTarget) -> list[tuple[Resolution, Backend]]:
    """A backend behind each of the VIPs that are meant."""
    only, key = target
    meant = (resolution for vip, resolution in observation.desired.resolutions.items() if only in {None, vip})
    return [(resolution, backend) for resolution in meant for backend in resolution.vip.backends if backend.key == key]


async def _why_not_ready(runner: NodeRunner, observation: Observation, backend_text: str, vip_text: str) -> str:
    try:
        places = _places(observation, find_backend(backend_text, vip_text, observation))
    except BadTarget as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return str(error)  # a source or another node may be about to list it
    if not places:
        return "no VIP lists it"
    for resolution, backend in places:
        vip = resolution.vip.key
        obstacle = (
            _of_past_checks(observation, vip, backend.key)
            or _of_choice(resolution, backend.key)
            or await _of_new_check(runner, observation, vip, backend)
            or await _of_kernel(runner, resolution, backend)
        )
        if obstacle:
            return f"behind {vip}, {obstacle}"
    return ""


def _of_past_checks(observation: Observation, vip: VIPKey, backend: BackendKey) -> str:
    own = observation.health_of(vip, backend)
    if own is not None:
        if own.reason:
            return f"{Reason.UNHEALTHY} ({own.reason})"
        return "" if own.verdict is Verdict.GOOD else _UNDECIDED
    failure = observation.failure_of(vip, backend)
    if failure is None:
        return ""
    node, reason = failure
    return f"{Reason.UNHEALTHY} on {observation.names()(node)} ({reason})"


def _of_choice(resolution: Resolution, backend: BackendKey) -> str:
    for exclusion in resolution.exclusions:
        if exclusion.backend == backend and exclusion.reason not in _STANDING_BY:
            return str(exclusion.reason)
    for failure in resolution.failed_open:
        if (":" in failure.service.address) == (":" in backend.address):  # a name has a service for each address family
            return str(failure.reason)
    return ""


async def _of_new_check(runner: NodeRunner, observation: Observation, vip: VIPKey, backend: Backend) -> str:
    """Check once more. The last result may be about an earlier process, and hosts do not report passed default checks."""
    target = runner.check_of(vip, backend)
    if target is None:
        return _of_other_node(observation, vip, backend.key)
    last = await attempt(runner.monitor.substitute(target.check), target.policy.timeout_seconds)
    return "" if last.result is Result.PASSED else f"{Reason.UNHEALTHY} ({last.reason})"


def _of_other_node(observation: Observation, vip: VIPKey, backend: BackendKey) -> str:
    """A VIP's own check never leaves the nodes that define it, so their verdict has to do."""
    found = observation.verdicts.get((vip, backend))
    if found is None or found.verdict is not Verdict.GOOD:
        return "no health check has a result for it; if the VIP has no check, give it one"
    checker = None if found.node is None else observation.members.get(found.node)
    if checker is None or checker.status is not MemberStatus.ALIVE:
        return "the node that checks it is away"
    return ""


async def _of_kernel(runner: NodeRunner, resolution: Resolution, backend: Backend) -> str:
    if any(exclusion.backend == backend.key for exclusion in resolution.exclusions):
        return ""  # it stands by, and needs no weight
    reconciler = runner.reconcilers[""]
    table = await reconciler.statistics(fresh=True)
    rows = (row for service, _ in resolution.services if service.key in table for row in table[service.key].destinations)
    if any(row.weight for row in rows if BackendKey(row.address, row.port) in {backend.key, backend.local}):
        return ""
    return f"this host's kernel does not use it ({reconciler.status.error or 'see the status'})"


def _why_not_drained(observation: Observation, target: OverrideTarget, name: str) -> str:
    progress = observation.drain_progress.get(target)
    if progress is None:
        raise NotDrained(f"{name} is not drained, or its drain was undone; call drain() with the same arguments first")
    if not isinstance(target, NodeId) and not _places(observation, target):
        raise NotDrained(f"{name} has been removed, so nodes no longer count its connections; wait before you remove it")
    names = observation.names()
    pending = {"there are connections at": progress.connected, "there is no report from": progress.unknown}
    return "; ".join(f"{what} {abbreviate(sorted(map(names, nodes)), _NAMES_MAX)}" for what, nodes in pending.items() if nodes)
