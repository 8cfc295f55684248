"""TCP probes of backends on hosts whose reachability the membership cannot determine. Pure.

1. A backend keeps its last state until there is a result.
2. If it answers, it takes connections. If not, it gets weight 0 and is removed :data:`REMOVE_AFTER_SECONDS` later.
3. If the backend itself cannot be probed, its host's daemon port is, and a refusal counts as an answer. This applies to UDP,
   which has no universal reply, and to routed or tunnelled VIPs, whose servers need not listen on the host's address.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Final, Protocol

from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.monitor import Target
from pyminuteman.ipvs import ForwardingMethod, ServiceKey
from pyminuteman.ipvs import Protocol as IPProtocol
from pyminuteman.verdict import Verdict
from pyminuteman.vips.model import VIP, Backend, BackendKey
from pyminuteman.vips.resolution import Reach

REMOVE_AFTER_SECONDS: Final = 3.0
"""Delay from weight 0 to removal, so that a briefly unplugged cable costs no connection. The total matches keepalived's
TCP_CHECK (4.3 s)."""
_TIMEOUT_SECONDS: Final = 0.2
"""Timeout of one handshake. Hosts within a site answer in milliseconds."""

KernelTable = Mapping[ServiceKey, Mapping[BackendKey, int]]
"""Weights by service and destination."""


def policy(min_timeout_seconds: float = 0.0) -> CheckPolicy:
    """The probe policy: two attempts, since a packet may be lost. Detects a dead backend in half a second.

    ``min_timeout_seconds`` is the membership's minimum timeout, which is longer between sites.
    """
    return CheckPolicy(
        interval_seconds=1.0,
        undecided_interval_seconds=0.05,
        timeout_seconds=max(_TIMEOUT_SECONDS, 3 * min_timeout_seconds),
        rise=1,
        fall=2,
    )


@lru_cache(maxsize=1 << 15)
def _target(address: str, port: int, check_policy: CheckPolicy, *, refusal_passes: bool = False) -> Target:
    """Cached, because every refresh lists all targets, and building a check validates it."""
    return Target(TCPCheck(address, port, refusal_passes), check_policy)


class Answer(Protocol):
    """A probe result: the part of :class:`pyminuteman.health.monitor.Health` that is used here."""

    @property
    def verdict(self) -> Verdict:
        """Whether the backend answers; unknown until enough probes have run."""

    @property
    def since(self) -> float:
        """When that last changed."""


class Probes:
    """Selects the backends to probe, and derives their reachability from the results.

    Attributes:
        targets: The probes to run now.
        again_at: When the result of :meth:`look` changes without new input; infinity for never.
    """

    def __init__(self, check_policy: CheckPolicy) -> None:
        self.targets: dict[BackendKey, Target] = {}
        self.again_at = math.inf
        self._policy = check_policy
        self._heard: dict[str, Reach] = {}
        self._inherited: dict[BackendKey, Reach] = {}

    def begin(self, kernel: KernelTable, backends: Iterable[tuple[VIP, Backend]]) -> None:
        """Inherit the states of unheard hosts' backends from the table that the previous run left in the kernel.

        Each holds until the backend answers or its host is heard.
        """
        for vip, backend in backends:
            host = vip.key.host
            rows = kernel.get(ServiceKey(vip.key.protocol, host, vip.key.port)) if isinstance(host, str) else None
            reach = Reach.UP
            if rows is not None and not rows.get(backend.key):
                reach = Reach.SUSPECT if backend.key in rows else Reach.DOWN
            self._inherited[backend.key] = min(reach, self._inherited.get(backend.key, reach))

    @property
    def has_inherited(self) -> bool:
        return bool(self._inherited)

    def is_inherited(self, backend: BackendKey) -> bool:
        return backend in self._inherited

    def was_out(self, backend: BackendKey) -> bool:
        """Whether it still has an inherited state in which it takes no connections."""
        return self._inherited.get(backend, Reach.UP) is not Reach.UP

    def look(
        self,
        unheard: Mapping[str, int | None],
        heard: Mapping[str, Reach],
        backends_on: Callable[[str], Iterable[tuple[VIP, Backend]]],
        answer_of: Callable[[BackendKey], Answer | None],
        now: float,
    ) -> dict[BackendKey, Reach]:
        """The reachability of backends on unheard hosts, except those that are UP.

        ``unheard`` maps each host's address to its daemon's port, or None if unknown. ``now`` is on the clock of the answers.
        """
        self._heard = {**{agent: reach for agent, reach in self._heard.items() if agent in unheard}, **heard}
        self.targets, self.again_at = {}, math.inf
        reaches: dict[BackendKey, Reach] = {}
        inherited: dict[BackendKey, Reach] = {}
        for agent, port in unheard.items():
            for vip, backend in backends_on(agent):
                key = backend.key
                self._add_target(vip, backend, port)
                last = self._inherited.get(key, self._heard.get(agent, Reach.UP))
                answer = answer_of(key)
                verdict = Verdict.UNKNOWN if answer is None else answer.verdict
                reach = last if verdict is Verdict.UNKNOWN else Reach.UP
                if answer is not None and verdict is Verdict.BAD:
                    reach = min(last, self._silent_since(answer.since, now))
                if reach is not Reach.UP:
                    reaches[key] = reach
                if key in self._inherited and verdict is not Verdict.GOOD:
                    inherited[key] = self._inherited[key]
        self._inherited = inherited
        return reaches

    def _add_target(self, vip: VIP, backend: Backend, port: int | None) -> None:
        if vip.key.protocol is IPProtocol.TCP and vip.settings.forward is ForwardingMethod.MASQUERADE:
            self.targets[backend.key] = _target(backend.address, backend.port, self._policy)
        elif port is not None:
            self.targets.setdefault(backend.key, _target(backend.agent, port, self._policy, refusal_passes=True))

    def _silent_since(self, since: float, now: float) -> Reach:
        gone_at = since + REMOVE_AFTER_SECONDS
        if now >= gone_at:
            return Reach.DOWN
        self.again_at = min(self.again_at, gone_at)
        return Reach.SUSPECT
