"""The flag ``ops`` needs a scheduler that does not count connections."""

from __future__ import annotations

import pytest

from pyminuteman.ipvs import ServiceFlags
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.desired import DesiredTable
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Reach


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
    assert resolution.vip.settings.scheduler == named, "other nodes, which may be older, get the VIP as it is written"
