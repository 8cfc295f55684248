"""Health checks as operators write them: ``tcp``, ``http:/PATH``, ``exec:/PROGRAM``."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pyminuteman.health.checks import Check, CommandCheck, HTTPCheck, TCPCheck
from pyminuteman.health.hysteresis import CheckPolicy, InvalidCheckError
from pyminuteman.health.monitor import Monitor, Target
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey

MakeCheck = Callable[[Backend], Check]

_KINDS = "tcp, http, http:/PATH or exec:/PROGRAM"


def parse_check(text: str) -> MakeCheck:
    """Parse ``tcp``, ``http:/PATH`` or ``exec:/PROGRAM`` (called with address and port) into a factory of checks.

    Raises:
        InvalidCheckError: It is none of these.
    """
    kind, colon, rest = text.strip().partition(":")
    kind = kind.strip().lower()
    if kind == "http" and rest.startswith("//"):
        raise InvalidCheckError(f"{text!r:.80} names a host; each backend is checked at its own address, so write http:/PATH")
    makers: dict[str, MakeCheck] = {
        "tcp": lambda backend: TCPCheck(backend.address, backend.port),
        "http": lambda backend: HTTPCheck(address=backend.address, port=backend.port, path=rest or "/"),
        "exec": lambda backend: CommandCheck((rest, backend.address, str(backend.port))),
    }
    if kind not in makers or (kind == "tcp" and colon):
        raise InvalidCheckError(f"{text!r} is not a check: {_KINDS}")
    makers[kind](Backend("192.0.2.1", 1))  # validate now rather than at the first backend
    return makers[kind]


def targets(vips: Iterable[VIP], make: MakeCheck, policy: CheckPolicy) -> dict[BackendKey, Target]:
    """One check target per backend of a TCP VIP. UDP has no reply that all servers give."""
    backends = {backend.key: backend for vip in vips if vip.key.protocol == Protocol.TCP for backend in vip.backends}
    return {key: Target(make(backend), policy) for key, backend in backends.items()}


def failing(vips: Iterable[VIP], monitor: Monitor[BackendKey]) -> frozenset[tuple[VIPKey, BackendKey]]:
    """The backends of TCP VIPs that are unhealthy."""
    return frozenset(
        (vip.key, backend.key)
        for vip in vips
        if vip.key.protocol == Protocol.TCP
        for backend in vip.backends
        if (health := monitor.health(backend.key)) is not None and not health.healthy
    )
