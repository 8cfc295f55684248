"""Decides whether this node exports an address of ``host.export``, so that a routing daemon announces it. Pure.

Every change makes the routers spread all connections anew, and a wrong reason to withdraw would apply to all nodes at once.

1. One working service keeps the address, because a router cannot tell its ports apart.
2. The kernel's table says which backends are in use. After a restart, it has the services that the daemon has yet to hear of.
3. A failed check withdraws nothing by itself, since it may be wrong. It makes this host ask the backends that are in use.
4. So does a start, because backends without a result are used too. While one that has answered is in use and nothing fails,
   only that one is asked, since the checks of other nodes do not show that this host has lost its way there.
5. What is not known changes nothing. So a restart keeps the route, and a host that has just booted has none.
6. A fault must last for a second. A drain of the node does not wait. One that only the question of rule 4 has found must last
   longer, because a busy server drops SYNs and still serves its connections.
7. A backup counts before it has taken over. So does a drained backend that was the last, because its open connections need
   the route.
8. A working UDP server may be silent behind a firewall. So its silence counts only beside other evidence, and never while it
   replies to clients.
9. A route does not come for a backend that answers its check with a 5xx, because it would take clients from a site that works.
10. A service that the firewall is certain to stop does not keep the address.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from enum import Enum, StrEnum, auto
from math import inf
from random import Random
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.ipvs import Counters, ForwardingMethod, Protocol, ServiceKey, Snapshot
from pyminuteman.vips.resolution import Reason, Resolution

_PATIENCE_SECONDS: Final = 0.9
"""It covers the edit of a VIP, and a server that is started again at once. It ends just before the next review."""
_ROUTINE_PATIENCE_SECONDS: Final = 8.0
"""With an audit before it and a round of questions after it, a host that has lost its backends withdraws within 15 s."""
_ASKED_MAX: Final = 8
"""So many backends of an address are asked in one round."""
_SPARES_ASKED_MAX: Final = 2
_FIRST_RESULT_SECONDS: Final = 10.0
"""How long a route waits for the result of a check. The node that should make it may be away."""
_RECENT_SECONDS: Final = 4.5
"""Two readings of the counters that are further apart do not show that the replies still come. A round of questions fits."""
_COUNTING_SECONDS: Final = 2.5
"""The kernel adds its counters up every two seconds (ip_vs_est.c), so a shorter time may show no replies although they come."""
_UNANSWERED_MIN: Final = 5
"""A working server ignores a datagram now and then."""
_UNANSWERED_SECONDS: Final = 15.0
"""Flows without a reply that are further apart may be those of scanners."""


class ExportState(StrEnum):
    """Whether an address is exported, or why not. The values are those of the API and of the metric."""

    EXPORTED = "exported"
    STARTING = "starting"
    DRAINED = "drained"
    STOPPING = "stopping"
    NO_VIP = "no_vip"
    NO_BACKEND = "no_backend"
    NO_ANSWER = "no_answer"
    NOT_READY = "not_ready"
    NOT_LOCAL = "not_local"
    NOT_FORWARDING = "not_forwarding"
    FIREWALL = "firewall"
    ERROR = "error"

    @property
    def is_fault(self) -> bool:
        return self not in {ExportState.EXPORTED, ExportState.STARTING, ExportState.DRAINED, ExportState.STOPPING}


class ExportVerdict(NamedTuple):
    """A state, and its reason in words that can follow "because"."""

    state: ExportState
    reason: str = ""


EXPORTED: Final = ExportVerdict(ExportState.EXPORTED)
STARTING: Final = ExportVerdict(ExportState.STARTING, "the daemon does not know yet whether this host can serve it")
DRAINED: Final = ExportVerdict(ExportState.DRAINED, "this node is drained, and has host.drain_export")
STOPPING: Final = ExportVerdict(ExportState.STOPPING, "this host is about to stop balancing")
NO_VIP: Final = ExportVerdict(
    ExportState.NO_VIP, "the kernel has no VIP at that address. Define one, or remove it from host.export"
)
NO_BACKEND: Final = ExportVerdict(
    ExportState.NO_BACKEND, "no VIP at that address has a backend in use. See 'minuteman backends'"
)
NO_ANSWER: Final = ExportVerdict(
    ExportState.NO_ANSWER, "the backends of its VIPs refuse this host, or do not answer it. See 'minuteman backends'"
)
NOT_READY: Final = ExportVerdict(
    ExportState.NOT_READY,
    "its backends answer their health check with a 5xx status. If they work, correct the check. See 'minuteman backends'",
)
NOT_LOCAL: Final = ExportVerdict(ExportState.NOT_LOCAL, "this host does not have that address. See 'minuteman doctor'")


class Answer(Enum):
    """What asking a backend has shown."""

    ACCEPTS = auto()
    """It accepts a TCP connection. With other protocols, it replies, or its host is there and has not refused."""
    ONLY_HOST = auto()
    """It accepts no TCP connection at its own address, but its host is there."""
    SILENT = auto()
    CLOSED = auto()
    """A datagram has caused an error."""
    UNKNOWN = auto()
    """This host could not ask."""
    NOT_READY = auto()
    """It can be reached, but answers its check with a 5xx."""
    UNCHECKED = auto()
    """It can be reached, but it is not known yet how it answers its check."""


class Question(NamedTuple):
    """A backend that the kernel uses for a service. ``is_routed`` says that its replies bypass this host."""

    service: ServiceKey
    backend: Endpoint
    is_routed: bool = False


class ServiceInUse(NamedTuple):
    """A service in the kernel, with the backends that take its new connections, and the spare ones of rule 7.

    ``has_plain_check`` says that its check is one that nodes repeat. Such a check connects by TCP, as our questions do.
    """

    backends: tuple[Question, ...]
    fails_open: bool = False
    spares: tuple[Question, ...] = ()
    has_plain_check: bool = False

    @property
    def serving(self) -> tuple[Question, ...]:
        """The backends for whose sake it needs the route."""
        return self.backends or self.spares

    @property
    def is_troubled(self) -> bool:
        return self.fails_open or not self.backends


def resolutions_at(addresses: Container[str], resolutions: Iterable[Resolution]) -> dict[ServiceKey, Resolution]:
    """The desired services at these addresses, each with its VIP's resolution."""
    found = {}
    for resolution in resolutions:
        for service, _ in resolution.services:
            if service.key.address in addresses:
                found[service.key] = resolution
    return found


def service_in_use(key: ServiceKey, table: Snapshot, resolution: Resolution | None) -> ServiceInUse:
    """What the kernel's table has for a service. ``resolution`` is None if the daemon has yet to hear of it."""
    backends = tuple(
        Question(key, Endpoint(row.address, row.port), row.forward is not ForwardingMethod.MASQUERADE)
        for row in table.destinations(key)
        if row.weight
    )
    if resolution is None:
        return ServiceInUse(backends)
    return ServiceInUse(
        backends,
        fails_open=any(failure.service == key for failure in resolution.failed_open),
        spares=_spare_backends(key, resolution),
        has_plain_check=any(claim.repeatable_check for claim in resolution.claims),
    )


def _spare_backends(key: ServiceKey, resolution: Resolution) -> tuple[Question, ...]:
    rows = next(rows for service, rows in resolution.services if service.key == key)
    reason = Reason.BACKUP if any(row.weight for row in rows) else Reason.DRAINED
    is_routed = resolution.vip.settings.forward is not ForwardingMethod.MASQUERADE
    spares = (out.backend for out in resolution.exclusions if out.reason is reason)
    return tuple(Question(key, Endpoint(backend.address, backend.port), is_routed) for backend in spares)


def past_firewall(services: Iterable[ServiceInUse], blocked: Mapping[ServiceKey, str]) -> tuple[list[ServiceInUse], str]:
    """The services that are not ``blocked``. If none of those has a backend, also the cause of one that is."""
    passing, causes = [], []
    for service in services:
        if service.serving and (cause := blocked.get(service.serving[0].service)):
            causes.append(cause)
        else:
            passing.append(service)
    if any(service.serving for service in passing):
        return passing, ""
    return passing, min(causes, default="")


class Replies:
    """What the kernel says of the replies to the clients of an address. Its counters lag by up to two seconds.

    IPVS counts an ICMP error as a reply (handle_response_icmp in net/netfilter/ipvs/ip_vs_core.c), and conntrack does not.
    So the counters prove nothing while no new flow gets a reply.
    """

    def __init__(self) -> None:
        self._counters: Mapping[ServiceKey, Counters] = {}
        self._read_at = -inf
        self._at_last_reply: dict[ServiceKey, Counters] = {}
        self._replied_at: dict[ServiceKey, float] = {}
        self._flows: Mapping[ServiceKey, Mapping[object, bool]] = {}
        self._unanswered_at: dict[ServiceKey, list[float]] = {}
        """When the last few flows began, if none has had its first reply since."""

    def follow_flows(self, flows: Mapping[ServiceKey, Mapping[object, bool]], now: float) -> None:
        """Take conntrack's clients of each service, and whether each has had a reply."""
        before, self._flows = self._flows, flows
        earlier, self._unanswered_at = self._unanswered_at, {}
        for key in before.keys() & flows.keys():
            if any(has_reply and not before[key].get(client) for client, has_reply in flows[key].items()):
                continue
            recent = [at for at in earlier.get(key, ()) if now - at <= _UNANSWERED_SECONDS]
            self._unanswered_at[key] = (recent + [now] * len(flows[key].keys() - before[key].keys()))[-_UNANSWERED_MIN:]

    def _fail_new_flows(self, key: ServiceKey) -> bool:
        return len(self._unanswered_at.get(key, ())) == _UNANSWERED_MIN

    def follow(self, counters: Mapping[ServiceKey, Counters], now: float) -> None:
        """Take a reading."""
        before, self._at_last_reply = self._at_last_reply, dict(counters)
        self._replied_at = {key: at for key, at in self._replied_at.items() if key in counters}
        for key in before.keys() & counters.keys():
            if counters[key].out_packets == before[key].out_packets:
                self._at_last_reply[key] = before[key]
            elif now - self._read_at <= _RECENT_SECONDS:
                self._replied_at[key] = now
        self._counters, self._read_at = counters, now

    def have_come(self, key: ServiceKey, *, since: float) -> bool:
        if self._fail_new_flows(key):
            return False
        return key in self._replied_at and self._replied_at[key] >= min(since, self._read_at - _COUNTING_SECONDS)

    @property
    def have_stopped(self) -> bool:
        """Whether the clients of a service that used to reply get nothing. One that is idle or never replies is fine."""
        for key, last in self._at_last_reply.items():
            unanswered = self._counters[key].in_packets - last.in_packets
            if last.out_packets and (unanswered >= _UNANSWERED_MIN or self._fail_new_flows(key)):
                return True
        return False


class Export:
    """The state of one address. ``was_exported`` says that the previous daemon has left its route."""

    def __init__(self, address: str, rng: Random, *, was_exported: bool) -> None:
        self.address = address
        self.verdict = EXPORTED if was_exported else STARTING
        self.replies = Replies()
        self._rng = rng
        self._answered_last: Question | None = None
        """The backend whose answer has shown that the address works, unless a fault has been found since."""
        self._have_accepted: set[ServiceKey] = set()
        self._faulty_since = self._unchecked_since = inf
        self._began, self._is_isolated = 0.0, False
        self._missed_at: float | None = None
        """When the question of rule 4 got a bad answer, while nothing else has been wrong since."""

    @property
    def is_exported(self) -> bool:
        return self.verdict.state is ExportState.EXPORTED

    @property
    def is_waiting(self) -> bool:
        """Whether it has a fault that has not lasted yet."""
        return self.is_exported and self._faulty_since < inf

    @property
    def waits_for_checks(self) -> bool:
        """Whether a backend without a result still holds the route up."""
        return self._began - self._unchecked_since < _FIRST_RESULT_SECONDS

    def begin(self, now: float, *, is_isolated: bool) -> None:
        """Begin a review. ``is_isolated`` says that this node has lost all other members."""
        if is_isolated and not self._is_isolated:
            self.replies = Replies()  # the datagrams that were ignored before say nothing about this isolation
        self._began, self._is_isolated = now, is_isolated

    def routine_question(self, services: Sequence[ServiceInUse]) -> Question | None:
        """The question of rule 4, if nothing is in doubt and its answer can matter."""
        if not self.is_exported or self._is_in_doubt(services) or not self._minds_silence(services):
            return None
        return self._answered_last

    def take_routine_answer(self, question: Question, answer: Answer, services: Sequence[ServiceInUse]) -> None:
        """A bad answer withdraws nothing. It only puts the address in doubt."""
        if not self.shows_that_it_works(question, answer, services):
            self._answered_last, self._missed_at = None, self._began

    def questions(self, services: Sequence[ServiceInUse]) -> list[Question]:
        """The backends to ask now, the most promising first. It is empty if nothing is in doubt, or none is in use."""
        if not self._is_in_doubt(services):
            return []
        ranks: dict[Question, tuple[bool, bool, float]] = {}
        for service in services:
            for question in service.backends:
                ranks[question] = question != self._answered_last, service.fails_open, self._rng.random()
        spares = [question for service in services for question in service.spares]
        self._rng.shuffle(spares)
        return sorted(ranks, key=ranks.__getitem__)[:_ASKED_MAX] + spares[:_SPARES_ASKED_MAX]

    def _is_in_doubt(self, services: Sequence[ServiceInUse]) -> bool:
        is_proved = any(self._answered_last in service.backends for service in services)
        return not is_proved or any(service.is_troubled for service in services)

    def judge(self, services: Sequence[ServiceInUse], answers: dict[Question, Answer]) -> ExportVerdict | None:
        """What the services and the answers to :meth:`questions` say; None if that is not known."""
        if self._is_isolated or any(service.is_troubled for service in services):
            self._missed_at = None
        if not services:
            return NO_VIP
        if not any(service.serving for service in services):
            return NO_BACKEND
        if not answers:
            return EXPORTED  # nothing was in doubt
        self._have_accepted.update(question.service for question, answer in answers.items() if answer is Answer.ACCEPTS)
        for question, answer in answers.items():
            if self.shows_that_it_works(question, answer, services):
                has_only_replies = answer is Answer.SILENT and self._minds_silence(services)
                if has_only_replies:  # those may be from before a fault
                    self._answered_last = None
                else:
                    self._answered_last, self._missed_at = question, None
                return EXPORTED
        return self._why_none_works(answers.values())

    def _why_none_works(self, answers: Container[Answer]) -> ExportVerdict | None:
        if Answer.UNCHECKED in answers:
            self._unchecked_since = min(self._unchecked_since, self._began)
            return STARTING
        if Answer.UNKNOWN in answers:
            return None
        self._unchecked_since = inf
        return NOT_READY if Answer.NOT_READY in answers else NO_ANSWER

    def shows_that_it_works(self, question: Question, answer: Answer, services: Sequence[ServiceInUse]) -> bool:
        if answer is Answer.ONLY_HOST:
            # A routed server may listen on the VIP alone. One that has accepted at its own address does not.
            return question.is_routed and question.service not in self._have_accepted
        if answer is Answer.SILENT:
            return self.replies.have_come(question.service, since=self._began) or not self._minds_silence(services)
        return answer is Answer.ACCEPTS

    def _minds_silence(self, services: Sequence[ServiceInUse]) -> bool:
        """Whether there is the other evidence of rule 8."""
        if any(service.is_troubled for service in services):
            return True
        if any(service.backends[0].service.protocol is Protocol.TCP for service in services):
            return True  # a TCP server must answer
        answered = [service for service in services if service.backends[0].service in self._have_accepted]
        if any(service.has_plain_check for service in answered):
            return True  # this host has made that check with success, so no firewall keeps it out
        if not self._is_isolated:
            return False
        if not self.is_exported:
            return True
        # The other members may have died. The last node must not give up over servers that were always silent.
        return bool(answered) or self.replies.have_stopped

    def follow(self, verdict: ExportVerdict | None, *, began: float, now: float) -> None:
        """Take the result of a review. A fault counts from the review's beginning, since silence takes time to show."""
        if verdict is None:
            return
        if verdict.state is ExportState.EXPORTED:
            self.verdict, self._faulty_since, self._unchecked_since = verdict, inf, inf
            return
        self._answered_last, self._faulty_since = None, min(self._faulty_since, began)
        if self.is_exported and verdict.state.is_fault and now - self._faulty_since < _PATIENCE_SECONDS:
            return
        if verdict == NO_ANSWER and self._missed_at is not None and now - self._missed_at < _ROUTINE_PATIENCE_SECONDS:
            return
        self.verdict, self._missed_at = verdict, None
