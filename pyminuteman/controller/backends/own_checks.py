"""Runs a node's health checks: the default check of each backend, and the checks that belong to single VIPs."""

from __future__ import annotations

from collections.abc import Container, Mapping

from pyminuteman.controller.backends.verdicts import Pair
from pyminuteman.health.monitor import Health, Monitor, Target
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.targets import suits, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.vips.model import VIP, Backend, BackendKey

CheckKey = BackendKey | Target
"""A backend stands for its default check. Any other check is its own key, so that equal ones run once."""


class OwnChecks:
    """The checks of one monitor."""

    def __init__(self, monitor: Monitor[CheckKey]) -> None:
        self._monitor = monitor
        self._keys: dict[Pair, CheckKey] = {}

    def watch(self, defaults: Mapping[BackendKey, Target], of_vips: Mapping[Pair, Target]) -> None:
        """Replace all checks."""
        self._keys = {pair: pair[1] if defaults.get(pair[1]) == target else target for pair, target in of_vips.items()}
        targets = {self._keys[pair]: target for pair, target in of_vips.items()}
        targets.update(defaults.items())
        self._monitor.watch(targets)

    def of_backends(self) -> dict[BackendKey, Health]:
        """The results of the default checks."""
        return {key: health for key, health in self._monitor.known().items() if isinstance(key, BackendKey)}

    def of_vips(self) -> dict[Pair, Health]:
        """The results of the other checks."""
        return {pair: health for pair, key in self._keys.items() if (health := self._monitor.health(key)) is not None}


def has_default_check(vip: VIP) -> bool:
    """Whether its backends have the check that is made once for all VIPs, and that all nodes follow and may repeat."""
    return vip.key.protocol is Protocol.TCP and vip.settings.check is None


def default_target(health: SourceHealthConfig, backend: Backend, own_addresses: Container[str]) -> Target | None:
    """That check of one backend; None if ``health`` has none for TCP."""
    check = health.default_check
    return target_of(check, health, backend, Protocol.TCP, own_addresses) if suits(check, Protocol.TCP) else None


def checks_of_vip(vip: VIP, health: SourceHealthConfig, own_addresses: Container[str]) -> dict[Pair, Target]:
    """The checks of a VIP that has no default check in that sense. That of ``health`` counts if it has none of its own."""
    check, protocol = vip.settings.check or health.default_check, vip.key.protocol
    if not check.kind or (vip.settings.check is None and not suits(check, protocol)):
        return {}
    return {(vip.key, backend.key): target_of(check, health, backend, protocol, own_addresses) for backend in vip.backends}
