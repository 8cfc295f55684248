"""Responses with the kernel's traffic counters. Pure."""

from collections.abc import Container, Iterator, Mapping, Sequence

from pyminuteman.addresses import IPV6
from pyminuteman.api import schema
from pyminuteman.controller.status.snapshot import Observation, rfc3339
from pyminuteman.ipvs import Counters, Destination, DestinationStatistics, Rates, ServiceKey
from pyminuteman.views.node import lazy_list
from pyminuteman.vips.model import VIPKey


def service_text(key: ServiceKey) -> str:
    """Format a service key: ``tcp://198.18.0.1:80``; for a firewall mark ``fwmark://7`` or ``fwmark://7/ipv6``."""
    if key.mark:
        return f"fwmark://{key.mark}" + ("/ipv6" if key.family == IPV6 else "")
    return "://".join(str(key).rsplit(" ", 1))


def vips_by_service(observation: Observation) -> dict[ServiceKey, VIPKey]:
    """Map each desired service to its VIP."""
    return {
        service.key: key for key, resolution in observation.desired.resolutions.items() for service, _ in resolution.services
    }


def statistics_view(observation: Observation, of: Container[ServiceKey] | None = None) -> schema.Statistics:
    """Build ``/v1/statistics``: all services, with backends only for those in ``of`` (None for all)."""
    return schema.Statistics(time=observation.moment.now, services=lazy_list(_services(observation, of)))


def history_view(observation: Observation) -> schema.History:
    """Build ``/v1/history``."""
    return schema.History(
        times=[rfc3339(sample.at) for sample in observation.traffic],
        vips=lazy_list(_curves(observation)),
        left_out=observation.traffic[-1].left_out if observation.traffic else 0,
    )


def _curves(observation: Observation) -> Iterator[schema.Curve]:
    places = {
        id(sample.services): {service: at for at, service in enumerate(sample.services)} for sample in observation.traffic
    }
    for vip, resolution in observation.desired.resolutions.items():
        # The positions of this VIP's services in each layout. Samples nearly always share one layout.
        indexes = {
            layout: [at[service.key] for service, _ in resolution.services if service.key in at]
            for layout, at in places.items()
        }
        if not any(indexes.values()):
            continue
        rows = [(sample, indexes[id(sample.services)]) for sample in observation.traffic]
        connections = [_sum(sample.connections, at) for sample, at in rows]
        volumes = [_sum(sample.bytes, at) for sample, at in rows]
        yield schema.Curve(str(vip), _whole(connections), _whole(volumes), exact_connections=connections)


def _sum(rates: Sequence[float], places: Sequence[int]) -> float | None:
    if len(places) == 1:  # the common case
        return round(rates[places[0]], 2)
    return round(sum(rates[at] for at in places), 2) if places else None


def _whole(rates: Sequence[float | None]) -> list[int | None]:
    return [None if rate is None else round(rate) for rate in rates]


def _services(observation: Observation, of: Container[ServiceKey] | None) -> Iterator[schema.Service]:
    vips = vips_by_service(observation)
    for key, service in observation.statistics.items():
        yield schema.Service(
            service=service_text(key),
            vip=str(vips.get(key, "")),
            **_totals(service.counters),
            rates=_rates(service.rates),
            backends=lazy_list(_backends(service.destinations)) if of is None or key in of else [],
        )


def _backends(rows: Mapping[Destination, DestinationStatistics]) -> Iterator[schema.Destination]:
    for row, stats in rows.items():
        yield schema.Destination(
            address=row.address,
            port=row.port,
            weight=row.weight,
            active=stats.connections.active,
            inactive=stats.connections.inactive,
            **_totals(stats.counters),
            rates=_rates(stats.rates),
        )


def _totals(counters: Counters) -> Mapping[str, int]:
    return {
        "connections_total": counters.connections,
        "in_bytes_total": counters.in_bytes,
        "out_bytes_total": counters.out_bytes,
        "in_packets_total": counters.in_packets,
        "out_packets_total": counters.out_packets,
    }


def _rates(rates: Rates) -> schema.Rates:
    return schema.Rates(rates.connections, rates.in_bytes, rates.out_bytes, rates.in_packets, rates.out_packets)
