"""Finds the routed backends that have never answered at their own address, although a sibling does. Pure.

A routed server may listen on the VIP alone, and then looks like a stopped one from here. The servers of one pool are usually
set up alike, so a sibling that answers tells the two apart. Backups are compared only with backups, because a sorry server is
often set up differently.
"""

from collections.abc import Container
from math import inf

from pyminuteman._util.pieces import Pieces
from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.shared_results import Pair
from pyminuteman.controller.backends.grading.view import DecisionView
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.model import BackendKey


def unlike_their_siblings(view: DecisionView, failing: Container[BackendKey], now: float) -> Pieces[set[Pair]]:
    """Search all routed VIPs. ``view`` has the previous grades, and the checks of the backends in ``failing`` count anyway."""
    found: set[Pair] = set()
    for key in tuple(view.table.routed):
        if key.protocol is not Protocol.TCP:
            continue
        yield
        vip = view.table.vips[key]
        groups: dict[tuple[int, bool], list[BackendKey]] = {}
        for backend in vip.backends:
            if backend.key not in failing and _has_only_failed(view, (key, backend.key)):
                groups.setdefault((backend.family, backend.backup), []).append(backend.key)
        for (family, is_backup), mute in groups.items():
            siblings = [backend for backend in view.usable(vip, family) if backend.backup == is_backup]
            results = [_result_of(view, backend.key) for backend in siblings]
            answering_since = min((since for verdict, since in results if verdict is Verdict.GOOD), default=None)
            if answering_since is not None:
                found.update((key, backend) for backend in mute if _still_fails(view, backend, answering_since, now))
            elif any(verdict is Verdict.UNKNOWN for verdict, _ in results):  # as after a restart, which must bring none in
                found.update((key, backend) for backend in mute if _was_out(view, (key, backend)))
    return found


def _has_only_failed(view: DecisionView, pair: Pair) -> bool:
    known = view.decision.known
    if pair in known.of_vips:
        return False  # the VIP's own check decides, or checking is switched off
    probes = view.probes.backends.get(pair[1])
    if probes is not None and probes.has_answered:
        return False
    if (health := known.checks.get(pair[1])) is not None:
        return health.verdict is Verdict.BAD and not health.has_passed
    return probes is not None and probes.fails


def _result_of(view: DecisionView, key: BackendKey) -> tuple[Verdict, float]:
    """The verdict of a backend's default check or, if this node does not make that, of its probes; and since when it holds."""
    if (health := view.decision.known.checks.get(key)) is not None:
        return health.verdict, health.since
    probes = view.probes.backends.get(key)
    if probes is None:
        return Verdict.BAD, -inf  # this host does not probe it, so there is nothing to wait for
    return Verdict.of(None if probes.result is None else not probes.fails), probes.since


def _still_fails(view: DecisionView, key: BackendKey, answering_since: float, now: float) -> bool:
    known = view.decision.known
    if known.passes_somewhere(key):
        return False  # it only ignores this host. Directors must choose alike, or a failover breaks connections.
    if key in known.checks or view.probes.backends[key].checked_at >= answering_since:
        return True
    view.probes.ask(key, now)  # it may have started together with its sibling, and its next probe may be seconds away
    return False


def _was_out(view: DecisionView, pair: Pair) -> bool:
    return view.decision.trouble(pair) >= Trouble.NEVER_ANSWERED
