"""Decides whether this node exports an address of ``host.export``, so that a routing daemon announces it. Pure.

Every change makes the routers spread all connections anew, and a wrong reason to withdraw would apply to all nodes at once.

1. One working service keeps the address, because a router cannot tell its ports apart.
2. The kernel's table says which backends are in use. After a restart, it has the services that the daemon has yet to hear of.
3. A failed check withdraws nothing by itself, since it may be wrong. It makes this host ask the backends that are in use.
4. So does a start, because backends without a result are used too. While one that has answered is in use and nothing fails,
   nothing is sent.
5. What is not known changes nothing. So a restart keeps the route, and a host that has just booted has none.
6. A fault must last for a second. A drain of the node does not wait.
7. A backup counts before it has taken over. So does a drained backend that was the last, because its open connections need
   the route.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping, Sequence
from enum import Enum, StrEnum, auto
from itertools import chain
from math import inf
from random import Random
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.ipvs import ForwardingMethod, Protocol, ServiceKey, Snapshot
from pyminuteman.vips.resolution import Reason, Resolution

_PATIENCE_SECONDS: Final = 0.9
"""It covers the edit of a VIP, and a server that is started again at once. It ends just before the next review."""
_ASKED_MAX: Final = 8
"""So many backends of an address are asked in one round."""
_SPARES_ASKED_MAX: Final = 2


class ExportState(StrEnum):
    """Whether an address is exported, or why not. The values are those of the API and of the metric."""

    EXPORTED = "exported"
    STARTING = "starting"
    DRAINED = "drained"
    STOPPING = "stopping"
    NO_VIP = "no_vip"
    NO_BACKEND = "no_backend"
    NO_ANSWER = "no_answer"
    NOT_LOCAL = "not_local"
    NOT_FORWARDING = "not_forwarding"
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
NOT_LOCAL: Final = ExportVerdict(ExportState.NOT_LOCAL, "this host does not have that address. See 'minuteman doctor'")


class Answer(Enum):
    """What asking a backend has shown."""

    ACCEPTS = auto()
    """It accepts a TCP connection. With other protocols, its host is there and has not refused."""
    ONLY_HOST = auto()
    """It accepts no TCP connection at its own address, but its host is there."""
    SILENT = auto()
    CLOSED = auto()
    """A datagram has caused an error."""
    UNKNOWN = auto()
    """This host could not ask."""


class Question(NamedTuple):
    """A backend that the kernel uses for a service. ``is_routed`` says that its replies bypass this host."""

    service: ServiceKey
    backend: Endpoint
    is_routed: bool = False


class ServiceInUse(NamedTuple):
    """A service in the kernel, with the backends that take its new connections, and the spare ones of rule 7."""

    backends: tuple[Question, ...]
    fails_open: bool = False
    spares: tuple[Question, ...] = ()

    @property
    def is_troubled(self) -> bool:
        return self.fails_open or not self.backends


def failing_open(resolutions: Iterable[Resolution]) -> set[ServiceKey]:
    """The services that use failing backends, because they have no others."""
    return {failure.service for failure in chain.from_iterable(resolution.failed_open for resolution in resolutions)}


def spare_backends(resolutions: Iterable[Resolution], addresses: Container[str]) -> dict[ServiceKey, tuple[Question, ...]]:
    """Those of the services at these addresses."""
    spares = {}
    for resolution in resolutions:
        is_routed = resolution.vip.settings.forward is not ForwardingMethod.MASQUERADE
        for service, rows in resolution.services:
            if service.key.address in addresses:
                reason = Reason.BACKUP if any(row.weight for row in rows) else Reason.DRAINED
                spares[service.key] = tuple(
                    Question(service.key, Endpoint(out.backend.address, out.backend.port), is_routed)
                    for out in resolution.exclusions
                    if out.reason is reason
                )
    return spares


def services_in_use(
    keys: Iterable[ServiceKey],
    table: Snapshot,
    failing: Container[ServiceKey],
    spares: Mapping[ServiceKey, tuple[Question, ...]],
) -> list[ServiceInUse]:
    """What the kernel's table has for these services."""
    services = []
    for key in keys:
        backends = tuple(
            Question(key, Endpoint(row.address, row.port), row.forward is not ForwardingMethod.MASQUERADE)
            for row in table.destinations(key)
            if row.weight
        )
        services.append(ServiceInUse(backends, key in failing, spares.get(key, ())))
    return services


class Export:
    """The state of one address. ``was_exported`` says that the previous daemon has left its route."""

    def __init__(self, address: str, rng: Random, *, was_exported: bool) -> None:
        self.address = address
        self.verdict = EXPORTED if was_exported else STARTING
        self._rng = rng
        self._answered_last: Question | None = None
        """The backend whose answer has shown that the address works, unless a fault has been found since."""
        self._have_accepted: set[ServiceKey] = set()
        self._faulty_since = inf

    @property
    def is_exported(self) -> bool:
        return self.verdict.state is ExportState.EXPORTED

    @property
    def is_waiting(self) -> bool:
        """Whether it has a fault that has not lasted yet."""
        return self.is_exported and self._faulty_since < inf

    def questions(self, services: Sequence[ServiceInUse]) -> list[Question]:
        """The backends to ask now, the most promising first. It is empty if nothing is in doubt, or none is in use."""
        is_proved = any(self._answered_last in service.backends for service in services)
        if is_proved and not any(service.is_troubled for service in services):
            return []
        ranks: dict[Question, tuple[bool, bool, float]] = {}
        for service in services:
            for question in service.backends:
                ranks[question] = question != self._answered_last, service.fails_open, self._rng.random()
        spares = [question for service in services for question in service.spares]
        self._rng.shuffle(spares)
        return sorted(ranks, key=ranks.__getitem__)[:_ASKED_MAX] + spares[:_SPARES_ASKED_MAX]

    def judge(self, services: Sequence[ServiceInUse], answers: dict[Question, Answer]) -> ExportVerdict | None:
        """What the services and the answers to :meth:`questions` say; None if that is not known."""
        if not services:
            return NO_VIP
        if not any(service.backends or service.spares for service in services):
            return NO_BACKEND
        if not answers:
            return EXPORTED  # nothing was in doubt
        self._have_accepted.update(question.service for question, answer in answers.items() if answer is Answer.ACCEPTS)
        for question, answer in answers.items():
            if self._shows_that_it_works(question, answer, services):
                self._answered_last = question
                return EXPORTED
        return None if Answer.UNKNOWN in answers.values() else NO_ANSWER

    def _shows_that_it_works(self, question: Question, answer: Answer, services: Sequence[ServiceInUse]) -> bool:
        if answer is Answer.ONLY_HOST:
            # A routed server may listen on the VIP alone. One that has accepted at its own address does not.
            return question.is_routed and question.service not in self._have_accepted
        if answer is Answer.SILENT:
            # A UDP server behind a firewall shows no sign of life, so silence counts only beside other evidence.
            return not any(service.is_troubled or service.backends[0].service.protocol is Protocol.TCP for service in services)
        return answer is Answer.ACCEPTS

    def follow(self, verdict: ExportVerdict | None, *, began: float, now: float) -> None:
        """Take the result of a review. A fault counts from the review's beginning, since silence takes time to show."""
        if verdict is None:
            return
        if verdict.state is ExportState.EXPORTED:
            self.verdict, self._faulty_since = verdict, inf
            return
        self._answered_last, self._faulty_since = None, min(self._faulty_since, began)
        if self.is_exported and verdict.state.is_fault and now - self._faulty_since < _PATIENCE_SECONDS:
            return
        self.verdict = verdict
