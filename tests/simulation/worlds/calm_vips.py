"""Draws the VIPs of a calm day, with all the settings that could turn a doubt into harm."""

from collections.abc import Sequence
from random import Random
from typing import Final, NamedTuple

from pyminuteman.ipvs.service import Persistence
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPSettings

_SPREADING: Final = ("wlc", "rr", "wrr")
_HASHING: Final = ("dh", "sh", "mh")
_BACKENDS_MAX: Final = 6
_CHECK_PORT_OFFSET: Final = 1000


class DrawnVIP(NamedTuple):
    """A VIP, and those of its backends that fail its check, as the replicas of a database do."""

    vip: VIP
    replicas: tuple[BackendKey, ...]

    @property
    def tolerated_seconds(self) -> float:
        """The longest pause to draw. The default check fails after 2.9 s of silence, and the drawn ones after 7 s."""
        return 2.5 if self.vip.settings.check is None else 5.0

    @property
    def tolerates_overload(self) -> bool:
        """A VIP's own check is proof when it fails, which it does if it waits in the same queue as the clients."""
        check = self.vip.settings.check
        return check is None or not check.kind or check.port is not None

    def checked_at(self, backend: BackendKey) -> BackendKey:
        """The server that answers a backend's health check."""
        check = self.vip.settings.check
        if check is None or check.port is None:
            return backend
        return BackendKey(backend.address, check.port)

    def __str__(self) -> str:
        backends = [
            f"{backend.key}{' (backup)' * backend.backup}{' (replica)' * (backend.key in self.replicas)}"
            for backend in self.vip.backends
        ]
        return f"{self.vip.key} has {', '.join(backends)} and {self.vip.settings}"


def draw_vip(rng: Random, number: int, addresses: Sequence[str]) -> DrawnVIP:
    """Draw a VIP whose backends are at some of these addresses, of which there must be six."""
    port = 8000 + number
    settings = _draw_settings(rng, port)
    places = rng.sample(addresses, rng.randint(1, _BACKENDS_MAX))
    backends = [Backend(address, port) for address in places]
    replicas: tuple[BackendKey, ...] = ()
    has_roles = settings.check is not None and settings.check.kind == "http"
    if has_roles and happens(rng, 0.4):
        replicas = tuple(backend.key for backend in backends[1:])
    elif len(backends) > 1 and happens(rng, 0.4):
        backends[-1] = Backend(places[-1], port, backup=True)
    return DrawnVIP(VIP.tcp(f"11.0.0.{number}", 80, backends, settings), replicas)


def _draw_settings(rng: Random, port: int) -> VIPSettings:
    scheduler = rng.choice(_SPREADING + _HASHING)
    checks = (
        None,
        None,
        HealthCheck(""),
        HealthCheck("http", path="/health", timeout_seconds=3),
        HealthCheck("http", port=port + _CHECK_PORT_OFFSET, path="/primary", interval_seconds=0.5, timeout_seconds=3),
    )
    return VIPSettings(
        scheduler=scheduler,
        persistence=rng.choice((None, None, Persistence())),
        second_chance=happens(rng, 0.8),
        check=rng.choice(checks),
        when_all_fail="refuse" if happens(rng, 0.5) else "keep",
        cut_connections=happens(rng, 0.4),
        slow_start_seconds=rng.choice((0.0, 0.0, 10.0)) if scheduler in _SPREADING else 0.0,
        prefer=rng.choice(("", "", "", "host")),
    )


def happens(rng: Random, share: float) -> bool:
    """Draw whether something happens that does so in this share of the cases."""
    return rng.random() < share


class Listed:
    """A source that lists fixed VIPs. Its only fault is that it cannot be read."""

    def __init__(self, name: str, vips: Sequence[VIP]) -> None:
        self.name = name
        self.is_readable = True
        self._state: SourceState | None = None
        self.list(vips)

    def list(self, vips: Sequence[VIP]) -> None:
        self.vips: dict[VIPKey, tuple[BackendKey, ...]] = {
            vip.key: tuple(backend.key for backend in vip.backends) for vip in vips
        }
        self._listed = SourceState.of(vips)

    def begin(self, now: float) -> None:
        del now
        self._state = None

    def read(self, now: float) -> SourceState | None:
        del now
        if self.is_readable:
            self._state = self._listed
        return self._state

    def err(self, rng: Random, now: float) -> str:
        del rng, now
        self.is_readable = False
        return "cannot be read"

    def mend(self) -> None:
        self.is_readable = True
