"""Metrics of the kernel's services and backends, and of connection outcomes. Pure.

For speed, backend rows are written without an object each. Empty chunks let other threads run.
"""

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from typing import Final

from pyminuteman.controller.kernel.histogram import Histogram
from pyminuteman.controller.outcomes import Latency, Outcome
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.ipvs import Destination, DestinationStatistics, ServiceKey, ServiceStatistics
from pyminuteman.ipvs.service import Protocol
from pyminuteman.server.metrics.exposition import COUNTER, GAUGE, HISTOGRAM, Metric, histogram, labelled
from pyminuteman.server.metrics.subjects import service_label
from pyminuteman.views.traffic import service_text, vips_by_service
from pyminuteman.vips.choosing.places import possible_places
from pyminuteman.vips.model import BackendKey, VIPKey

_ROWS_AT_ONCE: Final = 256
type _Numbers = tuple[int, ...]

SERVICES: Final[Sequence[Metric[Callable[[ServiceStatistics], int]]]] = (
    Metric(
        "minuteman_ipvs_service_connections_total",
        COUNTER,
        "Connections of a service.",
        lambda stats: stats.counters.connections,
    ),
    Metric(
        "minuteman_ipvs_service_incoming_packets_total",
        COUNTER,
        "Packets from clients of a service.",
        lambda stats: stats.counters.in_packets,
    ),
    Metric(
        "minuteman_ipvs_service_outgoing_packets_total",
        COUNTER,
        "Packets to clients of a service; only with masquerading.",
        lambda stats: stats.counters.out_packets,
    ),
    Metric(
        "minuteman_ipvs_service_incoming_bytes_total",
        COUNTER,
        "Bytes from clients of a service.",
        lambda stats: stats.counters.in_bytes,
    ),
    Metric(
        "minuteman_ipvs_service_outgoing_bytes_total",
        COUNTER,
        "Bytes to clients of a service; only with masquerading.",
        lambda stats: stats.counters.out_bytes,
    ),
)
BACKENDS: Final[Sequence[Metric[Callable[[Destination, DestinationStatistics], int]]]] = (
    Metric(
        "minuteman_ipvs_backend_connections_total",
        COUNTER,
        "Connections of a backend.",
        lambda _, stats: stats.counters.connections,
    ),
    Metric(
        "minuteman_ipvs_backend_incoming_packets_total",
        COUNTER,
        "Packets from clients to a backend.",
        lambda _, stats: stats.counters.in_packets,
    ),
    Metric(
        "minuteman_ipvs_backend_outgoing_packets_total",
        COUNTER,
        "Packets from a backend to clients; only with masquerading.",
        lambda _, stats: stats.counters.out_packets,
    ),
    Metric(
        "minuteman_ipvs_backend_incoming_bytes_total",
        COUNTER,
        "Bytes from clients to a backend.",
        lambda _, stats: stats.counters.in_bytes,
    ),
    Metric(
        "minuteman_ipvs_backend_outgoing_bytes_total",
        COUNTER,
        "Bytes from a backend to clients; only with masquerading.",
        lambda _, stats: stats.counters.out_bytes,
    ),
    Metric(
        "minuteman_ipvs_backend_connections_active",
        GAUGE,
        "Established connections.",
        lambda _, stats: stats.connections.active,
    ),
    Metric(
        "minuteman_ipvs_backend_connections_inactive",
        GAUGE,
        "Connections in any other state, and all UDP.",
        lambda _, stats: stats.connections.inactive,
    ),
    Metric("minuteman_ipvs_backend_weight", GAUGE, "Weight in the kernel.", lambda row, _: row.weight),
)
OUTCOMES: Final[Sequence[Metric[Callable[[Outcome], int]]]] = (
    Metric(
        "minuteman_connections_opened_total",
        COUNTER,
        "Connections from this host that were established.",
        lambda outcome: outcome.opened,
    ),
    Metric(
        "minuteman_connections_failed_total",
        COUNTER,
        "Connections from this host that were refused, got no answer, or were cut when their backend was removed. "
        "The backend is empty for those of a VIP that had none in use.",
        lambda outcome: outcome.failed,
    ),
    Metric(
        "minuteman_connections_reset_total",
        COUNTER,
        "Connections from this host that a RST ended between two readings, while their backend did not refuse.",
        lambda outcome: outcome.reset,
    ),
)
LATENCY: Final[Metric[Callable[[Outcome], Latency | None]]] = Metric(
    "minuteman_connection_latency_seconds",
    HISTOGRAM,
    "Estimated latency of new connections: the round-trip time plus three times its deviation.",
    lambda outcome: outcome.latency,
)


def traffic(observation: Observation, labels: tuple[str, ...]) -> Iterator[bytes]:
    """Yield all traffic metrics. Backend rows have ``service`` and ``labels``; rows with equal labels are summed."""
    vips = vips_by_service(observation)
    named = {key: {"service": _service_name(key, vips)} for key in observation.statistics}
    services = [(labelled({**named[key], **_service_labels(key)}), stats) for key, stats in observation.statistics.items()]
    for service in SERVICES:
        yield from service.family([(text, service.value(stats)) for text, stats in services])
    backends = yield from _backends(observation, named, labels)
    yield from _families(BACKENDS, backends)
    yield from _outcomes(observation, vips)


def _service_name(key: ServiceKey, vips: Mapping[ServiceKey, VIPKey]) -> str:
    """``foo.marathon:80`` for a named VIP, otherwise ``tcp://198.18.0.1:80``. A host port has its VIP's."""
    vip = vips.get(key)
    return service_text(key) if vip is None else service_label(vip)


def _service_labels(key: ServiceKey) -> dict[str, str]:
    """The labels that node_exporter uses."""
    proto = "FWM" if key.mark else key.protocol.name if isinstance(key.protocol, Protocol) else str(key.protocol)
    return {
        "local_address": key.address,
        "local_port": str(key.port),
        "proto": proto,
        "local_mark": f"{key.mark:08X}" if key.mark else "",
    }


def _backends(
    observation: Observation, named: Mapping[ServiceKey, dict[str, str]], labels: tuple[str, ...]
) -> Generator[bytes, None, dict[str, _Numbers]]:
    """The values of :data:`BACKENDS`, summed by label set."""
    rows: dict[str, _Numbers] = {}
    values = [metric.value for metric in BACKENDS]
    remote = "remote_address" in labels, "remote_port" in labels
    for key, service in observation.statistics.items():
        yield b""
        kept = {name: value for name, value in _service_labels(key).items() if name in labels}
        head = labelled({**named[key], **kept})[:-1]
        for row, stats in service.destinations.items():
            # Addresses have nothing to escape.
            address = f',remote_address="{row.address}"' if remote[0] else ""
            port = f',remote_port="{row.port}"' if remote[1] else ""
            _add(rows, f"{head}{address}{port}}}", tuple([value(row, stats) for value in values]))
    return rows


def _outcomes(observation: Observation, vips: Mapping[ServiceKey, VIPKey]) -> Iterator[bytes]:
    rows: dict[str, _Numbers] = {}
    latencies: dict[str, Histogram | Latency] = {}
    names: dict[ServiceKey, str] = {}
    backends: dict[ServiceKey, set[BackendKey]] = {}
    for at, ((service, backend), outcome) in enumerate(observation.outcomes.items()):
        if not at % _ROWS_AT_ONCE:
            yield b""
        # The counts outlast a removal, as the kernel's list of connections does.
        if service not in vips and service not in observation.statistics:
            continue
        if service not in names:
            names[service] = _service_name(service, vips)
            backends[service] = _present_backends(observation, service, vips.get(service))
        if backend in backends[service]:
            head = labelled({"service": names[service]})[:-1]
            _add(rows, f'{head},backend="{backend}"}}', tuple([metric.value(outcome) for metric in OUTCOMES]))
        latency = LATENCY.value(outcome)  # of a removed backend too, or the service's histogram would seem to be reset
        if latency is not None:
            before = latencies.get(names[service])
            latencies[names[service]] = latency if before is None else _joined(before, latency)
    for vip, refusals in observation.refused.items():
        refused = Outcome(failed=refusals.total)
        _add(
            rows,
            labelled({"service": service_label(vip), "backend": ""}),
            tuple([metric.value(refused) for metric in OUTCOMES]),
        )
    yield from _families(OUTCOMES, rows)
    yield from histogram(LATENCY.name, LATENCY.text, [({"service": name}, buckets) for name, buckets in latencies.items()])


def _present_backends(observation: Observation, service: ServiceKey, vip: VIPKey | None) -> set[BackendKey]:
    """Those that a source lists, even if they are out, and those that the kernel still has, such as draining ones."""
    listed = () if vip is None else observation.desired.resolutions[vip].vip.backends
    in_kernel = observation.statistics[service].destinations if service in observation.statistics else ()
    keys = {key for backend in listed for key in possible_places(backend, observation.desired.own_addresses)}
    return keys | {BackendKey(row.address, row.port) for row in in_kernel}


def _add(rows: dict[str, _Numbers], text: str, numbers: _Numbers) -> None:
    before = rows.get(text)
    rows[text] = numbers if before is None else tuple(map(sum, zip(before, numbers, strict=True)))


def _joined(one: Histogram | Latency, other: Latency) -> Histogram:
    counts = tuple(a + b for a, b in zip(one.counts, other.counts, strict=True))
    return Histogram(one.bounds, counts, one.sum + other.sum)


def _families(metrics: Sequence[Metric[Callable[..., int]]], rows: dict[str, _Numbers]) -> Iterator[bytes]:
    """Yield the families, then empty ``rows`` in steps: freeing 100,000 at once would hold the GIL for 17 ms."""
    for at, metric in enumerate(metrics):
        yield from metric.family((text, numbers[at]) for text, numbers in rows.items())
    while rows:
        for _ in range(min(len(rows), _ROWS_AT_ONCE)):
            rows.popitem()
        yield b""
