"""The flag ``ops`` needs a scheduler that does not count connections, and is left out where it would lose datagrams."""

import pytest

from pyminuteman.cli.vips.views import remarks
from pyminuteman.ipvs import ForwardingMethod, ServiceFlags
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from pyminuteman.vips.table.one_packet import Masquerading


@pytest.mark.parametrize(
    ("named", "used", "weights"),
    [
        ("wlc", "wrr", [3, 7]),
        ("sed", "wrr", [3, 7]),
        ("nq", "wrr", [3, 7]),
        ("lc", "wrr", [1, 1]),
        ("rr", "rr", [3, 7]),
        ("fo", "fo", [3, 7]),
        ("mh", "mh", [3, 7]),
    ],
)
def test_only_schedulers_that_count_connections_are_replaced(named: str, used: str, weights: list[int]) -> None:
    table, backends = DesiredTable(), (Backend("10.0.0.1", 514, 3), Backend("10.0.0.2", 514, 7))
    vip = VIP(VIPKey.udp("11.0.0.1", 514), backends, VIPSettings(named, ServiceFlags.ONE_PACKET))
    table.replace([Claim(vip)])
    resolution = table.refresh(lambda _: Reach.UP).resolutions[vip.key]
    ((service, rows),) = resolution.services
    assert (service.scheduler, service.flags) == (used, ServiceFlags.ONE_PACKET)
    assert sorted(row.weight for row in rows) == weights
    assert resolution.vip.settings.scheduler == named, "other nodes get the VIP as it is written"


OWN = Backend("10.0.0.1", 514, agent="10.0.0.1")
ON_A_NODE = Backend("10.0.0.2", 514, agent="10.0.0.2")
WITHOUT_DAEMON = Backend("10.0.0.3", 514)
BACKUP = Backend("10.0.0.2", 514, agent="10.0.0.2", backup=True)
IN_A_CONTAINER = Backend("172.17.0.2", 514)
DEVICES = {"10.0.0.1": 1, "10.0.0.2": 2, "10.0.0.3": 2, "172.17.0.2": 3}


def served(tool: str | None, *backends: Backend, forward: ForwardingMethod = ForwardingMethod.MASQUERADE) -> DesiredState:
    table = DesiredTable(own_addresses=[OWN.address])
    table.masquerading = Masquerading(lambda: tool, DEVICES.get)
    key = VIPKey.udp("fd01::1" if ":" in backends[0].address else "11.0.0.1", 514)
    table.replace([Claim(VIP(key, backends, VIPSettings(flags=ServiceFlags.ONE_PACKET, forward=forward)))])
    return table.refresh(lambda _: Reach.UP)


@pytest.mark.parametrize(
    ("tool", "backends", "reason"),
    [
        ("iptables", (ON_A_NODE, WITHOUT_DAEMON), "a node at 10.0.0.2"),
        ("nft", (OWN, ON_A_NODE), "lead to 10.0.0.1 and 10.0.0.2"),
        ("nft", (WITHOUT_DAEMON, IN_A_CONTAINER), "lead to 10.0.0.3 and 172.17.0.2"),
    ],
)
def test_the_flag_is_left_out_where_it_would_lose_datagrams(tool: str, backends: tuple[Backend, ...], reason: str) -> None:
    state = served(tool, *backends)
    assert [(service.scheduler, service.flags) for service in state.services] == [("wrr", ServiceFlags.NONE)]
    (remark,) = remarks(state)
    assert reason in remark
    (routed,) = served(tool, *backends, forward=ForwardingMethod.ROUTE).services
    assert routed.flags == ServiceFlags.ONE_PACKET


@pytest.mark.parametrize(
    ("tool", "backends"),
    [
        ("iptables", (OWN, WITHOUT_DAEMON, IN_A_CONTAINER)),
        ("iptables", (Backend("fd00::2", 514, agent="10.0.0.2"),)),
        ("iptables", (OWN, BACKUP)),
        ("nft", (OWN, BACKUP)),
        ("nft", (ON_A_NODE, WITHOUT_DAEMON)),
        (None, (OWN, ON_A_NODE)),
    ],
)
def test_the_flag_stays_where_it_delivers(tool: str | None, backends: tuple[Backend, ...]) -> None:
    state = served(tool, *backends)
    assert [service.flags for service in state.services] == [ServiceFlags.ONE_PACKET]
    assert remarks(state) == []


def test_a_second_address_of_this_host_is_not_another_node() -> None:
    table = DesiredTable(own_addresses=[OWN.address])
    table.masquerading = Masquerading(lambda: "iptables")
    table.set_host_addresses(frozenset({"10.1.0.1"}))
    table.set_near({"": frozenset({"10.1.0.1"})})
    table.replace([Claim(VIP.udp("11.0.0.1", 514, [Backend("10.1.0.1", 514)], VIPSettings(flags=ServiceFlags.ONE_PACKET)))])
    assert [service.flags for service in table.refresh(lambda _: Reach.UP).services] == [ServiceFlags.ONE_PACKET]
