"""Twins: what a table says of them, and how they are counted. kernel/test_more_ports.py has their connections."""

from dataclasses import replace

from pyminuteman.ipvs import Destination, Persistence, Service, ServiceKey, ServiceStatistics, Snapshot
from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.planning.twin_rows import twin_of
from pyminuteman.ipvs.port_groups import (
    GROUPS_MAX,
    PortGroup,
    free_mark,
    group_at,
    groups_in,
    is_further_port,
    is_twin,
    with_twins,
)
from pyminuteman.ipvs.statistics import Connections, Counters, DestinationStatistics, Rates

RADIUS = Service.udp("198.18.0.1", 1812, scheduler="rr")
GROUP = PortGroup(RADIUS.key, free_mark(RADIUS.key, ()), ((1812, 1813), (3799, 3799)))
ROWS = Destination("10.0.0.1", 1812, 5), Destination("10.0.0.2", 1812, 0)


def test_the_table_alone_says_whose_twin_a_service_is() -> None:
    twin, rows = twin_of(GROUP, RADIUS, ROWS, Persistence(300), ())
    of_others = {Service.fwmark(256): ROWS, Service.fwmark(GROUP.mark ^ 8): ROWS}
    assert groups_in(Snapshot.of({RADIUS: ROWS, twin: rows} | of_others)) == {RADIUS.key: GROUP}
    assert [group_at([GROUP], ServiceKey.udp("198.18.0.1", port)) for port in (3799, 3798)] == [GROUP, None]


def test_a_twin_without_ports_keeps_its_name_beside_a_server_at_the_vips_own_address() -> None:
    retired, own, former = GROUP._replace(ranges=()), Destination("198.18.0.1", 1812), Destination("10.0.0.1", 8080, 0)
    twin, rows = twin_of(retired, RADIUS, [own, former], None, ())
    assert (len(rows), groups_in(Snapshot.of({twin: rows}))) == (2, {RADIUS.key: retired})


def test_marks_are_distinct_until_none_is_left() -> None:
    taken: set[ServiceKey] = set()
    for port in range(1, GROUPS_MAX + 1):
        taken.add(ServiceKey.fwmark(free_mark(ServiceKey.tcp("198.18.0.1", port), taken)))
    assert (len(taken), all(map(is_twin, taken)), free_mark(ServiceKey.tcp("198.18.0.1", 1), taken)) == (GROUPS_MAX, True, 0)


def test_a_server_that_keeps_its_sessions_is_outweighed_and_full() -> None:
    twin, rows = twin_of(GROUP, RADIUS, ROWS, None, ["10.0.0.2"])
    assert (twin.scheduler, [(row.port, row.weight, row.upper_threshold) for row in rows[:2]]) == (
        "wrr",
        [(0, 256, 0), (0, 1, 1)],
    )


def test_a_group_has_the_connections_to_all_its_ports_but_no_template() -> None:
    flow = Connection("UDP", "10.9.0.1", 4000, "198.18.0.1", 3799, "10.0.0.1", 3799, "UDP", 9)
    others = replace(flow, protocol="TCP"), replace(flow, client_port=0), replace(flow, virtual_port=53)
    assert list(map(GROUP.has, (flow, *others))) == [True, False, False, False]
    assert [is_further_port([GROUP], replace(flow, virtual_port=port)) for port in (3799, 1812)] == [True, False]


def test_a_vip_has_one_set_of_counters() -> None:
    def counted(service: Service, rows: list[Destination], number: int) -> ServiceStatistics:
        each = DestinationStatistics(Counters(number), Rates(number), Connections(number))
        return ServiceStatistics(service, Counters(number), Rates(number), dict.fromkeys(rows, each))

    twin, rows = twin_of(GROUP, RADIUS, ROWS[:1], None, ())
    own = {RADIUS.key: counted(RADIUS, list(ROWS), 1)}
    (merged,) = with_twins(own | {twin.key: counted(twin, rows, 10)}, [GROUP]).values()
    assert (merged.counters.connections, [row.connections.active for row in merged.destinations.values()]) == (11, [11, 1])
    assert with_twins(own, [GROUP]) == own
