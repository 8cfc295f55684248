"""Decides which refusals reach their clients, and which are dropped so that the client tries again. Pure.

1. A report only makes this host probe the backend (:mod:`~pyminuteman.controller.backends.rule`).
2. A refusal is dropped once a backend of the VIP has answered a probe just now. It passes once all have failed a probe.
   If neither is clear within :data:`HOLD_SECONDS`, it passes only if no backend is left that was working when last seen.
3. A connection gets :data:`CHANCES_MAX` further chances.
4. Its client is nudged (:mod:`~pyminuteman.controller.second_chance.nudges`) once conntrack has forgotten it. A reset has ended
   the entry by itself. After an ICMP error or silence the entry must be deleted first, which :meth:`Chances.moved` reports.
5. Hosts often fall silent together, and are noticed one by one. A nudge works only once, so after a host's silence it waits
   until the VIP's other backends have answered a probe, or are out too.
6. A refusal by a backend that was withdrawn a moment ago is treated like any other.
7. A service that uses backends which are all proved bad is left out of the rules, so that its refusals do not crowd out those
   of others. They then cause no probes, so its backends are probed regularly instead.

A report names the backend, but not the VIP. If several VIPs use that backend, an alternative behind any of them is enough. At
worst, a client of another one is then refused a second later.
"""

from collections import Counter, deque
from collections.abc import Mapping
from math import inf
from typing import Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import address_family
from pyminuteman.controller.backends.states import BackendStates, is_watched
from pyminuteman.controller.own_connections import OwnConnection
from pyminuteman.controller.refusals import NO_REFUSALS, Refusals
from pyminuteman.controller.second_chance.nudges import WAIT_SECONDS, Nudges
from pyminuteman.controller.second_chance.withdrawals import Withdrawals, about_to_lose
from pyminuteman.health.results import Result
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.host.second_chance.nudge import Nudge
from pyminuteman.host.second_chance.packets import Attempt
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.resolution import Resolution

_TURNED_AWAY_KEPT: Final = 256
HOLD_SECONDS: Final = 0.7
"""Less than the second after which a client repeats its SYN."""
CHANCES_MAX: Final = 3
_REMEMBER_SECONDS: Final = 20.0
"""Longer than a client takes to use up its chances: it repeats its SYN after 1, 3 and 7 s."""
_REMEMBERED_MAX: Final = 32768
_HOSTS_MAX: Final = 32
"""Of a VIP's other hosts, so many are probed before a nudge."""
COUNTERS: Final = ("refusals", "repeated_syns", "retried", "passed")

Decision = tuple[bytes, bool]
"""A queued packet, and whether it passes."""
_Alternatives = list[tuple[VIP, list[Backend]]]
"""The backends that could take a refused connection, by VIP."""


class _Held(NamedTuple):
    packet: bytes
    attempt: Attempt
    at: float
    is_icmp: bool


class _Tried(NamedTuple):
    servers: tuple[RawEndpoint, ...]
    at: float


class _RollCall(NamedTuple):
    """The backends that must answer before these connections are nudged."""

    since: float
    backends: list[Backend]
    attempts: set[Attempt]


class Chances:
    """The refusals of one network namespace. The kernel's queue limits how many are held.

    Attributes:
        services: The VIPs whose failures are reported, by address and port. The caller keeps it up to date.
        resolutions: Those that the kernel has; likewise.
        withdrawals: The backends that the kernel has just lost; likewise.
        dead_services: The services that are left out of the rules, each as its VIP and its address family.
        counts: See :data:`COUNTERS`.
        refusals: The connections that IPVS has refused, by VIP.
        untold: The connections to each backend that were retried since the caller last emptied this.
        nudges: The retried connections whose clients have not been nudged yet.
    """

    def __init__(self, states: BackendStates) -> None:
        self.services: dict[RawEndpoint, VIPKey] = {}
        self.resolutions: Mapping[VIPKey, Resolution] = {}
        self.withdrawals = Withdrawals()
        self.dead_services: frozenset[tuple[VIPKey, int]] = frozenset()
        self.counts = dict.fromkeys(COUNTERS, 0)
        self.refusals: dict[VIPKey, Refusals] = {}
        self._turned_away: deque[Attempt] = deque(maxlen=_TURNED_AWAY_KEPT)
        self.untold: Counter[BackendKey] = Counter()
        self.nudges = Nudges()
        self._states = states
        self._held: dict[tuple[RawEndpoint, tuple[VIPKey, ...]], list[_Held]] = {}
        self._tried: dict[RawEndpoint, _Tried] = {}
        """By client, the oldest first."""
        self._roll_calls: dict[VIPKey, _RollCall] = {}

    @property
    def due(self) -> float:
        """When to call :meth:`settle` if no probe ends before."""
        return min((held[0].at + HOLD_SECONDS for held in self._held.values()), default=inf)

    def unanswered(self, attempt: Attempt, now: float) -> None:
        """Note a repeated SYN."""
        vip, own = self._vip_at(attempt.server), self._states.table.own_addresses
        if vip is None:
            self.counts["repeated_syns"] += 1
            vip_backends = self._backends_at(attempt.server)
        else:  # IPVS has yet to see it. It is reported again on its way out, unless its backend is this host itself.
            vip_backends = [(vip, backend) for backend in vip.backends if backend.address in own or backend.agent in own]
        for vip, backend in vip_backends:
            self._states.suspect(vip, [backend], Result.SILENT, now)

    def turned_away(self, attempt: Attempt, now: float) -> None:
        """Note a connection that IPVS has refused."""
        if attempt in self._turned_away:  # a client of IPv6 takes only the second error for final
            return
        self._turned_away.append(attempt)
        if self._states.own_connections.has(OwnConnection(attempt.client[1], *attempt.server), now):
            return
        if (key := self.services.get(attempt.server)) is not None:
            self.refusals[key] = Refusals(self.refusals.get(key, NO_REFUSALS).total + 1, now)

    def refused(self, attempt: Attempt, packet: bytes, now: float, *, is_icmp: bool = False) -> bool:
        """Record a refusal. Return True if :meth:`settle` will decide on it, and False if the caller must let it pass now."""
        self.counts["refusals"] += 1
        if (vip := self._vip_at(attempt.server)) is not None:  # IPVS has found no route to the backend that it chose
            self._states.suspect(vip, vip.backends, Result.SILENT, now)
            vips = [vip.key]
        else:
            vip_backends = self._backends_at(attempt.server)
            for vip, backend in vip_backends[:1]:
                # Two refusals for one connection mean that many backends have stopped. Its chances would not last to find them.
                suspects = vip.backends if self._earlier(attempt, now) else [backend]
                self._states.suspect(vip, suspects, Result.REFUSED, now)
            vips = self._vips_meant(attempt.server, vip_backends, now)
        if not vips or len(self._earlier(attempt, now)) >= CHANCES_MAX:
            self.counts["passed"] += 1
            return False
        self._held.setdefault((attempt.server, tuple(vips)), []).append(_Held(packet, attempt, now, is_icmp))
        return True

    def _vips_meant(self, server: RawEndpoint, vip_backends: list[tuple[VIP, Backend]], now: float) -> list[VIPKey]:
        """The VIPs through which a client may have reached this backend."""
        in_use = [vip.key for vip, backend in vip_backends if self._is_in_use(vip, backend)]
        listing = in_use or [vip.key for vip, _ in vip_backends]
        if found := listing + self.withdrawals.vips_of(server, now):
            return list(dict.fromkeys(found))
        return about_to_lose(server, self.resolutions, self._states.table.vips)

    def reported(self) -> set[RawEndpoint]:
        """The services whose failures the rules are to report."""
        left_out = self.left_out()
        return {service for service, key in self.services.items() if (key, address_family(service[0])) not in left_out}

    def left_out(self) -> set[tuple[VIPKey, int]]:
        """The dead services that still send their clients to backends. The others have only the refusals of IPVS."""
        return {(key, family) for key, family in self.dead_services if self._uses_backends(key)}

    def _uses_backends(self, key: VIPKey) -> bool:
        resolution = self.resolutions.get(key)
        return resolution is None or len(resolution.exclusions) < len(resolution.vip.backends)

    def review_dead_services(self) -> None:
        """Let the rules report the services again that have a backend now. Call it after a decision."""
        self.dead_services &= self._states.awaited

    def settle(self, now: float) -> list[Decision]:
        """Decide on the held refusals, as far as that is possible."""
        decisions: list[Decision] = []
        dead_before = self.dead_services
        for (server, keys), waiting in list(self._held.items()):
            others = self._alternatives(server, keys, waiting[0].at)
            verdict = self._any_answers(others, waiting[0].at, now)
            if verdict is Verdict.BAD:  # not before a refusal, so that the outage of an idle VIP changes no rule
                family = address_family(server[0])
                self.dead_services |= {(key, family) for key in keys if self._states.is_dead(key, family)}
            while waiting and (verdict is not Verdict.UNKNOWN or now >= waiting[0].at + HOLD_SECONDS):
                packet, attempt, _, is_icmp = waiting.pop(0)
                is_retried = self._any_may_answer(others) if verdict is Verdict.UNKNOWN else verdict is Verdict.GOOD
                decisions.append((packet, not is_retried))
                if not is_retried:
                    self.counts["passed"] += 1
                    self.nudges.discard(attempt)
                    continue
                self._retry(attempt, now)
                if not is_icmp:
                    self.nudges.add(attempt, keys, now)
            if not waiting:
                del self._held[server, keys]
        if self.dead_services != dead_before:
            self._states.await_returns(self.dead_services, now)
        return decisions

    def take_nudges(self, now: float) -> list[Nudge]:
        """The nudges to send now. Ask after :meth:`settle`, and whenever ``resolutions`` have changed."""
        held = {chance.attempt for waiting in self._held.values() for chance in waiting}
        for vip, call in list(self._roll_calls.items()):
            if now < call.since + WAIT_SECONDS and self._is_anybody_missing(vip, call):
                held |= call.attempts
            else:
                del self._roll_calls[vip]
        return self.nudges.take(self.resolutions, held, now)

    def release(self) -> list[bytes]:
        """Give up all held refusals."""
        held, self._held = self._held, {}
        return [chance.packet for waiting in held.values() for chance in waiting]

    def moved(self, attempt: Attempt, service: RawEndpoint, now: float) -> None:
        """Note a connection that was waiting for a backend when that was taken out, now that its conntrack entry is deleted."""
        if service in self.services:
            self.nudges.add(attempt, (self.services[service],), now)
            if any(backend.agent in self._states.decision.hosts.reach for _, backend in self._backends_at(attempt.server)):
                self._call_the_roll(self.services[service], attempt, now)
        if attempt.server not in self._earlier(attempt, now):  # one that an ICMP error has refused is counted already
            self._retry(attempt, now)

    def _call_the_roll(self, key: VIPKey, attempt: Attempt, now: float) -> None:
        states = self._states
        vip = states.table.vips.get(key)
        if vip is None:
            return
        if key not in self._roll_calls:
            by_host = {
                backend.agent or backend.address: backend
                for backend in states.usable(vip, address_family(attempt.server[0]))
                if backend.agent not in states.table.own_addresses and states.table.takes_connections(key, backend.key)
            }
            backends = list(by_host.values())[:_HOSTS_MAX]
            states.suspect(vip, backends, Result.REFUSED, now)  # as urgently as after a refusal, since clients are waiting
            self._roll_calls[key] = _RollCall(now, backends, set())
        self._roll_calls[key].attempts.add(attempt)

    def _is_anybody_missing(self, key: VIPKey, call: _RollCall) -> bool:
        """Whether the kernel still uses a backend that has not answered."""
        resolution = self.resolutions.get(key)
        if resolution is None:
            return False
        out = {exclusion.backend for exclusion in resolution.exclusions}
        for backend in call.backends:
            probes = self._states.probes.backends.get(backend.key)
            if probes is None or backend.key in out:
                continue
            if probes.fails or probes.checked_at < call.since:
                return True
        return False

    def _alternatives(self, server: RawEndpoint, keys: tuple[VIPKey, ...], since: float) -> _Alternatives:
        states, refuser = self._states, BackendKey(*server)

        def has_refused(backend: Backend) -> bool:
            """The backend that has refused is no alternative, unless it has answered a probe since."""
            probes = states.probes.backends.get(backend.key)
            return probes is not None and probes.endpoint == refuser and probes.checked_at < since

        vips = filter(None, map(states.table.vips.get, keys))
        return [(vip, [backend for backend in states.usable(vip, refuser.family) if not has_refused(backend)]) for vip in vips]

    def _any_answers(self, others: _Alternatives, since: float, now: float) -> Verdict:
        verdict = Verdict.BAD
        for vip, backends in others:
            found = self._states.find_answering(vip, backends, since, now)
            if found is Verdict.GOOD:
                return found
            if found is Verdict.UNKNOWN:
                verdict = found
        return verdict

    def _any_may_answer(self, others: _Alternatives) -> bool:
        """Probes that have not ended in time say nothing against their backends."""
        probed = self._states.probes.backends
        return any(backend.key not in probed or not probed[backend.key].fails for _, backends in others for backend in backends)

    def _vip_at(self, endpoint: RawEndpoint) -> VIP | None:
        key = self.services.get(endpoint)
        return None if key is None else self._states.table.vips.get(key)

    def _backends_at(self, server: RawEndpoint) -> list[tuple[VIP, Backend]]:
        return [(vip, backend) for vip, backend in self._states.backends_at(BackendKey(*server)) if has_second_chance(vip)]

    def _is_in_use(self, vip: VIP, backend: Backend) -> bool:
        resolution = self.resolutions.get(vip.key)
        return resolution is not None and all(exclusion.backend != backend.key for exclusion in resolution.exclusions)

    def _earlier(self, attempt: Attempt, now: float) -> tuple[RawEndpoint, ...]:
        """The backends that this connection has been taken away from."""
        while self._tried:
            oldest = next(iter(self._tried))
            if now - self._tried[oldest].at < _REMEMBER_SECONDS and len(self._tried) < _REMEMBERED_MAX:
                break
            del self._tried[oldest]
        tried = self._tried.get(attempt.client)
        return () if tried is None else tried.servers

    def _retry(self, attempt: Attempt, now: float) -> None:
        servers = (*self._earlier(attempt, now), attempt.server)[-CHANCES_MAX:]
        self._tried.pop(attempt.client, None)
        self._tried[attempt.client] = _Tried(servers, now)
        self.counts["retried"] += 1
        for _, backend in self._backends_at(attempt.server)[:1]:
            self._states.retried[backend.key] += 1
            self.untold[backend.key] += 1


def has_second_chance(vip: VIP) -> bool:
    """Whether the VIP's failing connections are reported and retried."""
    return vip.key.protocol is Protocol.TCP and is_watched(vip)
