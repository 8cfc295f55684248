"""Seeded absences beside a database with one writer: some machines are away, perhaps the database fails over, and they return.

A seed draws which machines have a node and the VIP's file, the check's kind and timing, who is away, how and how long.
An old primary that returns goes on claiming its role for a while, but for less than the check's ``rise`` takes.
:class:`~tests.simulation.worlds.checkers.one_writer.OneWriter` checks the kernels. In the end, all must use the primary alone.
Two things must happen soon after the nodes hear each other again:

1. A node that returns stops using a server that the others have found demoted.
2. If nothing has failed over, a primary whose host was cut off is used again, without waiting for the check's interval.
"""

from collections.abc import Collection
from dataclasses import dataclass, replace
from itertools import product
from random import Random
from typing import Final

import trio

from pyminuteman.controller.backends.evidence.probe_records import Gateway
from pyminuteman.controller.backends.probes.witnesses import Routes
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.health.results import Result
from pyminuteman.ipvs import ServiceKey
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.testing.simulation.story import Story
from pyminuteman.testing.simulation.world import PORT
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPSettings
from tests.simulation.worlds.calm_days import SETTLED_SECONDS
from tests.simulation.worlds.calm_vips import Listed, happens
from tests.simulation.worlds.checkers.one_writer import OneWriter
from tests.simulation.worlds.cluster import Cluster, Host, Outcome, open_cluster
from tests.support.virtual_time import on_virtual_clock

_SERVICE: Final = ServiceKey.tcp("11.0.0.1", 5432)
_CHECK_PORT: Final = 8008
_CHECKS: Final = {
    "http": HealthCheck("http", port=_CHECK_PORT, path="/primary"),
    "exec": HealthCheck("exec", command=("/bin/true", "{address}", str(_CHECK_PORT))),
    "tcp": HealthCheck("tcp", port=_CHECK_PORT),
}
_GATEWAY: Final = Gateway("10.255.255.254", 1, is_on_the_way=False)
_TIMERS_SECONDS: Final = (0.4, 1.0, 3.0, 5.0, 10.0, 15.0, 20.0, 60.0, 70.0, 130.0)
"""Suspicion, a member's death, a host's silence, a blocked loop, a host's death, a handover, an orphan, and the lease."""
_SUSPICION_SECONDS: Final = 1.5
_PROMOTION_SECONDS: Final = 2.0
_SOON_SECONDS: Final = 3.0
_RETURN_SECONDS: Final = 45.0
"""Beside its ``rise``, a return may take this long: the search for lost members, a starting daemon, and a doubted link."""

LAYOUTS: Final = (
    # The machines that have a node, and those of them that have the file. "old" is the first primary.
    ("old new", "old new"),
    ("old new app", "old new"),
    ("old new app web", "old new"),
    ("old new app", "old new app"),
    ("old new app web", "web"),
    ("old new app web", "old web"),
    ("old new app", "new"),
    ("app web", "web"),
    ("app web spare", "web"),
    ("app web spare", "web spare"),
    ("app web spare", "app web spare"),
)
OF_MACHINES: Final = ("no power", "cable", "only the gateway", "pause")
OF_DAEMONS: Final = ("stop", "crash", "freeze")


@dataclass(frozen=True, slots=True, kw_only=True)
class Absence:
    """What happens in one run. Machines are named as in :data:`LAYOUTS`.

    Attributes:
        fails_over: Whether "new" becomes the primary meanwhile.
        claim_seconds: How long an old primary that was away goes on passing its check after its return.
        falls_silent: Whether an old primary that stayed ignores its check, instead of answering that it is a replica.
        is_check_hidden: Whether a firewall lets only each server itself reach the port of its check.
        sets_rise: Whether the check sets its ``rise``, which then counts whole intervals.
        has_gateway: Whether the hosts have a router, whose answers show that their own link works.
    """

    nodes: tuple[str, ...]
    files: tuple[str, ...]
    away: tuple[str, ...]
    kind: str
    seconds: float
    fails_over: bool
    policy: CheckPolicy
    claim_seconds: float = 0.0
    falls_silent: bool = False
    is_check_hidden: bool = False
    check: str = "http"
    sets_rise: bool = True
    has_gateway: bool = True

    @property
    def rise_seconds(self) -> float:
        """The longest time that ``rise`` passes take."""
        return (self.policy.rise + 1) * self.policy.interval_seconds * (1 + self.policy.jitter)


def draw(rng: Random, of_check: Random | None = None) -> Absence:
    """Draw an absence. ``of_check`` draws the kind of its check, and whether that is a rare one."""
    of_check = of_check or rng
    nodes, files = (tuple(names.split()) for names in rng.choice(LAYOUTS))
    kind = rng.choice(OF_MACHINES * 2 + OF_DAEMONS)
    away = {"old" if happens(rng, 0.5) else rng.choice(nodes)}
    if happens(rng, 0.3):
        away.add(rng.choice(nodes))
    if len(away) > 1 and away.issuperset(files):
        # What all checking hosts find in the company of another node is all that the cluster knows, and so counts.
        away = {rng.choice(files)}
    fails_over = "new" not in away and happens(rng, 0.8 if "old" in away else 0.4)
    rise, interval = rng.choice(((2, 0.5), (8, 0.5), (20, 0.5), (20, 0.5), (12, 2.0), (50, 3.0)))
    sets_rise = happens(of_check, 0.6)
    if not sets_rise:
        rise, interval = CheckPolicy().rise, of_check.choice((2.0, 10.0, 30.0))
    policy = CheckPolicy(rise=rise, interval_seconds=interval, timeout_seconds=rng.choice((1.0, 3.0)))
    seconds = rng.choice(_TIMERS_SECONDS) * rng.uniform(0.8, 1.2)
    if happens(rng, 0.4):
        seconds += rise * interval  # the new primary has then been admitted
    # No check can notice a shorter absence. One that takes over from the server's own host needs only one attempt.
    noticed_seconds = policy.timeout_seconds if "old" in files else policy.longest_detection_seconds
    if "old" in away and kind in OF_MACHINES and seconds < noticed_seconds + _SUSPICION_SECONDS:
        fails_over = False
    return Absence(
        nodes=nodes,
        files=files,
        away=tuple(sorted(away)),
        kind=kind,
        seconds=seconds,
        fails_over=fails_over,
        policy=policy,
        claim_seconds=(rise - 1) * interval * rng.uniform(0.2, 0.85) if sets_rise else 0.0,
        falls_silent=happens(rng, 0.3),
        check=of_check.choice(("http", "exec", "tcp")),
        sets_rise=sets_rise,
    )


class Database:
    """The machines of an absence, and what can happen to them."""

    def __init__(self, absence: Absence, cluster: Cluster) -> None:
        self.absence, self.cluster, self.machines = absence, cluster, cluster.machines
        if absence.has_gateway:
            cluster.settings.routes = Routes(gateway_for=lambda _address: _GATEWAY)
        self.machines.role_port = _CHECK_PORT
        self.hosts = dict(zip(absence.nodes, cluster.add_hosts(len(absence.nodes)), strict=True))
        self.addresses = {"old": "10.99.0.1", "new": "10.99.0.2"}
        self.addresses |= {name: host.address for name, host in self.hosts.items()}
        self.cluster.log(f"{absence}; {self.addresses}")
        for name in absence.files:
            cluster.give(self.hosts[name], Listed("vips", [self._vip()]))
        for name in "old", "new":
            self.machines.servers |= {self.server(name), self._check_port(name)}
        self.machines.replicas.add(self._check_port("new"))
        self._hide_checks()
        self.checker = OneWriter(self.cluster, _SERVICE)
        cluster.settings.after_sync.append(self.checker.synced)

    def _vip(self) -> VIP:
        policy = self.absence.policy
        check = replace(
            _CHECKS[self.absence.check],
            interval_seconds=policy.interval_seconds,
            timeout_seconds=policy.timeout_seconds,
            rise=policy.rise if self.absence.sets_rise else None,
        )
        backends = [Backend(self.addresses[name], _SERVICE.port) for name in ("old", "new")]
        settings = VIPSettings(check=check, when_all_fail="refuse", cut_connections=True)
        return VIP.tcp(str(_SERVICE.address), _SERVICE.port, backends, settings)

    def server(self, name: str) -> BackendKey:
        return BackendKey(self.addresses[name], _SERVICE.port)

    def _check_port(self, name: str) -> BackendKey:
        return BackendKey(self.addresses[name], _CHECK_PORT)

    def _hide_checks(self) -> None:
        for client, server in product(self.absence.nodes, ("old", "new")) if self.absence.is_check_hidden else ():
            if client != server:
                self.machines.block(self.addresses[client], self._check_port(server), Result.REFUSED)

    async def wait_for(self, primary: str, seconds: float) -> None:
        """Run until all hosts use this server alone, or report those that do not after this time."""
        end = self.cluster.now + seconds
        while self.cluster.now < end and self._astray(primary):  # noqa: ASYNC110 - no kernel signals
            await trio.sleep(0.25)
        for name in self._astray(primary):
            self.checker.findings.append(f"{self.cluster.now:.2f} {name} does not use {primary} alone after {seconds:.0f} s")

    def _astray(self, primary: str) -> list[str]:
        return [name for name in self.hosts if self.uses(name) != [self.server(primary)]]

    def uses(self, name: str) -> list[BackendKey]:
        return self.checker.in_use(self.machines.by_address[self.addresses[name]])

    async def wait_for_reunion(self) -> None:
        end = self.cluster.now + _RETURN_SECONDS
        while self.cluster.now < end and not self._is_united():  # noqa: ASYNC110 - on a virtual clock
            await trio.sleep(0.25)

    def _is_united(self) -> bool:
        for host in self.hosts.values():
            if host.daemon is None or host.daemon.runner is None:
                return False
            heard = sum(member.status is MemberStatus.ALIVE for member in host.daemon.runner.membership.members().values())
            if heard < len(self.hosts) - 1:
                return False
        return True

    # The database

    def demote(self) -> None:
        self.cluster.log("old gives up its role")
        self.machines.replicas.add(self._check_port("old"))

    def silence(self) -> None:
        self.cluster.log("old ignores its check")
        self.machines.away_until[self._check_port("old")] = float("inf")

    def promote(self) -> None:
        self.cluster.log("new is the primary")
        self.machines.replicas.remove(self._check_port("new"))
        self.checker.primary = self.server("new")

    # The machines

    def leave(self) -> None:
        absence = self.absence
        self.cluster.log(f"away: {' '.join(absence.away)} ({absence.kind})")
        if absence.kind in OF_MACHINES:
            self._cut_off(absence.away)
        for host in self._away_hosts():
            if absence.kind in {"pause", "freeze"}:
                self.cluster.pause(host, absence.seconds)
            elif absence.kind == "stop":
                self.cluster.stop(host)
            elif absence.kind == "crash":
                self.cluster.kill(host)
            elif absence.kind == "no power":
                self.cluster.switch(host, on=False)

    def come_back(self) -> None:
        self.cluster.log("they are back")
        self.machines.blocked.clear()
        self._hide_checks()
        self.cluster.heal()
        for host in self._away_hosts():
            self.cluster.switch(host, on=True)

    def _away_hosts(self) -> list[Host]:
        return [host for name, host in self.hosts.items() if name in self.absence.away]

    def _cut_off(self, names: Collection[str]) -> None:
        far = {self.addresses[name] for name in names}
        for client, server in product(self.addresses.values(), repeat=2):
            if (client in far) != (server in far):
                for port in PORT, _SERVICE.port, _CHECK_PORT:
                    self.machines.block(client, BackendKey(server, port), Result.SILENT)
        if self.absence.kind != "only the gateway":
            for client in far:
                self.machines.block(client, BackendKey(_GATEWAY.address, 0), Result.SILENT)
        away = self._away_hosts()
        self.cluster.partition(away, [host for host in self.cluster.hosts if host not in away])


async def play(database: Database) -> None:
    """Let the absence happen, and leave the findings with the database's checker."""
    absence, checker = database.absence, database.checker
    await trio.sleep(SETTLED_SECONDS)
    await database.wait_for("old", absence.rise_seconds + _RETURN_SECONDS)
    await trio.sleep(2 * absence.policy.interval_seconds)  # the last checking host has decided too
    is_old_away = "old" in absence.away and absence.kind in OF_MACHINES
    gone = absence.away if absence.kind in OF_MACHINES else ()
    checker.stayed = {database.addresses[name] for name in absence.nodes if name not in gone}
    if absence.fails_over or not is_old_away:
        checker.primary = None if absence.fails_over else database.server("old")
    await trio.sleep(0.1)
    database.leave()
    if absence.fails_over:
        _fail_over(database, is_old_away=is_old_away)
    await trio.sleep(absence.seconds)
    stayed = set(absence.nodes).difference(absence.away)
    _check_cuts(database)
    has_followed = not stayed.isdisjoint(absence.files) and all(
        database.uses(name) == [database.server("new")] for name in stayed
    )
    database.come_back()
    await database.wait_for_reunion()
    if has_followed:
        await _watch_returning_nodes(database)
    elif not absence.fails_over and is_old_away and "old" in absence.nodes and absence.kind != "no power":
        rise_seconds = absence.rise_seconds if absence.sets_rise else 0.0
        await database.wait_for("old", rise_seconds + absence.policy.timeout_seconds + _SOON_SECONDS)
    await trio.sleep(absence.claim_seconds + absence.policy.longest_detection_seconds)
    await database.wait_for("new" if absence.fails_over else "old", absence.rise_seconds + _RETURN_SECONDS)
    await trio.sleep(15.0)  # a host that waited for a timer might admit the old primary only now


def _check_cuts(database: Database) -> None:
    absence = database.absence
    if not absence.fails_over or absence.check != "http":
        return  # only a wrong answer shows to every host that the new primary had another role
    if absence.seconds < _PROMOTION_SECONDS + absence.rise_seconds + absence.policy.longest_detection_seconds + _SOON_SECONDS:
        return
    for name in sorted(set(absence.files).difference(absence.away)):
        database.checker.check_cut(database.hosts[name].machine)


async def _watch_returning_nodes(database: Database) -> None:
    absence = database.absence
    await trio.sleep(_SOON_SECONDS)
    # A node with the file follows its own check, and an old primary keeps the clients that were cut off with it.
    if not set(absence.files).isdisjoint(absence.away):
        return
    for name in absence.away:
        if name in absence.nodes and database.server("old") in database.uses(name):
            database.checker.findings.append(f"{database.cluster.now:.2f} {name} is back, and uses the demoted server")


def _fail_over(database: Database, *, is_old_away: bool) -> None:
    absence, cluster = database.absence, database.cluster
    cluster.call_after(min(_PROMOTION_SECONDS, absence.seconds / 2), database.promote)
    if is_old_away:
        cluster.call_after(absence.seconds + absence.claim_seconds, database.demote)
        return
    (database.silence if absence.falls_silent and "old" not in absence.files else database.demote)()
    # Like any balancer, a host uses both while one has risen and the other has yet to fall. Here there was time for both.
    has_seen_it_all = absence.kind in {"cable", "only the gateway"}
    database.checker.is_exclusive = has_seen_it_all and absence.seconds > 2 * absence.policy.longest_detection_seconds
    if not set(absence.files) <= set(absence.away):
        database.checker.is_exclusive = False


@on_virtual_clock
async def run(absence: Absence, seed: int = 0, story: Story | None = None) -> Outcome:
    """Run one absence."""
    async with open_cluster(seed, story) as cluster:
        database = Database(absence, cluster)
        await play(database)
        return cluster.outcome(database.checker.findings, {"syncs": database.checker.syncs})


def run_seed(seed: int, story: Story | None = None) -> Outcome:
    """Run the absence of a seed."""
    return run(draw(seeded("returns", seed), seeded("checks", seed)), seed, story)
