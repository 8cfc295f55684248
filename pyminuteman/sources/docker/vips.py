"""Builds VIPs from containers. Pure.

1. The result depends on the containers and the previous state, not on their order.
2. A VIP exists as long as a container claims it, running or not. While stopped, it refuses connections and stays reserved.
3. Bridge addresses are not advertised to other hosts, where they would belong to different containers. Nor are ports that are
   published only on a bridge's gateway.
4. An invalid container is skipped. A VIP with an invalid setting keeps its previous settings or, without any, is
   :attr:`~pyminuteman.sources.base.SourceState.unknown`.
5. IPVS's packets do not pass the port mapping of their own host. So that host sends to the container's address on one of its
   bridges, as the mapping does (``Backend.local``). Without such an address, it uses the published port, where a proxy listens.
   The proxy is second best: it accepts connections for a dead container, which then get no second chance.
6. With ``lists_unhealthy``, an unhealthy container is a halted backup with its weight, which is used only as a last resort.
   One that has never passed its check keeps weight 0, because it probably has a bad image.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Network, IPv6Network, ip_address
from typing import Final, NamedTuple

from pyminuteman._system.local_addresses import is_loopback
from pyminuteman.addresses import WILDCARDS, format_endpoint
from pyminuteman.ipvs.service import Protocol
from pyminuteman.parsing import typed
from pyminuteman.parsing.fields import short
from pyminuteman.parsing.ipvs_words import PROTOCOLS
from pyminuteman.sources.base import SourceError, SourceProblem, SourceState
from pyminuteman.sources.docker.containers import Binding, Container, Phase, PortKey
from pyminuteman.sources.docker.labels import ContainerLabels, LabelGroup, Listen, read_labels, shown
from pyminuteman.sources.document import parse_vip_with, plain_without_backends
from pyminuteman.sources.labels import LabelPlace
from pyminuteman.sources.lenient_json import port as port_number
from pyminuteman.sources.results import Results
from pyminuteman.sources.tags import setting, shown_value, unexpected, wrong_settings
from pyminuteman.vips.model import VIP, Backend, BackendKey, ContainerKey, VIPKey, VIPSettings

Row = Mapping[str, object]
"""A backend in document form."""
_BRIDGES: Final = frozenset({"", "bridge"})
"""Podman lists its default network under another name than its containers do, so that its driver is not known."""
_INSIDE: Final = _BRIDGES | frozenset({"closed", "internal", "overlay", "host", "null", "none"})
"""Network drivers whose addresses other hosts cannot reach, unlike macvlan, ipvlan and routed networks."""
_NO_HOST: Final = "no suitable address of its host is known: add the option agent=ADDRESS to this source"
_ONLY_INTERNAL: Final = (
    "it is only on an internal network, where the engine publishes no port: connect it to an ordinary network too"
)
_LABELS_KEPT: Final = 10_000
_NAME_MAX: Final = 255


@dataclass(frozen=True, slots=True)
class HostNetwork:
    """The host's network setup, which determines a container's reachable addresses.

    Attributes:
        hosts: The host's external addresses, at most one per family.
        drivers: Network drivers, by network id.
        only_here: Clients are on this host only: each container is reached at its own address, published or not.
        subnets: Those of the engine's bridges.
        is_rootless: The engine's bridges are in a network namespace of its own, out of the host's reach.
        is_podman: The engine reports the ports and networks of a pod on its members (libpod/networking_common.go).
    """

    hosts: tuple[str, ...] = ()
    drivers: Mapping[str, str] = field(default_factory=dict)
    only_here: bool = False
    subnets: tuple[IPv4Network | IPv6Network, ...] = ()
    is_rootless: bool = False
    is_podman: bool = False

    def addresses(self, container: Container, drivers: Collection[str]) -> list[str]:
        """A container's addresses on networks with these drivers."""
        return [
            address
            for place in container.places
            if self.drivers.get(place.network, "") in drivers
            for address in place.addresses
        ]

    def is_private(self, address: str) -> bool:
        """Whether an address of this host would mean something else on other hosts."""
        if not address or address in WILDCARDS:
            return False
        return is_loopback(address) or (address not in self.hosts and any(ip_address(address) in net for net in self.subnets))


class Start(NamedTuple):
    """What the startup probe needs to know of a backend's container: when it started, and its IPv4 endpoint on a bridge."""

    at: float = 0.0
    inside: BackendKey | None = None


@dataclass(slots=True)
class _Claim:
    """All containers' contributions to one VIP."""

    settings: dict[str, tuple[str, str]] = field(default_factory=dict)
    """Each setting's value and the label that set it."""
    rows: dict[tuple[object, object], tuple[str, Row]] = field(default_factory=dict)
    containers: dict[tuple[object, object], tuple[Container, int]] = field(default_factory=dict)
    """The container of each row, and the port inside it."""


class ContainerVIPs:
    """Builds successive states, remembering the last valid labels and settings."""

    def __init__(self) -> None:
        self.last = SourceState()
        self.lists_unhealthy = False
        self.starts: Mapping[tuple[object, object], Start] = {}
        """By the address and port of each backend, as of the last state."""
        self._last_valid: dict[LabelPlace, str] = {}
        self._results = Results()

    def state(
        self, containers: Iterable[Container], host_network: HostNetwork, problems: Iterable[SourceProblem] = ()
    ) -> SourceState:
        self._results.next_round()
        host_network = self._results.of(None, copy, host_network)  # while it stays one object, it is quick to compare
        claims = _Claims(host_network, self._last_valid, problems, self._results, lists_unhealthy=self.lists_unhealthy)
        for container in sorted(
            containers, key=lambda container: (not container.has_connections, container.name, container.id)
        ):
            claims.add(container)
        # Keep the labels of removed containers: a container is removed before its replacement is created.
        before = [(place, value) for place, value in self._last_valid.items() if place not in claims.valid]
        self._last_valid = dict([*before, *claims.valid.items()][-_LABELS_KEPT:])
        self.starts = claims.starts
        self.last = claims.settle({vip.key: vip.settings for vip in self.last.vips})
        return self.last


class _Claims:
    def __init__(
        self,
        host_network: HostNetwork,
        last: Mapping[LabelPlace, str],
        problems: Iterable[SourceProblem],
        results: Results,
        *,
        lists_unhealthy: bool,
    ) -> None:
        self._host_network = host_network
        self._lists_unhealthy = lists_unhealthy
        self._last = last
        self._results = results
        self._claims: dict[VIPKey, _Claim] = {}
        self._problems = list(problems)
        self._unknown: set[VIPKey | None] = set()
        self.valid: dict[LabelPlace, str] = {}
        self.starts: dict[tuple[object, object], Start] = {}

    def add(self, container: Container) -> None:
        try:
            self._add(container)
        except Exception as error:  # noqa: BLE001 - reported; the other containers go on
            self._problems.append(SourceProblem(f"container {container.name}", unexpected(error)))
            self._unknown.add(None)

    def _add(self, container: Container) -> None:
        read = self._results.of(container.id, _labels_alone, container.name, container.labels)
        if read.problems:  # only an invalid label needs its last valid value
            read = read_labels(container.name, container.labels, self._last)
        self.valid.update(read.valid)
        wishes = self._results.of(container.id, _Wishes, container, read, self._host_network, self._lists_unhealthy)
        self._problems += wishes.problems
        self._unknown |= wishes.unknown
        for wish in wishes.vips:
            self._claim(container, wish)

    def _claim(self, container: Container, wish: _Wish) -> None:
        key, group = wish.key, wish.group
        # Stopped containers sort last, and configure only VIPs that no other container claims.
        may_configure = container.has_connections or key not in self._claims
        claim = self._claims.setdefault(key, _Claim())
        for name, value in group.settings.items() if may_configure else ():
            where = _where(container, f"{group.prefix}{name}")
            winner, who = claim.settings.setdefault(name, (value, where))
            if winner != value:
                reason = (
                    f"{short(shown_value(name, value))} is ignored for {key}: "
                    f"using {short(shown_value(name, winner))} from {who}"
                )
                self._problems.append(SourceProblem(where, reason))
        for row in wish.rows:
            at = row["address"], row["port"]
            # An old container and its replacement may share an endpoint: the one that takes connections wins.
            if container.takes_connections or at not in claim.rows:
                self.starts[at] = wish.start
                claim.rows[at] = f"container {container.name}", row
                claim.containers[at] = container, wish.number

    def settle(self, before: Mapping[VIPKey, VIPSettings]) -> SourceState:
        vips = []
        for key, claim in self._claims.items():
            built = self._results.of(key, _Built, key, claim, before.get(key), self._host_network, self._lists_unhealthy)
            self._problems += built.problems
            if built.vip is None:
                self._unknown.add(key)
            else:
                vips.append(built.vip)
        return SourceState.of(vips, dict.fromkeys(self._problems), self._unknown)


def _labels_alone(name: str, labels: Iterable[tuple[str, str]]) -> ContainerLabels:
    return read_labels(name, labels, {})


def _is_last_resort(container: Container, lists_unhealthy: bool) -> bool:
    return lists_unhealthy and container.is_unhealthy and not container.has_never_passed


class _Wish(NamedTuple):
    """What one container adds to one VIP. ``number`` is the port inside it."""

    key: VIPKey
    group: LabelGroup
    rows: Sequence[Row]
    number: int
    start: Start


class _Wishes:
    """What one container asks for, whatever other containers do."""

    def __init__(self, container: Container, read: ContainerLabels, host_network: HostNetwork, lists_unhealthy: bool) -> None:
        self._host_network = host_network
        self._has_weight = container.takes_connections or _is_last_resort(container, lists_unhealthy)
        self.vips: list[_Wish] = []
        self.problems: list[SourceProblem] = []
        self.unknown: set[VIPKey | None] = set()
        if container.phase is not Phase.ENDED:  # a stopped container's errors are left to its replacement
            self.problems += [SourceProblem(_where(container, key), reason) for key, reason in read.problems]
            self.unknown |= {None} if read.is_unclear else set()
        for group in read.groups:
            for listen in group.listens:
                self._add_listen(container, group, listen)

    def _add_listen(self, container: Container, group: LabelGroup, listen: Listen) -> None:
        key = None  # unknown so far if it depends on the container's port
        if listen.protocol is not None and listen.port is not None:
            key = VIPKey(listen.protocol, listen.host, listen.port)
        if container.phase is Phase.UNREAD:
            self.unknown.add(key)
            return
        rows: list[Row] = []
        number = 0
        try:
            protocol, number = container_port(container, group.port, listen, self._host_network)
            key = key or VIPKey(protocol, listen.host, listen.port or number)
            rows = backends(container, (protocol, number), key, self._host_network) if container.has_connections else rows
        except SourceError as error:
            if container.has_connections:
                self.problems.append(SourceProblem(_where(container, f"{group.prefix}port"), str(error)))
                self.unknown.add(key)
                return
        if key is not None:
            own = {"weight": (group.weight or 1) if self._has_weight else 0, "backup": group.backup or None}
            start = Start(container.started_at, _ipv4_inside(container, number, self._host_network))
            self.vips.append(_Wish(key, group, [{**row, **own} for row in rows], number, start))


class _Built:
    """One VIP, or None if it is unknown, and its problems. ``before`` has its previous settings."""

    def __init__(
        self, key: VIPKey, claim: _Claim, before: VIPSettings | None, host_network: HostNetwork, lists_unhealthy: bool
    ) -> None:
        self._host_network = host_network
        self._lists_unhealthy = lists_unhealthy
        self.vip: VIP | None = None
        self.problems: list[SourceProblem] = []
        try:
            self.vip = self._settle(key, claim, before)
        except SourceError as error:
            self.problems.append(SourceProblem(str(key), str(error)))
        except Exception as error:  # noqa: BLE001 - reported; the other VIPs go on
            self.problems.append(SourceProblem(str(key), unexpected(error)))

    def _settle(self, key: VIPKey, claim: _Claim, before: VIPSettings | None) -> VIP | None:
        document = plain_without_backends(VIP(key))
        settings = {name: value for name, (value, _) in claim.settings.items()}
        if wrong := wrong_settings(document, settings):
            outcome = f"the settings of {key} stay as they were" if before else f"{key} is left unchanged"
            for name, reason in wrong.items():
                self.problems.append(SourceProblem(claim.settings[name][1], f"{reason}; until it is fixed, {outcome}"))
            if before is None:
                return None
            document = plain_without_backends(VIP(key, settings=before))
        else:
            document |= {name: setting(name, value) for name, value in settings.items()}
        vip = parse_vip_with(document, list(claim.rows.values()), self.problems)
        return vip.with_backends(
            self._marked(vip, backend, *claim.containers[backend.address, backend.port]) for backend in vip.backends
        )

    def _marked(self, vip: VIP, backend: Backend, container: Container, number: int) -> Backend:
        """Add what no document can say: which container it is, whether that can serve, and where the port of its check is."""
        host = next(iter(self._host_network.hosts), "")
        is_last_resort = _is_last_resort(container, self._lists_unhealthy)
        is_unready = not container.takes_connections and not is_last_resort
        backend = replace(
            backend,
            container=_container_key(host, number, container),
            is_unready=is_unready,
            has_fixed_port=_is_fixed(container, backend),
        )
        if container.phase is not Phase.RUNNING:
            backend = replace(backend, is_halted=True)
        if is_last_resort:
            backend = replace(backend, is_halted=True, backup=True)
        if _has_address(container, backend.address):
            return backend
        inside = [] if self._host_network.is_rootless else self._host_network.addresses(container, _BRIDGES)
        published = _published_ports(container, backend.address)
        check = vip.settings.check
        if check is not None and check.port and not inside:
            protocol = {"udp": Protocol.UDP, "dns": vip.key.protocol}.get(check.kind, Protocol.TCP)
            if (protocol, check.port) not in published:
                reason = (
                    "this container is checked from outside: "
                    f"publish the check's port as -p {check.port}:{check.port}, or omit that port"
                )
                self.problems.append(SourceProblem(_where(container, "check"), reason))
        # Also without a check of the VIP's own: the default check, which a source does not know, may have a port.
        return replace(backend, container_address=inside[0] if inside else "", published_ports=published)


def _container_key(host: str, number: int, container: Container) -> ContainerKey:
    """The name is used, because Compose keeps it when it creates a container anew. Engines do not limit its length."""
    name = container.name
    if len(name) > _NAME_MAX or not (name.isascii() and name.isprintable()):
        name = container.id[:12]
    return ContainerKey(host, number, name)


def _is_fixed(container: Container, backend: Backend) -> bool:
    """Whether the operator, and not the engine, has chosen where a backend is."""
    if container.mode == "host":
        return True
    if _has_address(container, backend.address):
        return any(backend.address in place.fixed for place in container.places)
    if container.mode.startswith("container:"):
        return True  # the ports of a Podman pod outlast its members
    return backend.port in container.fixed_ports


def _ipv4_inside(container: Container, number: int, host_network: HostNetwork) -> BackendKey | None:
    addresses = [] if host_network.is_rootless else host_network.addresses(container, _BRIDGES)
    return next((BackendKey(address, number) for address in addresses if ":" not in address), None)


def _has_address(container: Container, address: str) -> bool:
    """Whether all ports of a backend's address belong to the container."""
    if container.mode == "host":
        return True
    return any(address in place.addresses for place in container.places)


def _published_ports(container: Container, address: str) -> frozenset[PortKey]:
    """The ports of a host's address that lead to the same port of the container."""
    covering = {"", address, WILDCARDS[":" in address]}
    return frozenset(
        port
        for port, bindings in container.ports.items()
        for binding in bindings
        if binding.port == port[1]
        if binding.address in covering
    )


def _where(container: Container, label: str) -> str:
    return f"container {container.name}: {shown(label)}"


# -- where a container is ----------------------------------------------------------------------------------------------


def container_port(container: Container, wanted: str, listen: Listen, host_network: HostNetwork) -> PortKey:
    """Select the container port: the labelled one, the only one, or the one equal to the VIP's.

    Raises:
        SourceError: The port is missing or ambiguous; the message has the fix.
    """
    if wanted:
        return _wanted_port(container, wanted, listen)
    published = {key for key, bindings in container.ports.items() if bindings}
    candidates = sorted(published or container.ports)
    fitting = [key for key in candidates if key[0] is (listen.protocol or candidates[0][0])]
    same = [key for key in fitting if key[1] == listen.port]
    if len(fitting) == 1 or same:
        return (same or fitting)[0]
    if not fitting:
        example = f"{listen.port or 80}{'' if listen.protocol in {None, Protocol.TCP} else f'/{listen.protocol.name.lower()}'}"
        if _is_to_publish(container, host_network):
            _refuse_if_internal(container, host_network)
            raise SourceError(f"no suitable port is published: publish the server's port, as in docker run -p {example}")
        raise SourceError(f"no suitable port is known: set this label to the server's port, as in {example}")
    numbers = ", ".join(str(number) for _, number in fitting)
    raise SourceError(f"it has ports {numbers}: set this label to one of them")


def _is_to_publish(container: Container, host_network: HostNetwork) -> bool:
    """Whether other hosts can reach the container only through published ports."""
    drivers = {host_network.drivers.get(place.network, "") for place in container.places}
    return container.mode != "host" and not host_network.only_here and bool(drivers) and drivers <= _INSIDE


def _refuse_if_internal(container: Container, host_network: HostNetwork) -> None:
    if {host_network.drivers.get(place.network, "") for place in container.places} == {"internal"}:
        raise SourceError(_ONLY_INTERNAL)


def _wanted_port(container: Container, wanted: str, listen: Listen) -> PortKey:
    digits, slash, word = wanted.partition("/")
    number, protocol = port_number(typed.whole(digits)), PROTOCOLS.get(typed.word(word)) if slash else listen.protocol
    if number is None or (slash and protocol is None):
        raise SourceError(f"{short(wanted)} is not a container port, such as 80 or 53/udp")
    if protocol is None:
        known = sorted(key for key in container.ports if key[1] == number)
        protocol = known[0][0] if known else Protocol.TCP
    if listen.protocol not in {None, protocol}:
        raise SourceError(f"{wanted} needs a {word} VIP")
    return protocol, number


def backends(container: Container, place: PortKey, key: VIPKey, host_network: HostNetwork) -> list[Row]:
    """Return the backend for a container port; one per address family for a named VIP.

    Raises:
        SourceError: The port is unreachable; the message has the fix.
    """
    by_family: dict[bool, Row] = {}
    for row in _reached(container, place, host_network):
        by_family.setdefault(":" in str(row["address"]), row)
    if isinstance(key.host, str):
        family = ":" in key.host
        if family not in by_family:
            at = ", ".join(str(row["address"]) for row in by_family.values())
            raise SourceError(
                f"{key} needs an {'IPv6' if family else 'IPv4'} address, but the container is only reachable at {at}"
            )
        return [by_family[family]]
    return list(by_family.values())


def _reached(container: Container, place: PortKey, host_network: HostNetwork) -> list[Row]:
    mode, number, hosts = container.mode, place[1], host_network.hosts
    if mode == "host":
        return [_row(host, number, host) for host in _known(hosts)]
    published = container.ports.get(place, ())
    if mode.startswith("container:") and not host_network.is_podman:
        raise SourceError(f"it shares the network of container {mode.partition(':')[2][:12]}: put the labels on that container")
    agent = hosts[0] if hosts else ""
    inside = host_network.addresses(container, _INSIDE)
    routed = host_network.addresses(container, set(host_network.drivers.values()) - _INSIDE)
    bridged = [] if host_network.is_rootless else host_network.addresses(container, _BRIDGES)
    if host_network.only_here and not host_network.is_rootless and (inside or routed):
        return [_row(address, number, agent) for address in [*bridged, *inside, *routed]]
    bindings = [binding for binding in published if not host_network.is_private(binding.address)]
    if bindings:
        rows = [row for binding in bindings for row in _published(binding, number, bridged, hosts)]
        if not rows:
            raise SourceError(_NO_HOST)
        return rows
    if routed:
        return [_row(address, number, agent) for address in routed]
    _refuse_if_internal(container, host_network)
    fix = f"publish the port (docker run -p {number}/{place[0].name.lower()})"
    otherwise = "" if host_network.is_rootless else ", or add the option clients=here to this source"
    if published:
        where = "loopback" if is_loopback(published[0].address) else "a bridge of the engine"
        at = format_endpoint(*published[0])
        raise SourceError(f"other hosts cannot reach {at}, which is on {where}: {fix} without that address{otherwise}")
    if not inside:
        raise SourceError("the container has no network, so it cannot be reached")
    raise SourceError(f"other hosts cannot reach {format_endpoint(inside[0], number)}: {fix}{otherwise}")


def _published(binding: Binding, number: int, bridged: Sequence[str], hosts: Sequence[str]) -> list[Row]:
    """Return the backends for a published port, with the container's own address as the local shortcut."""
    is_any = not binding.address or binding.address in WILDCARDS
    rows: list[Row] = []
    for address in _known(hosts) if is_any else [binding.address]:
        if is_any and binding.address and (":" in binding.address) != (":" in address):
            continue
        local = next((inside for inside in bridged if (":" in inside) == (":" in address)), "")
        row = _row(address, binding.port, hosts[0] if hosts else address)
        rows.append({**row, "local": format_endpoint(local, number)} if local else row)
    return rows


def _known(hosts: Sequence[str]) -> Sequence[str]:
    if not hosts:
        raise SourceError(_NO_HOST)
    return hosts


def _row(address: str, number: int, agent: str) -> dict[str, object]:
    row: dict[str, object] = {"address": address, "port": number}
    return {**row, "agent": agent} if agent else row
