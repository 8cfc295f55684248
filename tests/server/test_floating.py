"""Floating addresses in the status, its summary and the metrics."""

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.api import schema
from pyminuteman.api.options import METRICS_LABELS
from pyminuteman.controller.floating.report import FloatingStatus
from pyminuteman.membership import Member, MemberStatus
from pyminuteman.server.metrics.table import exposition
from pyminuteman.views.node import status_view
from tests.api.double import CLOCK, ME, OTHER, observation, record
from tests.support.api.three_hosts import DRAIN, seen, summary

OF_A_VIP, UNUSED = "11.0.0.2", "11.0.0.77"
PROBLEM = (("floating", "something is wrong"),)


def test_the_status_names_the_holder_and_the_standbys() -> None:
    floating = (FloatingStatus(OF_A_VIP, "eth0", OTHER, (ME,)), FloatingStatus(UNUSED, "", None, ()))
    assert status_view(seen(floating=floating)).floating == [
        schema.FloatingAddress(OF_A_VIP, "eth0", "two", ["one"]),
        schema.FloatingAddress(UNUSED, "", None, []),
    ]
    assert status_view(seen()).floating == []


def test_a_long_list_of_standbys_keeps_those_that_are_not_drained() -> None:
    nodes = [NodeId(bytes([at]) * 16) for at in range(1, 31)]
    members = {
        node: Member(record(node, f"n{at:02}", f"10.0.1.{at}"), MemberStatus.ALIVE, CLOCK) for at, node in enumerate(nodes, 1)
    }
    floating = (FloatingStatus(OF_A_VIP, "eth0", ME, tuple(nodes)),)
    status = status_view(observation(members=members, floating=floating, node_drains=dict.fromkeys(nodes[:-1], DRAIN)))
    assert status.floating[0].standbys == ["n30", *(f"n{at:02}" for at in range(1, 10))]


@pytest.mark.parametrize(
    ("address", "holder", "notices", "verdict"),
    [
        (OF_A_VIP, OTHER, (), "good"),
        (OF_A_VIP, None, (), "good"),  # it is moving
        (OF_A_VIP, None, PROBLEM, "bad"),
        (OF_A_VIP, OTHER, PROBLEM, "degraded"),
        (UNUSED, None, PROBLEM, "degraded"),
    ],
)
def test_a_vip_without_a_holder_is_bad(address: str, holder: NodeId | None, notices: tuple, verdict: str) -> None:
    found = summary(seen(floating=(FloatingStatus(address, "eth0", holder, ()),), notices=notices))
    assert found.verdict == verdict
    assert found.text == ("something is wrong" if notices else "All is well: 2 VIPs, 3 nodes")


def test_the_metric_is_1_only_on_the_holder() -> None:
    def samples(*holders: NodeId | None) -> list[str]:
        floating = tuple(FloatingStatus(f"10.0.0.{at}", "eth0", holder, ()) for at, holder in enumerate(holders, 100))
        text = b"".join(exposition(seen(floating=floating), {}, METRICS_LABELS)).decode()
        return [line for line in text.splitlines() if line.startswith("minuteman_floating_holder")]

    assert samples(ME, OTHER, None) == [
        'minuteman_floating_holder{address="10.0.0.100"} 1',
        'minuteman_floating_holder{address="10.0.0.101"} 0',
        'minuteman_floating_holder{address="10.0.0.102"} 0',
    ]
    assert samples() == []
