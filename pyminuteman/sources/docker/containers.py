"""Container state, from the engine's responses and events. Pure.

1. A malformed response raises SourceError; it is never an empty list.
2. The first stop event takes effect at once and overrides older responses: the container gets no new connections.
3. An undecided health check changes nothing: a healthy container stays healthy, and a new one waits. One that is first
   seen undecided, and is too old for that, counts as unhealthy, so that it can stay in use if nothing better is left.
4. A container that cannot be inspected keeps its last state, or is UNREAD if it has none.
5. A stopped container is kept as *leaving* for a while, so that every node can distinguish a stop from a loss.
6. A container that outlives its stop signal by more than its stop timeout takes connections again.

Sources: the Docker Engine API, 1.41 and its version history up to 1.56 (docs.docker.com/reference/api/engine). Newer fields
are ignored, as the API requires of clients.
"""

import json
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import Enum
from ipaddress import IPv4Network, IPv6Network, ip_network
from itertools import chain
from math import inf
from typing import Any, Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.ipvs.service import Protocol
from pyminuteman.parsing import typed
from pyminuteman.parsing.ipvs_words import PROTOCOLS
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.docker.labels import has_claims
from pyminuteman.sources.lenient_json import address, labels, number, port, rows, table, text

Version = tuple[int, int]
OLDEST: Final[Version] = (1, 24)
"""The first API version with health checks (Docker 1.12, 2016)."""
NEWEST: Final[Version] = (1, 56)
CONTAINERS_MAX: Final = 10_000
"""Counts only containers that claim VIPs."""
_STOP_SECONDS: Final = 10
"""How long ``docker stop`` waits before it kills, unless the container or the command says otherwise."""
_NEVER: Final = "0001-"
"""Prefix of Go's zero time."""
_START_ACTIONS: Final = frozenset({"start", "restart", "restore"})
"""Podman sends ``restore`` for a container that continues from a checkpoint."""
_EXIT_ACTIONS: Final = frozenset({"die", "died"})
"""Podman sends ``died``."""
_NETWORK_ACTIONS: Final = frozenset({"connect", "disconnect"})
_INSPECT_ACTIONS: Final = (
    _START_ACTIONS
    | _EXIT_ACTIONS
    | _NETWORK_ACTIONS
    | {"pause", "unpause", "stop", "destroy", "remove", "rename", "health_status", "checkpoint"}
)
_KILL: Final = int(signal.SIGKILL)


class Phase(Enum):
    """A container's lifecycle phase."""

    RUNNING = "running"
    STOPPING = "stopping"
    """Received its stop signal, and is finishing its connections."""
    PAUSED = "paused"
    ENDED = "ended"
    """It may be restarted, so its VIP stays, and refuses connections, until the container is removed."""
    UNREAD = "unread"
    """Not inspected successfully yet."""


class Binding(NamedTuple):
    """A published port on the host."""

    address: str
    """Empty for every address of the host."""
    port: int


class Place(NamedTuple):
    """A container's attachment to a network."""

    network: str
    """The network's id, a key of :func:`network_drivers`."""
    addresses: tuple[str, ...]
    fixed: tuple[str, ...] = ()
    """The addresses that its operator has asked for, as with ``--ip``."""


PortKey = tuple[Protocol, int]


@dataclass(frozen=True, slots=True)
class Container:
    """A container that asks for VIPs.

    Attributes:
        mode: The network mode: ``host``, ``none``, ``container:ID``, or a network's name.
        ports: Exposed ports with their host bindings.
        health: GOOD if it has no health check.
        started_at: Seconds since 1970 by the engine's clock; 0 when that is not known.
        stop_signal: The signal that ``docker stop`` sends.
        stop_seconds: How long ``docker stop`` then waits; infinite if it never kills.
        has_never_passed: It was seen to turn unhealthy without having been healthy since its start.
        undecided_seconds: How long after its start its health check has a result, unless the check hangs.
        fixed_ports: The ports of the host that its operator has asked for by their numbers, and not as a range.
    """

    id: str
    name: str
    labels: tuple[tuple[str, str], ...]
    phase: Phase = Phase.UNREAD
    mode: str = ""
    ports: Mapping[PortKey, tuple[Binding, ...]] = field(default_factory=dict)
    places: tuple[Place, ...] = ()
    health: Verdict = Verdict.GOOD
    started_at: float = 0.0
    stop_signal: int = int(signal.SIGTERM)
    stop_seconds: float = _STOP_SECONDS
    has_never_passed: bool = False
    undecided_seconds: float = inf
    fixed_ports: frozenset[int] = frozenset()

    @property
    def takes_connections(self) -> bool:
        return self.phase is Phase.RUNNING and self.health is Verdict.GOOD

    @property
    def is_unhealthy(self) -> bool:
        return self.phase is Phase.RUNNING and self.health is Verdict.BAD

    @property
    def has_connections(self) -> bool:
        return self.phase in {Phase.RUNNING, Phase.STOPPING, Phase.PAUSED}


# -- answers -----------------------------------------------------------------------------------------------------------


def common_version(answer: object) -> str:
    """Pick the newest API version that both sides support (``1.41``) from ``/version``, or raise SourceError."""
    newest = _version(table(answer).get("ApiVersion"))
    if newest is None:
        raise SourceError("this is not a container engine: /version has no ApiVersion")
    oldest = _version(table(answer).get("MinAPIVersion")) or OLDEST
    version = min(newest, NEWEST)
    if version < max(oldest, OLDEST):
        theirs, ours = (f"{_shown(low)} to {_shown(high)}" for low, high in ((oldest, newest), (OLDEST, NEWEST)))
        raise SourceError(f"the engine supports API versions {theirs}, but pyminuteman supports {ours}")
    return _shown(version)


def is_podman(answer: object) -> bool:
    """Whether ``/version`` is Podman's."""
    return any(text(row.get("Name")).startswith("Podman") for row in rows(table(answer).get("Components")))


def _version(value: object) -> Version | None:
    major, _, minor = text(value).partition(".")
    parts = typed.whole(major), typed.whole(minor)
    return None if parts[0] is None or parts[1] is None else (parts[0], parts[1])


def _shown(version: Version) -> str:
    return f"{version[0]}.{version[1]}"


def network_drivers(answer: object) -> dict[str, str]:
    """Parse ``/networks`` into drivers, keyed by both network id and name.

    Three kinds of bridges get a name of their own: ``internal`` if no published port leads there, ``closed`` if the host has no
    address on it, and ``routed`` if other hosts reach its containers directly (docs.docker.com/engine/network/drivers/bridge).
    """
    if not isinstance(answer, list):
        raise SourceError("the engine's list of networks is malformed")
    drivers: dict[str, str] = {}
    for row in rows(answer):
        drivers.update(dict.fromkeys((text(row.get("Name")), text(row.get("Id"))), _driver(row)))
    return drivers


def _driver(network: Mapping[str, Any]) -> str:
    driver, options = text(network.get("Driver")), table(network.get("Options"))
    if driver != "bridge":
        return driver
    if network.get("Internal") is True:
        return "internal"
    if options.get("com.docker.network.bridge.inhibit_ipv4") == "true":
        return "closed"
    return "routed" if options.get("com.docker.network.bridge.gateway_mode_ipv4") == "routed" else driver


def bridge_subnets(answer: object) -> tuple[IPv4Network | IPv6Network, ...]:
    """Parse ``/networks`` into the subnets of bridges. Other hosts may have the same ones."""
    subnets = []
    for row in rows(answer):
        for part in rows(table(row.get("IPAM")).get("Config")) if _driver(row) in {"bridge", "closed", "internal"} else ():
            with suppress(ValueError):
                subnets.append(ip_network(text(part.get("Subnet")), strict=False))
    return tuple(subnets)


def with_gateway_bridge(container: Container, answer: object) -> Container:
    """Add a container's place on ``docker_gwbridge``, from the answer about that network.

    The published ports of a container on an overlay lead there, but its own description leaves that network out.
    """
    row = table(table(table(answer).get("Containers")).get(container.id))
    known = [address(text(row.get(key)).partition("/")[0]) for key in ("IPv4Address", "IPv6Address")]
    return replace(container, places=(*container.places, Place(text(table(answer).get("Id")), tuple(filter(None, known)))))


def read_container(answer: object) -> Container | None:
    """Parse ``/containers/ID/json``; None if the container claims no VIP or was never started."""
    row = table(answer)
    state, config, host, network = (table(row.get(name)) for name in ("State", "Config", "HostConfig", "NetworkSettings"))
    container_id = text(row.get("Id"))
    if not container_id or not state:
        raise SourceError("the engine's answer about a container is malformed")
    pairs = labels(config.get("Labels"))
    started = text(state.get("StartedAt"))
    if not has_claims(pairs) or started.startswith(_NEVER):
        return None
    health = table(state.get("Health"))
    return Container(
        container_id,
        text(row.get("Name")).removeprefix("/") or container_id[:12],
        pairs,
        _phase(state),
        text(host.get("NetworkMode")),
        _ports(table(config.get("ExposedPorts")), table(network.get("Ports"))),
        _places(table(network.get("Networks"))),
        _health(health),
        _seconds(started),
        signal_number(config.get("StopSignal")) or int(signal.SIGTERM),
        _stop_seconds(config.get("StopTimeout")),
        undecided_seconds=0.0 if _was_paused(health) else _undecided_seconds(table(config.get("Healthcheck"))),
        fixed_ports=_fixed_ports(table(host.get("PortBindings"))),
    )


def _fixed_ports(asked: Mapping[str, Any]) -> frozenset[int]:
    """Docker keeps the request here: ``HostPort`` is empty, 0 or a range if the engine is to choose, and ``-P`` adds nothing.

    Podman chooses when it creates a container, and reports the result as if it had been asked for (makeInspectPortBindings in
    libpod). So all its ports count as fixed. They do not change at a restart, and it hardly ever chooses one twice.
    """
    bindings = chain.from_iterable(_ports({}, asked).values())
    return frozenset(binding.port for binding in bindings)


def _undecided_seconds(check: Mapping[str, Any]) -> float:
    """Durations are in nanoseconds, and 0 means the default (HealthConfig in the Engine API)."""
    start_period = number(check.get("StartPeriod")) or 0
    interval = number(check.get("Interval")) or 30e9
    retries = number(check.get("Retries")) or 3
    return (start_period + retries * interval) / 1e9


def _stop_seconds(value: object) -> float:
    return inf if value == -1 else max(_STOP_SECONDS, number(value) or 0)


def _phase(state: Mapping[str, Any]) -> Phase:
    status = text(state.get("Status"))
    with suppress(ValueError):
        return Phase(status)
    return Phase.ENDED  # exited, dead, removing; or restarting, which means waiting for the next start


def _was_paused(health: Mapping[str, Any]) -> bool:
    """A pause makes a container unhealthy until its next check, without a failure (CloseMonitorChannel in moby)."""
    return health.get("Status") == "unhealthy" and health.get("FailingStreak") == 0


def _health(health: Mapping[str, Any]) -> Verdict:
    if _was_paused(health):
        return Verdict.UNKNOWN  # it keeps its last verdict. Without one, it counts as unhealthy at once.
    return {"starting": Verdict.UNKNOWN, "unhealthy": Verdict.BAD}.get(text(health.get("Status")), Verdict.GOOD)


def _ports(exposed: Mapping[str, Any], published: Mapping[str, Any]) -> dict[PortKey, tuple[Binding, ...]]:
    """``{"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}]}``; null where a port is exposed and not published."""
    ports: dict[PortKey, tuple[Binding, ...]] = {}
    for name, bindings in {**exposed, **published}.items():
        digits, _, word = name.partition("/")
        key = PROTOCOLS.get(word or "tcp"), port(typed.whole(digits))
        if key[0] is not None and key[1] is not None:
            ports[key[0], key[1]] = tuple(sorted(filter(None, map(_binding, rows(bindings)))))
    return ports


def _binding(row: Mapping[str, Any]) -> Binding | None:
    host_port = port(typed.whole(text(row.get("HostPort"))))
    return None if host_port is None else Binding(address(row.get("HostIp")) or "", host_port)


def _places(networks: Mapping[str, Any]) -> tuple[Place, ...]:
    places = []
    for name, row in sorted(networks.items()):
        known = [address(table(row).get(key)) for key in ("IPAddress", "GlobalIPv6Address")]
        asked = [address(table(table(row).get("IPAMConfig")).get(key)) for key in ("IPv4Address", "IPv6Address")]
        places.append(Place(text(table(row).get("NetworkID")) or name, tuple(filter(None, known)), tuple(filter(None, asked))))
    return tuple(places)


def _seconds(value: str) -> float:
    try:
        return datetime.fromisoformat(value).timestamp()
    except ValueError:
        return 0.0


def signal_number(value: object) -> int | None:
    """Parse a container's stop signal or that of a kill event: ``SIGTERM``, ``TERM``, ``"15"``, 15 or ``SIGRTMIN+3``."""
    numeric = typed.whole(value)
    if numeric is not None:
        return numeric
    name = text(value).upper().removeprefix("SIG")
    base, sign, more = name.partition("+") if "+" in name else name.partition("-")
    known = signal.Signals.__members__.get(f"SIG{base}")
    offset = typed.whole(more) if sign else 0
    return None if known is None or offset is None else int(known) + (-offset if sign == "-" else offset)


# -- events ------------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Event:
    """A container event.

    Attributes:
        action: ``start``, ``die``, ``health_status``.
        at: Seconds since 1970 by the engine's clock.
        signal: The signal of a ``kill``; None if not reported.
    """

    container: str
    action: str
    at: float = 0.0
    signal: int | None = None


def read_event(line: bytes) -> Event | None:
    """Parse a line of ``/events``; None if it concerns no container."""
    try:
        row = table(json.loads(line))
    except ValueError, RecursionError:
        row = {}
    kind, action, actor = text(row.get("Type")), text(row.get("Action")), table(row.get("Actor"))
    if not action:
        raise SourceError("the stream of events contains a malformed event")
    about = table(actor.get("Attributes"))
    microseconds = number((typed.whole(row.get("timeNano")) or 0) // 1000) or 0.0
    at = microseconds / 1e6 or number(row.get("time")) or 0.0
    if kind == "network":  # later connects and disconnects appear only as network events
        # Docker's actor is the network, Podman's the container (libpod/events.go).
        return Event(text(about.get("container")) or text(actor.get("ID")), action, at) if action in _NETWORK_ACTIONS else None
    # Drop the suffix of "health_status: healthy" and of "exec_start: COMMAND", which may be private.
    return (
        Event(text(actor.get("ID")), action.partition(":")[0], at, signal_number(about.get("signal")))
        if kind == "container"
        else None
    )


# -- container table ---------------------------------------------------------------------------------------------------


class Containers:
    """The containers that claim VIPs. ``left_out`` counts those over the limit."""

    def __init__(self) -> None:
        self._known: dict[str, Container] = {}
        self._stops: dict[str, float] = {}
        """Time of each container's latest stop event."""
        self._signals: dict[str, float] = {}
        """Those of these events that a container can outlive."""
        self._leaving: dict[str, Container] = {}
        self._awaited: set[str] = set()
        self._started: set[str] | None = None
        """Containers started since the list was requested, which it may lack."""
        self.left_out = 0

    def __len__(self) -> int:
        return len(self._known)

    def __iter__(self) -> Iterator[Container]:
        yield from map(self._now, self._known.values())
        yield from self._leaving.values()

    def _now(self, container: Container) -> Container:
        is_stopping = container.phase is Phase.RUNNING and self._is_stopped(container)
        return replace(container, phase=Phase.STOPPING) if is_stopping else container

    def _is_stopped(self, container: Container) -> bool:
        """Whether it has had a stop event since it last started."""
        return self._stops.get(container.id, -1.0) >= container.started_at

    def expect_list(self) -> None:
        """Start tracking new containers; call this before requesting the list."""
        self._started = set()

    def listed(self, answer: object) -> Sequence[str]:
        """Apply ``/containers/json``: forget unlisted containers, and return the ids to inspect."""
        if not isinstance(answer, list):
            raise SourceError("the engine's list of containers is malformed")
        current: dict[str, Container] = {}
        for row in rows(answer):
            container_id, pairs = text(row.get("Id")), labels(row.get("Labels"))
            if container_id and has_claims(pairs) and text(row.get("State")) != "created":
                names = row.get("Names")
                name = text(names[0]).removeprefix("/") if isinstance(names, list) and names else ""
                current[container_id] = self._known.get(container_id) or Container(
                    container_id, name or container_id[:12], pairs
                )
        started, self._started = self._started or set(), None
        current |= {container_id: self._known[container_id] for container_id in started if container_id in self._known}
        kept = sorted(
            current, key=lambda container_id: (container_id not in self._known, current[container_id].name, container_id)
        )[:CONTAINERS_MAX]
        self.left_out = len(current) - len(kept)
        self._known = {container_id: current[container_id] for container_id in kept}
        self._stops = {container_id: when for container_id, when in self._stops.items() if container_id in self._known}
        self._signals = {container_id: when for container_id, when in self._signals.items() if container_id in self._known}
        self._awaited = started.union(kept)
        self._leaving.clear()
        return kept

    def take(self, container_id: str, container: Container | None, wall: float = -inf) -> Container | None:
        """Record an inspection at a Unix time; ``container`` is None if it is gone or claims nothing.

        Returns the container if it is now leaving; pass that to :meth:`forget` after a while.
        """
        self._awaited.discard(container_id)
        before, leaving = self._known.get(container_id), None
        if container is not None and container.has_connections:
            self._leaving.pop(container_id, None)
        elif before is not None and before.has_connections and self._is_stopped(before):
            leaving = self._leaving[container_id] = replace(before, phase=Phase.STOPPING)
        if container is None:
            self._known.pop(container_id, None)
            self._stops.pop(container_id, None)
            self._signals.pop(container_id, None)
        elif before is None and len(self._known) >= CONTAINERS_MAX:
            self.left_out += 1
        else:
            if before is not None and before.started_at == container.started_at:
                health = container.health.or_last(before.health)
                has_never_passed = health is Verdict.BAD and (before.health is Verdict.UNKNOWN or before.has_never_passed)
                container = replace(container, health=health, has_never_passed=has_never_passed)
            elif container.health is Verdict.UNKNOWN and wall - container.started_at > container.undecided_seconds:
                # An engine that restarts with live-restore calls its containers "starting" again, as Docker 28 does.
                container = replace(container, health=Verdict.BAD)
            self._known[container_id] = container
        return leaving

    def forget(self, leaving: Container) -> None:
        """Drop a leaving container, unless it was restarted."""
        if self._leaving.get(leaving.id) is leaving:
            del self._leaving[leaving.id]

    def apply(self, event: Event) -> tuple[bool, bool]:
        """Apply an event. Return whether the state changed, and whether to inspect the container."""
        container_id, action = event.container, event.action
        if action in _START_ACTIONS and self._started is not None:
            self._started.add(container_id)
        if container_id not in self._known and container_id not in self._awaited:
            if action in _START_ACTIONS:
                self._awaited.add(container_id)
            return False, action in _START_ACTIONS
        # Other signals, such as HUP or USR1, do not stop the container.
        is_signal = action == "kill" and event.signal in {signal.SIGINT, self._stop_signal(container_id)} - {_KILL}
        is_stop = is_signal or action in _EXIT_ACTIONS or (action == "kill" and event.signal == _KILL)
        if is_stop:
            self._stops[container_id] = max(event.at, self._stops.get(container_id, 0.0))
            self._signals.pop(container_id, None)
        if is_signal:
            self._signals[container_id] = event.at
        if action == "restore":  # it keeps the time of its first start
            self._stops.pop(container_id, None)
        return is_stop, action in _INSPECT_ACTIONS

    def signalled(self) -> dict[tuple[str, float], float]:
        """The stop timeouts of the containers that may outlive their signal, by their id and the time of the signal."""
        return {
            (container_id, at): self._known[container_id].stop_seconds
            for container_id, at in self._signals.items()
            if container_id in self._known
        }

    def outlived(self, container_id: str, at: float) -> None:
        """Take back the signal of that time, unless a later event has followed it."""
        if self._signals.get(container_id) == at:
            del self._signals[container_id]
            self._stops.pop(container_id, None)

    def _stop_signal(self, container_id: str) -> int:
        known = self._known.get(container_id)
        return int(signal.SIGTERM) if known is None else known.stop_signal
