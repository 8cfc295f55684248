"""One host's decisions about backends, in a time that the test moves, on a network that the test describes."""

from dataclasses import replace
from functools import partial
from math import inf
from random import Random

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.grading.view import is_routed
from pyminuteman.controller.backends.knowledge import ClusterNews, HostNews, Knowledge, LocalNews
from pyminuteman.controller.backends.probes.schedule import Probe, Probes
from pyminuteman.controller.backends.probes.witnesses import Routes
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.health.results import Obstacle, Result
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPSettings
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable
from tests.support.forwarding import MASQUERADE, method_of

HERE, DAEMON_PORT = "10.0.0.100", 61420
WEB = VIPKey.tcp("11.0.0.1", 80)
PASSED, FAILED, REFUSED, SILENT = Result.PASSED, Result.FAILED, Result.REFUSED, Result.SILENT
WATCH_SECONDS = 2.0
"""Routed backends are probed at least so often."""


def backend(number: int, port: int = 80) -> Backend:
    return Backend(f"10.0.0.{number}", port, agent=f"10.0.0.{number}")


def key(number: int, port: int = 80) -> BackendKey:
    return backend(number, port).key


def web(count: int = 4, at: VIPKey = WEB, **settings) -> VIP:
    return VIP(at, tuple(backend(number) for number in range(1, count + 1)), VIPSettings(**settings))


def steer(steering, results, now: float, cluster=ClusterNews()) -> None:
    steering.adopt(at_once(steering.deciding(steering.decision, results, cluster, LocalNews(), now)), now)


class Network:
    """Runs probes as the prober does.

    Every place answers, unless ``answers`` has it, its address, or its path. An answer takes a millisecond, or what ``delays``
    has for the place. ``acks`` has what a place answers to a bare ACK, if that differs. With ``is_unreachable``, the network
    reports an error for a silent host. The places in ``switched_off`` are on this link: each 3 s, ARP gives up on them.
    """

    def __init__(self, probes: Probes) -> None:
        self.now, self.answers, self.delays, self.probed = 100.0, {}, {}, []
        self.acks, self.is_unreachable, self.switched_off = {}, False, set()
        self._probes, self._running = probes, []

    def step(self, until: float) -> bool:
        """Go to the next event; return whether a result is news."""
        self.now = max(self.now, min(until, self._probes.due, *(running[0] for running in self._running)))
        ended = [running for running in self._running if running[0] <= self.now]
        self._running = [running for running in self._running if running[0] > self.now]
        news = [record(probe, result, str(result), self.now) for _, record, probe, result in ended]
        for probe in self._probes.take(self.now, 256):
            self.probed.append((self.now, probe))
            self._begin(probe)
        return any(news)

    def _begin(self, probe: Probe) -> None:
        result = self.answers.get(
            probe.endpoint, self.answers.get(probe.endpoint.address, self.answers.get(probe.path, PASSED))
        )
        if probe.is_ack:
            result = self.acks.get(probe.endpoint, result)
        if probe.refusal_passes and result is REFUSED:
            result = PASSED
        if probe.refusal_passes and result is SILENT and self.is_unreachable:
            result = REFUSED
        delay = inf if result is SILENT else self.delays.get(probe.endpoint, 0.001)
        obstacle = None
        if probe.endpoint in self.switched_off:
            result, obstacle, delay = REFUSED, Obstacle.UNREACHABLE, 3 - self.now % 3
        if delay < probe.timeout_seconds:
            self._running.append((self.now + delay, partial(self._probes.record, obstacle=obstacle), probe, result))
            return
        self._running.append((self.now + probe.timeout_seconds, self._probes.record, probe, SILENT))
        if delay < probe.listen_seconds:
            self._running.append((self.now + delay, partial(self._probes.record_late, obstacle=obstacle), probe, result))

    def times(self, place: BackendKey) -> list[float]:
        return [at for at, probe in self.probed if probe.endpoint == place]


class Host(Network):
    """A routed ``forward`` replaces that setting in its first VIPs, and all their backends have then answered a probe."""

    def __init__(self, *vips: VIP, is_beside_clients=True, forward: str = MASQUERADE) -> None:
        self.source_for = self.gateway_for = lambda _address: None
        routes = Routes(lambda to: self.source_for(to), lambda to: self.gateway_for(to), is_beside_clients)  # noqa: PLW0108 - tests replace them
        self.table = DesiredTable(own_addresses=[HERE])
        self.states = BackendStates(self.table, Probes(Random(1)), routes)  # noqa: S311 - seeded
        super().__init__(self.states.probes)
        self.known = Knowledge()
        if forward == MASQUERADE:
            self.claim(*vips)
            return
        self.claim(*(replace(vip, settings=replace(vip.settings, forward=method_of(forward))) for vip in vips))
        self.run(WATCH_SECONDS + 0.1)

    def claim(self, *vips: VIP) -> None:
        self.table.replace(map(Claim, vips))
        self.decide()

    def decide(self) -> None:
        self.states.adopt(at_once(self.states.deciding(self.known, self.states.decision, self.now)), self.now)
        self.state = self.table.refresh(lambda agent: self.states.decision.hosts.reach.get(agent, Reach.UP))

    def knows(self, **knowledge) -> None:
        self.known = replace(self.known, **knowledge)
        self.decide()

    def finds(self, **news) -> None:
        self.known = replace(self.known, local=replace(self.known.local, **news))

    def hears(self, gossip: Gossip, *numbers: int) -> None:
        self.knows(hosts={**self.known.hosts, **{f"10.0.0.{number}": HostNews(gossip, DAEMON_PORT) for number in numbers}})

    def fails(self, result: Result, *numbers: int) -> None:
        """These backends go bad, and clients meet them."""
        self.answers |= {key(number): result for number in numbers}
        self.reports(result, *numbers)

    def reports(self, result: Result, *numbers: int) -> None:
        """The kernel reports nothing of routed backends, whose replies it does not see. Time passes until one is probed."""
        routed = []
        for number in numbers:
            for vip, found in self.states.backends_at(key(number)):
                if is_routed(vip):
                    routed.append(self.states.probes.backends[found.key])
                else:
                    self.states.suspect(vip, [found], result, self.now)
        if routed and not any(probes.fails or probes.is_running for probes in routed):
            seconds = min(probes.due for probes in routed) - self.now
            assert seconds <= WATCH_SECONDS
            self.run(seconds + 1e-6)

    def run(self, seconds: float) -> None:
        until = self.now + seconds
        while self.now < until:
            if self.step(min(until, self.states.decision.again_at)) or self.now >= self.states.decision.again_at:
                self.decide()

    def weights(self, at: VIPKey = WEB) -> dict[int, int]:
        rows = [row for _, rows in self.state.resolutions[at].services for row in rows]
        return {int(row.address.rpartition(".")[2]): row.weight for row in rows}

    def out(self, at: VIPKey = WEB) -> dict[int, str]:
        exclusions = self.state.resolutions[at].exclusions
        return {int(exclusion.backend.address.rpartition(".")[2]): exclusion.reason.name.lower() for exclusion in exclusions}
