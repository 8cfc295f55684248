"""Decides whether a failure may cost open connections. Pure. Times are seconds of a monotonic clock.

1. A failure is *believed* once an attempt has failed that began while this host's own link worked, and stays so until it ends.
   :mod:`~pyminuteman.controller.own_link` decides whether the link works. It uses the other members or, if none is alive, the
   :mod:`~pyminuteman.controller.backends.probes.witnesses`.
2. Other nodes are *told* of a believed failure. But if this host met silence or a refusal while it heard no member, an attempt
   must first fail again while it hears one. Its gateway does not show that the others have lost the backend too.
"""

from collections.abc import Collection, Mapping
from enum import Enum, auto
from math import inf
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.decision import CutDecision, Subject
from pyminuteman.controller.backends.evidence.probe_records import DEAD_SECONDS, HostProbes
from pyminuteman.controller.backends.knowledge import HostNews, Knowledge
from pyminuteman.controller.backends.probes.witnesses import Witnesses
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.controller.own_link import OwnLink
from pyminuteman.vips.choosing.standing import Standings

_SILENCE_SECONDS: Final = 3.0
"""A witness is probed every second, and a probe may be lost."""
_REVIEW_SECONDS: Final = 1.0
"""An attempt that fails like the one before it is no news, so nothing else would cause the next decision."""
_SEARCH_SECONDS: Final = 10.0
"""Nor is it news when the route to a gateway returns."""


class Failure(NamedTuple):
    """A failure that would cost open connections.

    Attributes:
        tried_at: When the latest attempt began that has proved it. None while it is too short to be a reason for a cut, or
            if no fault of the network could explain it.
        is_certain: Whether it counts whatever the state of this host's link.
        is_of_host: Whether a whole host is silent. Otherwise one backend fails, behind one VIP.
    """

    address: str
    tried_at: float | None = None
    is_certain: bool = False
    is_of_host: bool = False


class _Belief(Enum):
    """What this host makes of one failure."""

    DOUBTED = auto()
    UNFOUNDED = auto()
    """Doubted, and at some time during it no witness has answered."""
    UNTOLD = auto()
    """Believed, but kept from other nodes."""
    TOLD = auto()


_NOT_BELIEVED: Final = (_Belief.DOUBTED, _Belief.UNFOUNDED)


class IsolationCheck:
    """Decides what one host believes."""

    def __init__(self, witnesses: Witnesses) -> None:
        self._witnesses = witnesses
        self._has_members_since: float | None = None
        self._links: dict[str, OwnLink] = {}
        """The link towards each address with a failure that is not believed."""
        self._answers: dict[str, Verdict] = {}
        """Whether anybody answers on each of these links."""

    def review(
        self,
        failures: Mapping[Subject, Failure],
        known: Knowledge,
        standings: Standings,
        previous: CutDecision,
        now: float,
    ) -> CutDecision:
        """Take all present failures. Backends in trouble are the last to be asked as witnesses."""
        before = {subject: _belief_in(subject, previous) for subject in failures}
        in_doubt = [failure for subject, failure in failures.items() if _needs_witness(failure, before[subject])]
        self._links = {failure.address: self._link_towards(failure.address, now) for failure in in_doubt}
        self._answers = self._listen(known.hosts, standings, now)
        is_alone = bool(known.hosts) and self._has_members_since is None  # a host without a cluster misses nobody

        subjects: dict[_Belief, list[Subject]] = {belief: [] for belief in _Belief}
        wait_seconds = inf
        for subject, failure in failures.items():
            belief = self._judge(failure, before[subject], is_alone=is_alone)
            subjects[belief].append(subject)
            wait_seconds = min(wait_seconds, self._wait_seconds(failure, before[subject], belief))
        return CutDecision(
            believed=frozenset(subjects[_Belief.TOLD] + subjects[_Belief.UNTOLD]),
            told=frozenset(subjects[_Belief.TOLD]),
            unfounded=frozenset(subjects[_Belief.UNFOUNDED]),
            again_at=now + wait_seconds,
        )

    def _judge(self, failure: Failure, before: _Belief, *, is_alone: bool) -> _Belief:
        if before is _Belief.TOLD:
            return _Belief.TOLD  # other nodes have acted on it, and only its end takes that back
        if _needs_witness(failure, before) and not self._has_failed_on_working_link(failure):
            if self._answers[failure.address] is Verdict.BAD:
                return _Belief.UNFOUNDED  # nobody answers, so this host may be the one that is cut off
            return before  # a witness that returns does not vouch for earlier attempts
        was_found_alone = is_alone or before is _Belief.UNTOLD
        if was_found_alone and not self._holds_in_company(failure):
            return _Belief.UNTOLD  # the other nodes may have reached the backend all along
        return _Belief.TOLD

    def _has_failed_on_working_link(self, failure: Failure) -> bool:
        if failure.tried_at is None:
            return False  # no attempt has proved it yet
        if self._answers[failure.address] is not Verdict.GOOD:
            return False  # nothing shows that the link works now
        return self._links[failure.address].has_worked_since(failure.tried_at)

    def _holds_in_company(self, failure: Failure) -> bool:
        """Whether this host's separation from the other members cannot explain a failure."""
        if failure.tried_at is None:
            return failure.is_certain  # such as a wrong answer, which no fault of the network causes
        if self._has_members_since is None:
            return False  # it is still separated
        if failure.is_certain:
            return failure.tried_at >= self._has_members_since  # an earlier refusal may have come from a firewall
        return failure.tried_at >= self._has_members_since + _SILENCE_SECONDS  # the backend's link may return a little later

    def _wait_seconds(self, failure: Failure, before: _Belief, belief: _Belief) -> float:
        """How soon a failure needs another review, if no news causes one."""
        if belief in _NOT_BELIEVED:
            if failure.tried_at is None:
                return inf  # its proof will be news
            if failure.is_of_host and self._answers[failure.address] is Verdict.BAD:
                return _SEARCH_SECONDS  # a backend's failure cannot wait so long, since a failover may explain it
            return _REVIEW_SECONDS
        if self._witnesses.probed and _needs_witness(failure, before):
            return _REVIEW_SECONDS  # they have just done their work, and that review dismisses them
        if belief is _Belief.UNTOLD and not failure.is_of_host:
            return _REVIEW_SECONDS  # other nodes wait for the results of checks, but judge hosts for themselves
        return inf

    def _link_towards(self, address: str, now: float) -> OwnLink:
        if address in self._links:
            return self._links[address]
        # The ports of a switch return one by one, so after an outage each host gets its full time again.
        return OwnLink(None, now, silence_seconds=_SILENCE_SECONDS, memory_seconds=DEAD_SECONDS)

    def _listen(self, members: Mapping[str, HostNews], standings: Standings, now: float) -> dict[str, Verdict]:
        """Tell the links what was heard, and return whether anybody answers on each."""
        has_members = any(news.gossip is Gossip.ALIVE for news in members.values())
        witnesses = self._witnesses.ask(() if has_members else self._links, members, standings, now)
        if not has_members:
            self._has_members_since = None
            return {address: _note_answers(link, witnesses[address], now) for address, link in self._links.items()}
        if self._has_members_since is None:
            self._has_members_since = now
        for link in self._links.values():
            link.note_steady_traffic(self._has_members_since, now)
        return dict.fromkeys(self._links, Verdict.GOOD)


def _belief_in(subject: Subject, decision: CutDecision) -> _Belief:
    if subject in decision.told:
        return _Belief.TOLD
    if subject in decision.believed:
        return _Belief.UNTOLD
    if subject in decision.unfounded:
        return _Belief.UNFOUNDED
    return _Belief.DOUBTED


def _needs_witness(failure: Failure, before: _Belief) -> bool:
    if failure.is_certain:
        return False  # the loss of this host's link cannot explain it
    return before in _NOT_BELIEVED  # a link that fails later says nothing against an earlier proof


def _note_answers(link: OwnLink, witnesses: Collection[HostProbes], now: float) -> Verdict:
    if all(witness.verdict is Verdict.BAD for witness in witnesses):
        link.note_doubt(now)
        return Verdict.BAD
    # An answer from before the failure may be the last that the link has carried.
    answering = [witness for witness in witnesses if witness.answers(now) and witness.checked_at >= link.watched_since]
    if not answering:
        return Verdict.UNKNOWN
    since = max(link.watched_since, min(witness.since for witness in answering))
    link.note_steady_traffic(since, max(witness.checked_at for witness in answering))
    return Verdict.GOOD
