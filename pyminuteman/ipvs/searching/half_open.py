"""Takes abandoned handshakes out of the counts that a drain waits for.

A balancer's TCP check, such as HAProxy's, resets its connection before the handshake ends. IPVS ignores that reset, and counts
the connection as active for another minute (``tcp_states`` and ``tcp_state_active_table`` in ip_vs_proto_tcp.c). Only a search
for the connections tells it from a client's.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace

from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.destination import Destination, ForwardingMethod
from pyminuteman.ipvs.searching.search import ConnectionSearch
from pyminuteman.ipvs.searching.tracked import ACTIVE_STATES, RowKey
from pyminuteman.ipvs.service import ServiceKey
from pyminuteman.ipvs.statistics import ServiceStatistics

Statistics = Mapping[ServiceKey, ServiceStatistics]
IsLost = Callable[[Connection], bool]
"""Whether a connection's client now sends its packets to another host."""


def without_half_open(
    statistics: Statistics, search: ConnectionSearch, *, may_wait: bool, is_lost: IsLost | None = None
) -> Statistics:
    """Count no active connection for each destination of weight 0 that has only abandoned handshakes, or lost connections.

    Without ``may_wait``, they go on counting if the list of connections is long.
    """
    rows = _drained_but_active(statistics)
    if not rows:
        return statistics

    def is_over(row: RowKey, connection: Connection) -> bool:
        return connection.is_abandoned or _has_left(connection, rows[row][1], is_lost)

    def is_active(row: RowKey, connection: Connection) -> bool:
        return connection.state in ACTIVE_STATES and not is_over(row, connection)

    found = search.in_short_list(rows)
    if found is None:
        if not may_wait:
            return statistics
        found = search.in_long_list(rows, search.count_entries(), is_enough=is_active)
    corrected = dict(statistics)
    for row, (key, destination) in rows.items():
        connections = found.connections[row]
        if any(is_active(row, connection) for connection in connections):
            continue
        # The list may skip or repeat entries, and conntrack may have lost some. So every active connection must be found.
        # The count is from before the search. With a later one, a check that has just expired could make up for a client.
        over = {(connection.client, connection.client_port) for connection in connections if is_over(row, connection)}
        if len(over) >= statistics[key].destinations[destination].connections.active:
            corrected[key] = _without_active(corrected[key], destination)
    return corrected


def _has_left(connection: Connection, destination: Destination, is_lost: IsLost | None) -> bool:
    if is_lost is None or connection.state not in ACTIVE_STATES:
        return False
    return destination.forward is ForwardingMethod.MASQUERADE and is_lost(connection)  # a routed one may go on elsewhere


def _drained_but_active(statistics: Statistics) -> dict[RowKey, tuple[ServiceKey, Destination]]:
    rows = {}
    for key, service in statistics.items():
        for destination, counted in service.destinations.items():
            if counted.connections.active and not destination.weight:
                rows[key.packed, destination.key] = key, destination
    return rows


def _without_active(service: ServiceStatistics, row: Destination) -> ServiceStatistics:
    counted = service.destinations[row]
    counted = replace(counted, connections=replace(counted.connections, active=0))
    return replace(service, destinations={**service.destinations, row: counted})
