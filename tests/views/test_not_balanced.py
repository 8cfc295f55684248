"""What a program is told when its VIPs do not work on this host."""

import pytest

from pyminuteman.api.schema import Problem
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.status.snapshot import Faults, RunnerStatus
from pyminuteman.host.findings import StepStatus
from pyminuteman.ipvs import Counters, Rates, Scope, Service, ServiceStatistics
from pyminuteman.node.errors import NotBalanced
from pyminuteman.sources.base import SourceProblem, SourceState, SourceStatus
from pyminuteman.views.not_balanced import shortfall
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPName
from pyminuteman.vips.policy import Judgement
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.api.double import ME, ONE, WEB, observation

GOOD = VIP(WEB, (Backend(ONE.address, ONE.port),))
SERVICE = Service.tcp("11.0.0.1", 80)
EMPTY_SERVICE = {SERVICE.key: ServiceStatistics(SERVICE, Counters(0, 0, 0, 0, 0), Rates(0, 0, 0, 0, 0), {})}
BROKEN_HOST = [StepStatus("masquerade", ok=False, reason="no nft")]


def source(state: SourceState | None, reason: str = "", name: str = "mine") -> RunnerStatus:
    return RunnerStatus(name, "push:", state, SourceStatus(reason=reason))


def found(vips=(GOOD,), managed="11.0.0.0/8", set_up=(), *, is_read=False, **changes) -> list[Problem]:
    claims = tuple(Claim(vip, "mine", str(ME)) for vip in vips)
    table = DesiredTable()
    table.replace(claims)
    working = {
        "runners": (source(SourceState(tuple(vips))), source(None, "unreachable", name="another")),
        "judgement": Judgement(claims),
        "desired": table.refresh(lambda _: Reach.UP),
        "kernels": (KernelStatus(error="out of memory"),),
    }
    return shortfall(observation(**working | changes), ["mine"], Scope.networks(managed), set_up, is_read=is_read)


def test_faults_that_do_not_concern_the_vips_of_these_sources_are_left_out() -> None:
    assert found() == []
    assert found(is_read=True) == [], "the sync failed, but the kernel has this VIP"
    assert found(faults=Faults(unpublished={"tcp://11.0.0.9:80": "too large"})) == []
    assert found(vips=(), set_up=BROKEN_HOST) == []


def test_a_claim_that_a_running_refresh_has_not_resolved_yet_is_skipped() -> None:
    assert found(desired=DesiredTable().refresh(lambda _: Reach.UP)) == []


@pytest.mark.parametrize(
    ("changes", "kind", "words"),
    [
        ({"runners": (source(None),)}, "source_failing", "source mine: it has not been read yet"),
        ({"runners": (source(SourceState((GOOD,)), "refused"),)}, "source_failing", "source mine: refused"),
        ({"runners": (source(SourceState((), (SourceProblem("line 3", "no port"),))),)}, "source_problem", "line 3: no port"),
        ({"faults": Faults(unpublished={str(WEB): "too large"})}, "untold", "too large"),
        ({"vips": (VIP(VIPKey.tcp(VIPName("/", "marathon"), 80), GOOD.backends),)}, "unaddressed", "names.ipv4_range"),
        ({"managed": "12.0.0.0/8"}, "refused", "11.0.0.1 is not managed here"),
        ({"kernels": (KernelStatus(foreign=(SERVICE.key,)),)}, "foreign", "ipvs.adopt"),
        ({"is_read": True, "statistics": {}}, "sync_failed", "out of memory"),
        ({"is_read": True, "statistics": EMPTY_SERVICE}, "sync_failed", "out of memory"),
        ({"set_up": BROKEN_HOST}, "host", "no nft"),
    ],
)
def test_each_shortfall_names_its_cause(changes: dict, kind: str, words: str) -> None:
    (problem,) = found(**changes)
    assert problem.kind == kind
    assert words in problem.text


def test_a_host_port_needs_no_managed_network() -> None:
    table = DesiredTable()
    table.replace([Claim(GOOD)])
    table.set_host_ports({Service.tcp("10.0.0.1", 5000).key: WEB})
    assert found(desired=table.refresh(lambda _: Reach.UP)) == []


def test_the_error_has_a_line_for_each_problem() -> None:
    assert str(NotBalanced([Problem("host", "no nft"), Problem("foreign", "taken")])) == "no nft\ntaken"
