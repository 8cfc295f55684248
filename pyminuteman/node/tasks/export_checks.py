"""Looks up what the control loop knows of the health check of a backend behind an exported address."""

from typing import NamedTuple

from pyminuteman.controller.backends.checks.verdicts import finding_of, path_of
from pyminuteman.controller.backends.steering import Steering
from pyminuteman.controller.exports import Answer, Question
from pyminuteman.health.checks import Check
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Target
from pyminuteman.health.results import blames_the_server, is_refusal
from pyminuteman.health.targets import is_http, needs_an_answer, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.choosing.places import possible_places
from pyminuteman.vips.health_check import KINDS_WITH_STATUS
from pyminuteman.vips.model import Backend, BackendKey
from pyminuteman.vips.resolution import Resolution


class Checked(NamedTuple):
    """The check of one backend.

    Attributes:
        proof: The check of a UDP or SCTP backend, if this node may make it and a pass shows that it has been answered.
        http: The check, if this node may make it and it can get a 5xx.
        by_result: What the check's last result on any node says against a new route.
    """

    proof: Check | None = None
    http: Check | None = None
    by_result: Answer | None = None


def look_up(question: Question, resolution: Resolution | None, steering: Steering) -> Checked:
    """The check of the backend that a question is for. ``resolution`` is that of its VIP, if the daemon knows it."""
    if resolution is None:
        return Checked()
    place, own = BackendKey(*question.backend), steering.states.table.own_addresses
    backend = next((backend for backend in resolution.vip.backends if place in possible_places(backend, own)), None)
    if backend is None:
        return Checked()
    target = _target(resolution, backend, steering)
    check = None if target is None else target.check
    is_proof = check is not None and question.service.protocol is not Protocol.TCP and needs_an_answer(check)
    http = check if check is not None and is_http(check) else None
    return Checked(check if is_proof else None, http, _by_result(resolution, backend, steering, is_made_here=http is not None))


def _target(resolution: Resolution, backend: Backend, steering: Steering) -> Target | None:
    """The check that this node may send to a backend. One that can hold a secret goes only where it goes anyway."""
    vip, decision = resolution.vip.key, steering.decision
    own = steering.check_of(vip, backend)
    if (vip, backend.key) not in decision.checks.of_vips:
        return own if backend.key in decision.known.checks or path_of(own) else None  # it is the default check
    if own is not None:
        return own
    plain = next(filter(None, (claim.repeatable_check for claim in resolution.claims)), None)
    return None if plain is None else target_of(plain, CheckPolicy(), backend, vip.protocol)


def _by_result(resolution: Resolution, backend: Backend, steering: Steering, *, is_made_here: bool) -> Answer | None:
    pair, checks = (resolution.vip.key, backend.key), steering.decision.checks
    words = finding_of(checks, pair).words
    if blames_the_server(words):
        return Answer.NOT_READY
    if not any(claim.check_kind in KINDS_WITH_STATUS for claim in resolution.claims):
        return None  # no 5xx is to be expected
    if pair in checks.pending:
        return Answer.UNCHECKED
    if is_made_here:
        return None
    # The server has just answered this host, so its next answer to the check may be another one.
    return Answer.UNCHECKED if is_refusal(words) or words.startswith("no answer") else None
