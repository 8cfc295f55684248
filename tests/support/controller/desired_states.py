"""Small desired states for a reconciler."""

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.claims.entries import ClaimTable, encode
from pyminuteman.controller.desired_state import DesiredStateBuilder
from pyminuteman.ipvs import Scope, ServiceKey
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPKey, VIPSettings
from pyminuteman.vips.policy import Networks, Policy, Rule
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from tests.kv.support import node

MANAGED = Scope.networks("11.0.0.0/8")
OPEN = Policy((Rule(vip_networks=Networks("0.0.0.0/0"), backend_networks=Networks("10.0.0.0/8")),))
WEB = ServiceKey.tcp("11.0.0.1", 80)


def state(*vips: VIP) -> DesiredState:
    view = DesiredStateBuilder(ClaimTable(), DesiredTable(), OPEN)
    for key, value in encode([Claim(vip, "file") for vip in vips]).items():
        view.claims.update(node(1), key, value)
    return at_once(view.refreshing({}))


def vip(count: int, host: str = "11.0.0.1", drain_seconds: float = 0.0) -> VIP:
    backends = tuple(Backend(f"10.0.0.{number}", 80) for number in range(1, count + 1))
    return VIP(VIPKey.tcp(host, 80), backends, VIPSettings(drain_seconds=drain_seconds))
