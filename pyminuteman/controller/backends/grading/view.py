"""Which backends may be used according to one decision, and how to have them probed. Pure."""

from collections.abc import Sequence
from functools import partial

from pyminuteman._util.verdict import Verdict
from pyminuteman.controller.backends.decision import Decision
from pyminuteman.controller.backends.evidence.probe_records import BackendProbes
from pyminuteman.controller.backends.probes import siblings
from pyminuteman.controller.backends.probes.schedule import Probes
from pyminuteman.controller.backends.probes.witnesses import Routes
from pyminuteman.ipvs import ForwardingMethod, Protocol
from pyminuteman.vips.choosing.choice import is_no_last_resort
from pyminuteman.vips.choosing.places import place_of_backend
from pyminuteman.vips.choosing.standing import Trouble
from pyminuteman.vips.model import VIP, Backend
from pyminuteman.vips.table.desired import DesiredTable


class DecisionView:
    """A table's backends as ``decision`` has them. No method reads any other decision."""

    def __init__(self, table: DesiredTable, probes: Probes, routes: Routes) -> None:
        self.table = table
        self.probes = probes
        self.decision = Decision()
        self._routes = routes

    def usable(self, vip: VIP, family: int) -> list[Backend]:
        """The backends that could take a connection, in this address family."""
        return [backend for backend in vip.backends if backend.family == family and self.may_use(vip, backend)]

    def may_use(self, vip: VIP, backend: Backend) -> bool:
        if not self.is_up(backend):
            return False
        weight, _ = self.decision.known.operator.weigh(vip.key, backend)
        if not weight:
            return False
        standing = self.decision.standing((vip.key, backend.key))
        if not vip.settings.refuses:
            return not is_no_last_resort(backend, standing)
        return not standing.is_unhealthy and standing.trouble is not Trouble.UNCHECKED

    def is_up(self, backend: Backend) -> bool:
        return backend.agent not in self.decision.hosts.reach

    def find_answering(self, vip: VIP, backends: Sequence[Backend], since: float, now: float) -> Verdict:
        """See :func:`pyminuteman.controller.backends.probes.siblings.find_answering`."""
        probes_of = partial(self.probes_of, vip)
        is_in_use = partial(self.table.takes_connections, vip.key)
        return siblings.find_answering(backends, self.probes, probes_of=probes_of, is_in_use=is_in_use, since=since, now=now)

    def doubt(self, vip: VIP, backend: Backend, now: float) -> None:
        """Keep a backend out until it passes a probe. Those of UDP and SCTP cannot be probed, and follow their host."""
        if vip.key.protocol is not Protocol.TCP or not self._routes.are_those_of_clients:
            return
        self.probes_of(vip, backend)
        self.probes.doubt(backend.key, now, "" if vip.key in self.table.checked else self.decision.known.path_of(backend))

    def probes_of(self, vip: VIP, backend: Backend) -> BackendProbes:
        health, round_trip_seconds = self.decision.known.checks.get(backend.key), None
        if health is not None and not health.reason and self.decision.known.only_connects(backend.key):
            round_trip_seconds = health.took_seconds
        return self.probes.backend(backend.key, place_of_backend(vip, backend, self.table.here), round_trip_seconds)


def is_routed(vip: VIP) -> bool:
    """Whether a VIP forwards by direct routing or a tunnel, and not by NAT."""
    return vip.settings.forward is not ForwardingMethod.MASQUERADE
