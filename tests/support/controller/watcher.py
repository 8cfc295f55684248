"""Takes sources and results to weights, as a host without a cluster does."""

from dataclasses import astuple

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.checks.running import Guards
from pyminuteman.controller.backends.checks.targets import ListedVIPs
from pyminuteman.controller.backends.steering import Steering
from pyminuteman.health.checks import CommandCheck
from pyminuteman.health.monitor import Health
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP
from pyminuteman.vips.resolution import Reach
from tests.support.controller.probing_host import FAILED, Host, key, steer

UNDECIDED = Health(healthy=True, confirmed=False, since=0)
PASSES = Health(healthy=True, confirmed=True, since=0, has_passed=True)
FAILS = Health(healthy=False, confirmed=True, since=0, reason="503", failure=FAILED)
HTTP = HealthCheck("http", path="/ready")


def number_of(check) -> int:
    address = check.command[-1] if isinstance(check, CommandCheck) else check.address
    return int(address[7:])


class Watcher(Host):
    """``results`` has the result of each backend's check, by the backend's number. ``daemons`` has the nodes' addresses."""

    def __init__(self, *vips: VIP, default="syn", kernel=None, is_beside_clients=True) -> None:
        self.results, self.health, self.steering = {}, SourceHealthConfig(check=default), None
        self.daemons = frozenset()
        rows = {astuple(key(number)): weight for number, weight in (kernel or {}).items()}
        self._found = {} if kernel is None else {ServiceKey.tcp("11.0.0.1", 80): rows}
        super().__init__(*vips, is_beside_clients=is_beside_clients)

    def claim(self, *vips: VIP) -> None:
        self.steering = self.steering or Steering(self.states, guards=Guards, daemons=lambda: self.daemons)
        self.table.replace(map(Claim, vips))
        at_once(self.steering.follow([ListedVIPs("file", self.health, vips)], self.health))
        if self._found:
            at_once(self.steering.begin(self._found, self.now))
            self._found = {}
        self.decide()

    def decide(self) -> None:
        checks = self.steering.checks()
        results = {key: self.results.get(number_of(target.check), UNDECIDED) for key, target in checks.items()}
        steer(self.steering, results, self.now)
        self.state = self.table.refresh(lambda _host: Reach.UP)

    def checked(self, results) -> None:
        self.results |= results
        self.decide()
