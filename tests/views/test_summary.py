"""What is said first: what is wrong, since when and whom it affects.

A drain is nothing wrong, and unknown is neither good nor bad.
"""

from dataclasses import replace

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.operators.overrides import Override
from pyminuteman.membership import Member, MemberStatus
from pyminuteman.views.node import status_view
from pyminuteman.views.vip_state import vip_state
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Adjustments, Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from pyminuteman.vips.table.state_times import VIPTimes
from tests.api.double import CLOCK, DEAD, OTHER, WALL, record
from tests.support.api.three_hosts import API, DRAIN, HOSTS, ONE, THREE, TWO, UP, WEB, desired, seen, summary


def test_summary_of_a_healthy_cluster() -> None:
    found = summary(seen())
    assert (found.verdict, found.text, found.findings, found.drained) == ("good", "All is well: 2 VIPs, 3 nodes", [], [])


def test_summary_names_a_down_node_and_affected_vips() -> None:
    times = {WEB: VIPTimes(WALL - 900, {THREE: WALL - 59})}
    found = summary(
        seen({"two": MemberStatus.ALIVE, "three": MemberStatus.DOWN}, desired=desired(down="10.0.0.3"), state_times=times)
    )
    assert (found.verdict, found.text) == ("degraded", "three down; web.marathon: 2 of 3 backends in use")
    node, vip = found.findings
    assert (node.state, node.node, node.vip, node.since) == ("down", "three", None, "2026-11-28T04:17:00.123Z")
    assert (vip.state, vip.node, vip.vip, vip.since) == ("degraded", None, str(WEB), "2026-11-28T04:17:01.123Z")


def test_a_vip_without_any_backend_comes_before_one_that_lacks_some() -> None:
    everything_drained = {(API, ONE)}
    found = summary(seen(desired=desired(unhealthy={(None, THREE)}, drained=everything_drained)))
    assert (found.verdict, found.text) == (
        "bad",
        "tcp://11.0.0.2:80 refuses its clients: its only backend is out; web.marathon: 2 of 3 backends in use",
    )


def test_a_drain_is_listed_apart() -> None:
    found = summary(
        seen(
            desired=desired(drained={(WEB, TWO)}),
            node_drains={OTHER: DRAIN},
            backend_drains={(WEB, TWO): Override("bob", WALL)},
        )
    )
    assert (found.verdict, found.findings) == ("good", [])
    assert [(finding.text, finding.node, finding.vip) for finding in found.drained] == [
        ("two drained by anna: new disk", "two", None),
        ("10.0.0.2:8080 of web.marathon drained by bob", None, str(WEB)),
    ]


def test_unknown_is_neither_good_nor_bad() -> None:
    alone = seen(dict.fromkeys(UP, MemberStatus.UNHEARD), isolation="no contact answers")
    found = summary(alone)
    advice = "For each member that is gone for good, type: minuteman members forget NAME"
    assert (found.verdict, found.text) == ("unknown", f"this node cannot reach any other node: no contact answers. {advice}")
    assert (found.findings[0].state, found.findings[0].since) == ("unheard", "2026-11-28T04:17:00.123Z")
    starting = summary(seen(kernels=()))
    assert (starting.verdict, starting.text) == ("unknown", "Starting: the kernel's table is not up to date yet")


def test_a_restarted_node_says_that_it_does_not_know_its_members() -> None:
    status = status_view(seen({"two": MemberStatus.ALIVE}, unmet={DEAD}, unlisted=(record(DEAD, "three", "10.0.0.3"),)))
    text = "this node has just started, and does not know its members yet: it has not heard from three"
    assert (status.summary.verdict, status.summary.text) == ("unknown", text)
    assert [(problem.kind, problem.text) for problem in status.problems] == [("starting", text)]


def test_undecided_checks_after_a_restart_are_not_called_well() -> None:
    found = summary(seen(undecided=2))
    assert (found.verdict, found.text) == ("unknown", "Starting: waiting for the first health checks of 2 backends")


def test_a_vip_that_refuses_its_clients_counts_drains_apart_from_failures() -> None:
    table = DesiredTable()
    table.replace([Claim(VIP(API, [Backend(host, 8080) for host in HOSTS], VIPSettings(when_all_fail="refuse")), "file", "n1")])
    table.adjust(Adjustments(unhealthy=frozenset({(None, ONE), (None, TWO)}), drained=frozenset({(None, THREE)})))
    found = summary(seen(desired=table.refresh(lambda _agent: Reach.UP)))
    assert found.text.endswith("refuses its clients: all 3 backends are out (2 failed, 1 drained)")


def test_a_local_problem_prevents_a_good_verdict() -> None:
    found = summary(seen(kernels=(KernelStatus(last_sync_at=WALL, error="not permitted"),)))
    assert (found.verdict, found.text, found.findings[0].state) == ("bad", "not permitted", "problem")


def test_summary_truncates_long_lists() -> None:
    table = DesiredTable()
    keys = [VIPKey.tcp(f"11.0.1.{at}", 80) for at in range(9)]
    table.replace([Claim(VIP(key, (Backend(HOSTS[0], 1, agent=HOSTS[0]), Backend(HOSTS[1], 1))), "file", "n1") for key in keys])
    found = summary(seen(desired=table.refresh(lambda agent: Reach.DOWN if agent == HOSTS[0] else Reach.UP)))
    assert len(found.findings) == 6
    assert found.text.endswith("; 4 more VIPs")
    assert [finding.text for finding in found.brief] == ["9 VIPs degraded"]


@pytest.mark.parametrize(
    ("down", "expected"),
    [
        (2, ["n1 down", "n2 down", "n0 suspect"]),
        (3, ["3 nodes down", "1 node suspect"]),
        (50, ["50 nodes down", "1 node suspect"]),
    ],
)
def test_the_brief_counts_many_nodes_and_keeps_the_other_findings(down: int, expected: list[str]) -> None:
    members = {}
    for at, status in enumerate([MemberStatus.SUSPECT, *[MemberStatus.DOWN] * down]):
        node = NodeId(bytes([100 + at]) * 16)
        members[node] = Member(record(node, f"n{at}", f"10.0.1.{at + 1}"), status, CLOCK - 60)
    troubled = seen(desired=desired(down="10.0.0.3"), kernels=(KernelStatus(last_sync_at=WALL, error="not permitted"),))
    found = summary(replace(troubled, members=members))
    assert [finding.text for finding in found.brief] == [*expected, "web.marathon: 2 of 3 backends in use", "not permitted"]
    assert found.findings[0].node == "n1"


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        (desired(), "in"),
        (desired(drained={(None, ONE)}), "partial"),
        (desired(down="10.0.0.1"), "degraded"),
        (desired(unhealthy={(None, node) for node in (ONE, TWO, THREE)}), "degraded"),  # it fails open
        (desired(drained={(None, node) for node in (ONE, TWO, THREE)}), "out"),
        (desired(weight=0), "empty"),
    ],
)
def test_vip_states(state: DesiredState, expected: str) -> None:
    assert vip_state(state.resolutions[WEB]) == expected


def test_all_backends_fail_and_are_kept() -> None:
    found = summary(seen(desired=desired(unhealthy={(None, node) for node in (ONE, TWO, THREE)})))
    assert found.verdict == "bad"
    assert "web.marathon is down: all backends fail their health checks" in found.text


def test_a_node_can_be_listed_as_both_drained_and_down() -> None:
    found = summary(replace(seen({"two": MemberStatus.DOWN}), node_drains={OTHER: DRAIN}))
    assert [finding.text for finding in (*found.findings, *found.drained)] == ["two down", "two drained by anna: new disk"]
