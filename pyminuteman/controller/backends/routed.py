"""Finds the routed backends that have never answered at their own address, although a sibling does. Pure.

A routed server may listen on the VIP alone, and then looks like a stopped one from here. The servers of one pool are usually
set up alike, so a sibling that answers tells the two apart. Backups are compared only with backups, because a sorry server is
often set up differently.
"""

from __future__ import annotations

from collections.abc import Container

from pyminuteman._util.pieces import Pieces
from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.shared_results import Pair
from pyminuteman.controller.backends.view import DecisionView
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choice import Trouble
from pyminuteman.vips.model import Backend, BackendKey


def unlike_their_siblings(view: DecisionView, failing: Container[BackendKey]) -> Pieces[set[Pair]]:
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
            answer = _answer(view, siblings)
            found.update((key, backend) for backend in mute if _stays_out(answer, view.decision.trouble((key, backend))))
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


def _answer(view: DecisionView, siblings: list[Backend]) -> Verdict:
    """Whether any of them passes its default check or, if this node does not make that, its probes."""
    checks = view.decision.known.checks
    verdicts = {checks[backend.key].verdict for backend in siblings if backend.key in checks}
    for backend in siblings:
        if backend.key not in checks:
            verdicts.add(_of_probes(view, backend.key))
    if Verdict.GOOD in verdicts:
        return Verdict.GOOD
    return Verdict.UNKNOWN if Verdict.UNKNOWN in verdicts else Verdict.BAD


def _of_probes(view: DecisionView, key: BackendKey) -> Verdict:
    probes = view.probes.backends.get(key)
    if probes is None:
        return Verdict.BAD  # this host does not probe it, so there is nothing to wait for
    if probes.result is None:
        return Verdict.UNKNOWN
    return Verdict.of(not probes.fails)


def _stays_out(answer: Verdict, before: Trouble) -> bool:
    if answer is Verdict.UNKNOWN:
        return before >= Trouble.NEVER_ANSWERED  # as after a restart, which must not bring it in
    return answer is Verdict.GOOD
