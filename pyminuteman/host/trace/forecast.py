"""The check of ``minuteman doctor`` that reads the host's firewall, and follows imagined connections to VIPs through it."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.trace import advice
from pyminuteman.host.trace.legs import LOOPBACK, End, legs
from pyminuteman.host.trace.outside import Way, drop_of_all_clients, way_from_routers
from pyminuteman.host.trace.rules import Drop
from pyminuteman.host.trace.station import Station
from pyminuteman.ipvs import ForwardingMethod, IPVSTable, IPVSUnavailableError, NotPermitted, Scope, ServiceKey

_WHY: Final = (
    "packets from a container or another machine to a VIP pass through INPUT, and then through OUTPUT on their way to "
    "the backend. The replies pass through FORWARD or INPUT. To test this, run `minuteman trace VIP --from CONTAINER`"
)
_WHY_EXPORTED: Final = f"the daemon does not export an address while the firewall stops all its VIPs. All {_WHY}"
_DEFAULT_NETWORK: Final = "198.18.0.0/15"
_ELSEWHERE: Final = {4: "192.0.2.1", 6: "2001:db8::1"}
"""Addresses for documentation (RFC 5737 and 3849), which the default route leads to."""
_CLIENT_PORT, _SERVER_PORT = 49152, 49153
"""Ports that no rule is likely to name."""
_SOME_BACKENDS: Final = "BACKEND_NETWORK"
"""Stands in a line while no backend is known. We cannot tell then whether the line has been typed."""
_SAMPLES_MAX: Final = 64
_CLIENTS_MAX: Final = 16


class _Sample(NamedTuple):
    network: str
    protocol: str
    vip: Endpoint
    backend: Endpoint | None
    is_floating: bool = False


def check_firewall(
    managed: Sequence[str],
    *,
    forward: bool,
    netns: str | None = None,
    floating: Sequence[str] = (),
    exported: Sequence[str] = (),
) -> Iterator[Finding]:
    """Report each rule or policy that is certain to drop VIP traffic.

    ``forward`` says that this host serves other machines. At the ``floating`` and ``exported`` addresses it always does.
    """
    try:
        # Floating addresses come first, because of two findings with the same fix only the first is kept.
        samples = [sample._replace(is_floating=True) for sample in _samples(floating, netns)] if floating else []
        samples += [sample for sample in _samples(managed, netns) if sample.vip.address not in floating]
        ways = _exported_ways(exported, netns) if exported else {}
    except NotPermitted:
        yield Finding("network.firewall", Severity.INFO, "the firewall cannot be read without CAP_NET_ADMIN", _WHY)
        return
    findings: dict[str, Finding] = {}
    for version in (4, 6):
        ours = [sample for sample in samples if ip_address(sample.vip.address).version == version]
        our_ways = {key: way for key, way in ways.items() if ip_address(key.address).version == version}
        if not ours and not our_ways:
            continue
        host = Station("this host", netns, version)
        for finding in (*_check_exported(host, our_ways), *_check(host, ours, forward=forward)):
            findings.setdefault(finding.fix or finding.what, finding)
    what = "no rule or policy of the firewall is certain to drop VIP traffic"
    yield from findings.values() or [Finding("network.firewall", Severity.OK, what, _WHY)]


def _samples(managed: Sequence[str], netns: str | None) -> list[_Sample]:
    """Connections to the VIPs that IPVS has. Without any, one to an imagined VIP in each network."""
    networks = [ip_network(text, strict=False) for text in managed or (_DEFAULT_NETWORK,)]
    samples: dict[tuple[str, str, int], _Sample] = {}
    with suppress(IPVSUnavailableError), IPVSTable(scope=Scope.services(()), netns=netns) as table:
        for service, rows in table.snapshot().items():
            key = service.key
            if key.protocol is None or len(samples) == _SAMPLES_MAX:
                continue
            network = next(
                (str(network) for network in networks if ip_address(key.address) in network), "" if managed else key.address
            )
            backend = next((Endpoint(row.address, row.port) for row in rows if (":" in row.address) == (":" in network)), None)
            if network:
                sample = _Sample(network, key.protocol.name.lower(), Endpoint(key.address, key.port), backend)
                samples.setdefault((network, sample.protocol, key.port), sample)
    return [*samples.values()] or [
        _Sample(str(network), "tcp", Endpoint(str(network[-1]), _SERVER_PORT), None) for network in networks
    ]


def _exported_ways(addresses: Sequence[str], netns: str | None) -> dict[ServiceKey, Way]:
    ways = {}
    with suppress(IPVSUnavailableError), IPVSTable(scope=Scope.services(()), netns=netns) as table:
        for service, rows in table.snapshot().items():
            used = [row for row in rows if row.weight]
            if used and service.key.address in addresses:
                is_routed = used[0].forward is not ForwardingMethod.MASQUERADE
                ways[service.key] = way_from_routers([Endpoint(row.address, row.port) for row in used], is_routed=is_routed)
    return ways


def _check_exported(host: Station, ways: Mapping[ServiceKey, Way]) -> Iterator[Finding]:
    for key, way in ways.items():
        if drop := drop_of_all_clients(host, key, way):
            network = str(ip_network(key.address))
            what = _what(drop, "outside clients", network)
            yield Finding("network.firewall", Severity.WARNING, what, _WHY_EXPORTED, host.command(advice.remedy(drop, network)))


def _what(drop: Drop, who: str, network: str) -> str:
    verb = "rejects" if drop.rule.action == "reject" else "drops"
    traffic = "the replies to connections" if drop.packet.is_reply else "connections"
    return f"the firewall {verb} {traffic} from {who} to VIPs in {network}: {advice.culprit(drop)}"


def _clients(host: Station, *, forward: bool, floating: str | None = None) -> Iterator[tuple[str, End, Severity]]:
    """A client in each network of the host. Other machines matter only if the host is meant to serve them.

    It is meant to serve those on the LAN of the address ``floating``.
    """
    uplink = host.device_to(_ELSEWHERE[host.version])
    containers, machines = [], []
    for device, own in host.networks[:_CLIENTS_MAX]:
        neighbour = own.network[-2] if own.network[-2] != own.ip else own.network[1]
        client, link = End(Endpoint(str(neighbour), _CLIENT_PORT), device), host.link(device)
        if floating is not None and ip_address(floating) in own.network:
            yield f"other machines on {device}", client, Severity.WARNING
        elif device != uplink and link is not None and link.kind in {"bridge", "veth"}:
            containers.append(client)
        elif device != LOOPBACK:
            machines.append(client)
    yield from ((f"containers on {client.device}", client, Severity.WARNING) for client in containers)
    if forward or not containers:
        severity = Severity.WARNING if forward and not containers else Severity.INFO
        yield from ((f"other machines on {client.device}", client, severity) for client in machines)


def _check(host: Station, samples: Sequence[_Sample], *, forward: bool) -> Iterator[Finding]:
    for reason in host.unread:
        yield Finding("network.firewall", Severity.INFO, f"some firewall rules could not be read: {reason}", _WHY)
    # Many hosts that do not use IPv6 drop all of it.
    if not host.tables or not (host.networks or any(sample.backend for sample in samples)):
        return
    usual = list(_clients(host, forward=forward))
    for sample in samples:
        others = list(_clients(host, forward=forward, floating=sample.vip.address)) if sample.is_floating else usual
        backend = sample.backend or Endpoint(_ELSEWHERE[host.version], _SERVER_PORT)
        server = End(backend, host.device_to(backend.address))
        route = host.route_to(sample.vip.address)
        own = End(Endpoint(route.source if route and route.source else sample.vip.address, _CLIENT_PORT), LOOPBACK)
        backends = "" if sample.backend else _SOME_BACKENDS
        for who, client, severity in [("this host", own, Severity.WARNING), *others]:
            packets = [packet for leg in legs(sample.protocol, client, server, sample.vip) for packet in leg]
            for drop in host.certain_drops(packets):
                if advice.owner(drop) == "minuteman":  # our own rules have their own check
                    continue
                fix = host.command(advice.remedy(drop, sample.network, backends))
                what = _what(drop, who, sample.network)
                yield Finding("network.firewall", Severity.INFO if _SOME_BACKENDS in fix else severity, what, _WHY, fix)
