"""A status of three hosts, and its summary."""

from collections.abc import Mapping
from typing import Any

from pyminuteman.api import schema
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.operators.overrides import Override
from pyminuteman.controller.status.snapshot import Observation
from pyminuteman.membership import Member, MemberStatus
from pyminuteman.views.node import status_view
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName
from pyminuteman.vips.policy import Judgement
from pyminuteman.vips.resolution import Adjustments, BackendTarget, Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from tests.api.double import CLOCK, DEAD, OTHER, WALL, observation, record

WEB, API = VIPKey.tcp(VIPName("web", "marathon"), 80), VIPKey.tcp("11.0.0.2", 80)
HOSTS = ("10.0.0.1", "10.0.0.2", "10.0.0.3")
ONE, TWO, THREE = (BackendKey(host, 8080) for host in HOSTS)
DRAIN = Override("anna", WALL - 60, "new disk")
UP = {"two": MemberStatus.ALIVE, "three": MemberStatus.ALIVE}


def desired(
    down: str = "", unhealthy: set[BackendTarget] = frozenset(), drained: set[BackendTarget] = frozenset(), weight: int = 1
) -> DesiredState:
    """Web on three hosts, and another VIP on the first of them."""
    table = DesiredTable()
    rows = tuple(Backend(host, 8080, weight, agent=host) for host in HOSTS)
    table.replace([Claim(VIP(WEB, rows), "file", "n1"), Claim(VIP(API, rows[:1]), "file", "n1")])
    table.adjust(Adjustments(unhealthy=frozenset(unhealthy), drained=frozenset(drained)))
    return table.refresh(lambda agent: Reach.DOWN if agent in down.split() else Reach.UP)


def seen(members: Mapping[str, MemberStatus] = UP, **changes: Any) -> Observation:
    ids = {"two": OTHER, "three": DEAD}
    made = {
        ids[name]: Member(record(ids[name], name, f"10.0.0.{at}"), status, CLOCK - 60)
        for at, (name, status) in enumerate(members.items(), 2)
    }
    plain: dict[str, Any] = {
        "members": made,
        "judgement": Judgement(),
        "desired": desired(),
        "runners": (),
        "kernels": (KernelStatus(last_sync_at=WALL),),
    }
    return observation(**(plain | changes))


def summary(one: Observation) -> schema.Summary:
    return status_view(one).summary
