"""One check for the backends of all TCP VIPs, for programs that run their own monitor."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pyminuteman.health.checks import Check
from pyminuteman.health.hysteresis import CheckPolicy, InvalidCheckError
from pyminuteman.health.monitor import Monitor, Target
from pyminuteman.health.targets import suits, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.parsing.fields import Invalid
from pyminuteman.vips.check_document import read_check
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey

MakeCheck = Callable[[Backend], Check]


def parse_check(text: str) -> MakeCheck:
    """Parse a check such as ``tcp``, ``http:/PATH`` or ``exec:/PROGRAM`` (run with address and port) into a factory of checks.

    Raises:
        InvalidCheckError: The text is not a check for TCP backends.
    """
    try:
        check = read_check(text, ())
    except Invalid as error:
        raise InvalidCheckError(error.reason) from None
    if not suits(check, Protocol.TCP):
        raise InvalidCheckError(f"{text!r} is not a check for TCP backends, such as tcp, http:/PATH or exec:/PROGRAM")
    return lambda backend: target_of(check, CheckPolicy(), backend, Protocol.TCP).check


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
