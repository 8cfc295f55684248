"""Grades what is known of a backend or its host as doubt or proof. All grading is here, and it changes no record. Pure.

1. :func:`grade` grades a backend by its checks, its probes and what its clients meet.
2. :func:`grade_host` grades a member's host. Gossip is an early warning, and what this host sees for itself has the last word.
3. :func:`grade_unchecked` grades a backend whose check has no result yet. That never takes out one that is in use.

What follows from a grade depends on the VIP's other backends, and is up to :mod:`pyminuteman.vips.choosing.choice`. A new kind
of evidence is a field of :class:`Evidence` and a function that grades it. The worst grade counts, and its finding is kept.

A client's failing connection only makes this host probe. How its accepted connections fare is the weakest doubt, and no more.
"""

from enum import IntEnum
from operator import itemgetter
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.evidence.comparison import Lag
from pyminuteman.controller.backends.evidence.probe_records import BackendProbes
from pyminuteman.health.results import Result
from pyminuteman.vips.choosing.standing import Finder, Finding, Standing, Trouble
from pyminuteman.vips.resolution import Reach

_OF_LAG: Final = {None: Trouble.NONE, Lag.ON_TRIAL: Trouble.ON_TRIAL, Lag.PASSED_OVER: Trouble.LAGGING}
_BY_HOST: Final = Finding(Finder.HOST)
_BY_CLIENTS: Final = Finding(Finder.CLIENTS, "it serves worse than the others")
_BY_ADMISSION: Final = Finding(Finder.ADMISSION)
UNADMITTED: Final = {trouble: Standing(trouble, finding=_BY_ADMISSION) for trouble in (Trouble.UNPROVEN, Trouble.UNCHECKED)}
"""The records of backends that only wait for their first result. A first load has thousands of them."""


class Gossip(IntEnum):
    """What the membership says of a host, from worst to best."""

    LEFT = 0
    SHUT_DOWN = 1
    """It has announced that it is shutting down, and its daemon has not started since."""
    SUSPECTED = 2
    """Its member is suspect or down."""
    UNHEARD = 3
    """Nobody can tell: it has announced a restart, or this node is isolated or has just started."""
    ALIVE = 4


class Siblings(NamedTuple):
    """What is known of a VIP's other backends since some fell silent.

    Attributes:
        answer: Whether any answers.
        answer_well: Whether any that has no hiccups does.
        are_full: Whether connections queue up at half of them or more.
        have_live_host: Whether any that may be used is on a host that is not suspected.
    """

    answer: Verdict = Verdict.UNKNOWN
    answer_well: bool = False
    are_full: bool = False
    have_live_host: bool = False


class Evidence(NamedTuple):
    """All that is known of one backend behind one VIP.

    Attributes:
        is_routed: Whether its replies bypass this host. It may then listen on the VIP's address alone.
        is_unlike_siblings: Whether it is routed and has never answered at its own address, although a sibling does.
        is_interchangeable: Whether its clients would be served as well by any other backend of the VIP.
        check: The verdict of the VIP's own check if ``has_own_check``, and otherwise that of this node's default check.
        of_check: What the check that counts says against it, on whichever node.
        default_failure: How it fails this node's default check, if that is proof.
        is_timing_out: Whether that check times out, and probes have yet to confirm it.
        is_reported: Whether another node reports that it fails its default check.
        rise: The probes in a row that refute such a report.
        probes: This host's, if there are any.
        lag: Where it stands if it serves this host's clients worse than its siblings do.
        is_host_silent: Whether its host has a daemon, and has ignored this host's probe.
        is_host_away: Whether it has done so for three seconds.
        is_host_dead: Whether its host has no daemon, and has shown no sign of life for ten seconds.
        admission: The grade that it has while it waits for the first result of its check.
        is_in_use: Whether it takes connections.
        before: Its last grade.
        was_unhealthy: Whether that grade said that it fails its health check.
    """

    is_tcp: bool = True
    is_udp: bool = False
    is_routed: bool = False
    is_unlike_siblings: bool = False
    is_interchangeable: bool = True
    check: Verdict = Verdict.UNKNOWN
    has_own_check: bool = False
    of_check: Finding = Finding(Finder.CHECK)
    default_failure: Result | None = None
    is_timing_out: bool = False
    is_reported: bool = False
    rise: int = 1
    probes: BackendProbes | None = None
    siblings: Siblings = Siblings()
    lag: Lag | None = None
    is_host_silent: bool = False
    is_host_away: bool = False
    is_host_dead: bool = False
    admission: Trouble = Trouble.NONE
    is_in_use: bool = False
    before: Trouble = Trouble.NONE
    was_unhealthy: bool = False


def grade(evidence: Evidence) -> Standing:
    """Grade a backend."""
    of_checks, of_probes = _of_checks(evidence), _of_probes(evidence)
    is_unhealthy = of_checks.is_proof or of_probes is Trouble.UNHEALTHY
    if of_checks is Trouble.ACCUSED and of_probes is Trouble.SILENT:
        of_probes = Trouble.NONE  # it is the same silence, and the check is the better explanation
    probed = finding_of(evidence.probes)
    found = [
        (of_checks, evidence.of_check),
        (of_probes, probed),
        (_of_host(evidence), _BY_HOST),
        (_OF_LAG[evidence.lag], _BY_CLIENTS),
        (evidence.admission, _BY_ADMISSION),
    ]
    if evidence.is_unlike_siblings:
        # It may be stopped, or listen on the VIP alone. As a mere doubt, it is used again as soon as its siblings fail.
        found.append((Trouble.NEVER_ANSWERED, probed if probed.words else evidence.of_check))
    trouble, finding = max(found, key=itemgetter(0))
    if of_checks.is_proof:
        finding = evidence.of_check  # the operator's check explains more than a probe
    elif not trouble:
        finding = Finding()
    if not _moves_clients(trouble, evidence):
        has_hiccups = evidence.probes is not None and evidence.probes.hiccups > 0  # they still show that the VIP is overloaded
        return Standing(Trouble.STRAINED if has_hiccups else Trouble.NONE, is_excused=True, finding=finding)
    return Standing(trouble, is_unhealthy, finding=finding)


def finding_of(probes: BackendProbes | None) -> Finding:
    """What this host's last probe of a backend has found."""
    if probes is None or not probes.fails:
        return Finding(Finder.PROBE)
    return Finding(Finder.PROBE, probes.reason, is_refusal=probes.result is Result.REFUSED)


def _moves_clients(trouble: Trouble, evidence: Evidence) -> bool:
    """A doubt moves clients only between interchangeable backends. Others move on proof, or after 3 s of unbroken silence.

    Such a client would lose its session, or give a database a second writer, so it waits for a backend that only pauses.
    """
    if evidence.is_interchangeable:
        return True
    if trouble >= Trouble.NEVER_ANSWERED:
        return True  # no pause explains that
    if evidence.is_host_away and evidence.siblings.have_live_host:
        return True
    if min(trouble, evidence.before) >= Trouble.FLAPPING:
        return True  # they have moved already, and must not go back and forth
    if evidence.probes is None or not evidence.probes.has_missed_for_long:
        return False
    return evidence.siblings.answer is Verdict.GOOD  # or else the fault may be on our side


# Hosts


def grade_host(gossip: Gossip, probe: Verdict, *, has_lasted: bool) -> Reach:
    """Grade a member's host. ``has_lasted``: whether a bad probe has been so for ``DEAD_SECONDS``."""
    if gossip in {Gossip.LEFT, Gossip.SHUT_DOWN}:
        return Reach.DOWN  # an operator's order
    if gossip is Gossip.ALIVE:
        return Reach.UP
    if probe is Verdict.GOOD:
        return Reach.UP  # only its daemon is missing
    if probe is Verdict.BAD and has_lasted:
        return Reach.DOWN
    if probe is Verdict.BAD or gossip is Gossip.SUSPECTED:
        return Reach.SUSPECT
    return Reach.UP  # nobody accuses it


def _of_host(evidence: Evidence) -> Trouble:
    """The states of members' hosts are weighed beside this grade. Only what they lack is here."""
    if evidence.is_tcp and evidence.is_host_dead:
        return Trouble.DOWN
    if evidence.is_udp and evidence.is_host_silent:
        return Trouble.SILENT  # it cannot be probed, so its flows move once this host has met its host's silence
    return Trouble.NONE


# Health checks


def grade_unchecked(*, was_in_use: bool | None, only_connects: bool, fails_closed: bool) -> Trouble:
    """Grade a backend that is new in its VIP, and whose check has no result yet.

    Args:
        was_in_use: Whether it took connections when this node started; None if it came later.
        only_connects: Whether the check asks no more than whether it accepts connections.
        fails_closed: Whether its VIP refuses clients when all backends fail.
    """
    if was_in_use:
        return Trouble.NONE  # a check without a result changes nothing that works
    is_new = was_in_use is None
    if is_new and only_connects:
        return Trouble.NONE  # the second chance covers that much
    if is_new:
        return Trouble.UNCHECKED
    if fails_closed and not only_connects:
        return Trouble.UNCHECKED  # it may be a replica, so not even the lack of others brings it in
    return Trouble.UNPROVEN  # it was out when this node started, and a restart must not bring it in


def _of_checks(evidence: Evidence) -> Trouble:
    if evidence.check is Verdict.GOOD:
        return Trouble.NONE  # also against another node's report
    if evidence.has_own_check:
        return Trouble.UNHEALTHY if evidence.check is Verdict.BAD else Trouble.NONE
    if evidence.is_tcp:
        return _of_default_check(evidence)
    return _of_report(evidence) if evidence.is_reported else Trouble.NONE  # our default check says nothing about UDP


def _of_default_check(evidence: Evidence) -> Trouble:
    if evidence.default_failure is Result.FAILED:
        return Trouble.UNHEALTHY
    if evidence.default_failure is not None:
        # If all backends fail, one that refuses our check must not rank above one that refuses our probe.
        return Trouble.EJECTED
    if evidence.is_reported:
        return _of_report(evidence)
    probes = evidence.probes
    if evidence.is_timing_out and probes is not None and probes.fails and not probes.hiccups:
        return Trouble.ACCUSED
    return Trouble.NONE


def _of_report(evidence: Evidence) -> Trouble:
    """Another node's check fails. The cause may be that node's own network, so this host repeats the check if it can."""
    probes = evidence.probes
    if probes is None or probes.reported is None:
        return Trouble.UNHEALTHY  # it cannot
    if not probes.fails and probes.streak >= evidence.rise:
        return Trouble.NONE
    if confirms(probes) or evidence.was_unhealthy:
        return Trouble.UNHEALTHY
    if not evidence.is_tcp:
        return Trouble.UNHEALTHY  # flows cannot be steered without being moved
    if probes.hiccups:
        return Trouble.NONE  # overload explains the report, and the probes are graded by themselves
    return Trouble.ACCUSED


def is_proof_by_itself(failure: Result | None, *, only_connects: bool, was_proof: bool) -> bool:
    """Whether a failed default check that is about the backend is proof. If not, it is a doubt until :func:`confirms`."""
    if was_proof:
        return True  # it stays so until the check passes
    if failure is not Result.SILENT:
        return True
    return not only_connects  # a server whose queue is full ignores connections too


def confirms(probes: BackendProbes) -> bool:
    """Whether this host's probes confirm a failed check that may have been wrong."""
    if probes.result is Result.SILENT:
        return probes.has_lasting_silence
    return probes.fails


def is_about_the_backend(failure: Result | None, *, has_answered: bool, is_routed: bool, sibling_answers: bool) -> bool:
    """Whether a failed probe or default check says something of the backend, or may be wrong about a working service."""
    if has_answered or failure is Result.FAILED:
        return True
    if is_routed:
        return False  # it may listen on the VIP's address alone
    if failure is Result.SILENT:
        return sibling_answers  # or else a firewall may be letting only clients through
    return True


# Probes


def has_anything_to_grade(probes: BackendProbes) -> bool:
    """Whether probes speak against a backend at all. Most do not, and need no grading."""
    return probes.fails or _of_history(probes, is_in_use=False) is not Trouble.NONE


def _of_probes(evidence: Evidence) -> Trouble:
    probes = evidence.probes
    if probes is None or not evidence.is_tcp:
        return Trouble.NONE
    of_history = _of_history(probes, is_in_use=evidence.is_in_use)
    if not probes.fails:
        return of_history
    if not is_about_the_backend(
        probes.result, has_answered=probes.has_answered, is_routed=evidence.is_routed, sibling_answers=True
    ):
        return Trouble.NONE  # it can never pass a probe, so it need not prove itself either
    return max(of_history, _of_failure(probes, evidence))


def _of_history(probes: BackendProbes, *, is_in_use: bool) -> Trouble:
    if probes.must_prove:
        return Trouble.UNPROVEN
    if probes.is_on_probation and not is_in_use:  # once it was needed and is back, taking it out again would be one more flap
        return Trouble.FLAPPING
    if probes.hiccups:
        return Trouble.STRAINED
    return Trouble.NONE


def _of_failure(probes: BackendProbes, evidence: Evidence) -> Trouble:
    """Grade a backend whose last probe failed. NONE if that does not count yet."""
    if probes.result is Result.REFUSED:
        return Trouble.EJECTED
    if probes.result is Result.FAILED:
        return Trouble.UNHEALTHY
    return _of_silence(probes, evidence)


def _of_silence(probes: BackendProbes, evidence: Evidence) -> Trouble:
    if _is_silence_proof(probes, evidence):
        return Trouble.EJECTED
    if evidence.siblings.answer is Verdict.UNKNOWN and evidence.before < Trouble.FLAPPING:
        return Trouble.NONE  # the fault may be on our side, and then the others are no better
    if evidence.siblings.are_full and not probes.has_missed_for_long and evidence.before < Trouble.FLAPPING:
        return Trouble.NONE  # its queue has only been the first to overflow, and the others have no room for its clients
    if probes.has_missed_for_long and evidence.siblings.answer_well:
        return Trouble.SILENT  # load would strain that sibling too, so earlier hiccups explain nothing
    if probes.hiccups and not probes.has_lasting_silence:
        return Trouble.OVERLOADED
    return Trouble.SILENT


def _is_silence_proof(probes: BackendProbes, evidence: Evidence) -> bool:
    if not probes.is_dead:
        return False
    if evidence.check is Verdict.GOOD:
        return False  # the operator's check says how much silence to tolerate
    if evidence.before >= Trouble.EJECTED:
        return True
    sibling_answers = evidence.siblings.answer is Verdict.GOOD
    return is_about_the_backend(
        Result.SILENT, has_answered=probes.has_answered, is_routed=False, sibling_answers=sibling_answers
    )
