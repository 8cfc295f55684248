"""A host that was away does not overrule the hosts that stayed, and what worked before its absence works after it."""

from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from pyminuteman.controller.backends import rule
from pyminuteman.controller.backends.checks import vip_verdicts
from pyminuteman.controller.backends.grading import isolation_check
from pyminuteman.controller.backends.grading.cuts import Cuts
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.vips.choosing.standing import Trouble
from tests.simulation.worlds.cluster import open_cluster
from tests.simulation.worlds.returns import OF_DAEMONS, OF_MACHINES, Absence, Database, run, run_seed
from tests.support.virtual_time import on_virtual_clock

QUICK = CheckPolicy(rise=2, interval_seconds=0.5)
TEN_SECONDS = CheckPolicy(rise=20, interval_seconds=0.5)
MINUTES = CheckPolicy(rise=50, interval_seconds=3)

OLD_PRIMARY = Absence(
    nodes=("old", "new", "app"),
    files=("old", "new"),
    away=("old",),
    kind="cable",
    seconds=20,
    fails_over=True,
    policy=TEN_SECONDS,
    claim_seconds=8,
)
ONLY_CHECKER = Absence(
    nodes=("app", "web", "spare"),
    files=("web",),
    away=("web",),
    kind="only the gateway",
    seconds=20,
    fails_over=False,
    policy=TEN_SECONDS,
)


def holds(outcome) -> None:
    assert not outcome.findings, "\n".join((*outcome.story[-40:], *outcome.findings))


@asynccontextmanager
async def serving(absence: Absence):
    """A database whose first primary is in use on all hosts."""
    async with open_cluster() as cluster:
        database = Database(absence, cluster)
        await trio.sleep(10)
        await database.wait_for("old", absence.rise_seconds)
        await trio.sleep(5)
        assert not database.checker.findings
        yield database


def used_by(database: Database, name: str) -> list[str]:
    in_use = database.checker.in_use(database.machines.by_address[database.addresses[name]])
    return [server for server in ("old", "new") if database.server(server) in in_use]


async def keeps(database: Database, servers: list[str], seconds: float) -> None:
    for _ in range(round(seconds * 10)):
        await trio.sleep(0.1)
        assert used_by(database, "app") == servers, "\n".join(database.cluster.story.last())


OUT_OF_ORDER = (175, 263, 326, 343)
"""In these, a host hears from two nodes in the order that could admit the old primary for a moment."""


@pytest.mark.parametrize(
    "seed", [*range(10), *OUT_OF_ORDER, *(pytest.param(seed, marks=pytest.mark.variant) for seed in range(10, 76))]
)
def test_a_host_that_stayed_keeps_to_the_primary(seed: int) -> None:
    holds(run_seed(seed))


@pytest.mark.parametrize("nodes", [OLD_PRIMARY.nodes, ("old", "new")], ids=["three hosts", "a pair"])
@pytest.mark.parametrize("kind", OF_MACHINES)
def test_an_old_primary_that_returns_is_not_used(kind: str, nodes: tuple[str, ...]) -> None:
    holds(run(replace(OLD_PRIMARY, nodes=nodes, kind=kind)))


@pytest.mark.parametrize("kind", OF_MACHINES)
@on_virtual_clock
async def test_a_server_that_failed_while_its_host_was_away_returns_after_its_rise_and_not_before(kind: str) -> None:
    async with serving(replace(OLD_PRIMARY, kind=kind)) as database:
        database.leave()
        await trio.sleep(OLD_PRIMARY.seconds)
        database.come_back()
        await keeps(database, [], 8.5)
        await database.wait_for("old", 8)
        assert not database.checker.findings


def test_a_rise_of_minutes_holds_an_old_primary_back() -> None:
    holds(run(replace(OLD_PRIMARY, policy=MINUTES, claim_seconds=130)))


@pytest.mark.parametrize("kind", OF_DAEMONS)
@on_virtual_clock
async def test_a_restart_of_the_primarys_daemon_moves_no_traffic_even_with_a_rise_of_minutes(kind: str) -> None:
    async with serving(replace(OLD_PRIMARY, policy=MINUTES, kind=kind, seconds=5)) as database:
        database.leave()
        await keeps(database, ["old"], 5)
        database.come_back()
        await keeps(database, ["old"], 170)


@pytest.mark.parametrize("restarted", ["app", "new"])
@on_virtual_clock
async def test_a_restart_of_another_daemon_does_not_admit_the_old_primary(restarted: str) -> None:
    async with serving(OLD_PRIMARY) as database:
        database.leave()
        database.promote()
        await trio.sleep(20)
        database.cluster.kill(database.hosts[restarted])
        if restarted == "app":  # while the only objector is away, nobody can know better than the old primary
            database.come_back()
        await trio.sleep(1)
        database.cluster.start(database.hosts[restarted])
        await keeps(database, ["new"], 2)
        database.come_back()
        await keeps(database, ["new"], 5)


@pytest.mark.parametrize("policy", [QUICK, TEN_SECONDS], ids=["quick", "slow"])
def test_a_cluster_serves_again_after_a_power_cut_of_all_hosts(policy: CheckPolicy) -> None:
    holds(run(replace(OLD_PRIMARY, away=OLD_PRIMARY.nodes, kind="no power", fails_over=False, policy=policy)))


@pytest.mark.parametrize(("kind", "seconds"), [("cable", 16), ("no power", 4), ("stop", 3), ("crash", 3)])
@on_virtual_clock
async def test_a_server_whose_check_only_its_own_host_can_reach_returns(kind: str, seconds: float) -> None:
    async with serving(replace(OLD_PRIMARY, kind=kind, policy=QUICK, is_check_hidden=True)) as database:
        database.leave()
        await trio.sleep(20)
        assert used_by(database, "app") == []
        database.come_back()
        await database.wait_for("old", seconds)
        await keeps(database, ["old"], 30)


@pytest.mark.parametrize("kind", OF_DAEMONS)
@on_virtual_clock
async def test_a_restart_of_the_only_daemon_that_reaches_the_check_costs_no_long_rise(kind: str) -> None:
    async with serving(
        replace(OLD_PRIMARY, kind=kind, seconds=10, policy=replace(TEN_SECONDS, rise=60), is_check_hidden=True)
    ) as database:
        database.leave()
        await trio.sleep(10)
        database.come_back()
        await database.wait_for("old", 14)
        assert not database.checker.findings


@pytest.mark.parametrize("kind", ["cable", "only the gateway"])
def test_what_a_host_found_alone_cuts_nothing_elsewhere_but_a_real_failover_is_followed(kind: str) -> None:
    holds(run(replace(ONLY_CHECKER, kind=kind)))
    for falls_silent in False, True:
        holds(run(replace(ONLY_CHECKER, kind=kind, fails_over=True, falls_silent=falls_silent)))


@pytest.mark.parametrize("seconds", [14, 30], ids=["the new primary still rises", "it has risen"])
@on_virtual_clock
async def test_a_node_that_is_alone_because_the_only_other_one_is_away_tells_it_of_a_failover_at_once(seconds: float) -> None:
    slow = replace(TEN_SECONDS, rise=40)
    async with serving(replace(ONLY_CHECKER, nodes=("app", "web"), away=("app", "old"), kind="cable", policy=slow)) as database:
        database.leave()
        database.promote()
        await trio.sleep(seconds)
        database.come_back()
        await trio.sleep(3)
        assert "old" not in used_by(database, "app")


@on_virtual_clock
async def test_a_host_with_the_file_that_lost_its_own_cable_uses_the_primary_again_without_a_rise() -> None:
    async with serving(replace(OLD_PRIMARY, files=OLD_PRIMARY.nodes, away=("app",))) as database:
        database.leave()
        await trio.sleep(20)
        database.come_back()
        await database.wait_for("old", 4)
        assert not database.checker.findings


@pytest.mark.parametrize("kind", OF_MACHINES)
@on_virtual_clock
async def test_a_pair_of_hosts_fails_over(kind: str) -> None:
    async with serving(replace(OLD_PRIMARY, nodes=("old", "new"), kind=kind)) as database:
        database.leave()
        database.promote()
        await trio.sleep(12)
        assert used_by(database, "new") == ["new"]


def test_a_failover_cuts_the_old_primarys_clients_without_a_witness(monkeypatch: pytest.MonkeyPatch) -> None:
    alone = replace(OLD_PRIMARY, nodes=("old", "new"), policy=QUICK, claim_seconds=0, has_gateway=False)
    holds(run(alone))
    monkeypatch.setattr(Cuts, "_replaced", lambda *_: set())
    assert "connected to the demoted" in run(alone).findings[0]


def test_the_checker_finds_planted_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(vip_verdicts, "has_cause", lambda *_, **__: False)
    monkeypatch.setattr(isolation_check.IsolationCheck, "_holds_in_company", lambda *_: True)
    assert "admits the demoted" in run(OLD_PRIMARY).findings[0]
    assert "cuts the primary" in run(ONLY_CHECKER).findings[0]


async def _nothing(*_: object) -> None:
    pass


@pytest.mark.parametrize(
    ("fault", "harm", "first"),  # with a seed that shows it, which is tried first
    [
        pytest.param((rule, "grade_unchecked", lambda **_: Trouble.NONE), "admits the demoted", 26, id="no admission"),
        pytest.param((NodeRunner, "_check_again", _nothing), "does not use old", 3, id="no check after a return"),
    ],
)
def test_a_mechanism_that_is_switched_off_is_missed(monkeypatch: pytest.MonkeyPatch, fault, harm: str, first: int) -> None:
    monkeypatch.setattr(*fault)
    assert any(harm in finding for seed in (first, *range(76)) for finding in run_seed(seed).findings)


@pytest.mark.parametrize("check", ["http", "exec", "tcp"])
def test_a_node_that_boots_after_a_failover_uses_only_the_new_primary(check: str) -> None:
    pair = replace(ONLY_CHECKER, nodes=("app", "web"), away=("app",), kind="no power", seconds=40, fails_over=True)
    holds(run(replace(pair, check=check, policy=CheckPolicy(interval_seconds=10), sets_rise=False)))
