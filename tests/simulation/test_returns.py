"""A host that was away does not overrule the hosts that stayed, and what worked before its absence works after it."""

from __future__ import annotations

from dataclasses import replace

import pytest

from pyminuteman.controller.backends.checks import vip_verdicts
from pyminuteman.controller.backends.grading import hearing
from pyminuteman.health.hysteresis import CheckPolicy
from pyminuteman.testing.simulation.returns import OF_DAEMONS, OF_MACHINES, Absence, Database, run, run_seed
from pyminuteman.testing.simulation.story import Story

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


def serving(absence: Absence) -> Database:
    """A database whose first primary is in use on all hosts."""
    database = Database(absence, 0, Story())
    database.world.run(seconds=10)
    database.wait_for("old", absence.rise_seconds)
    database.world.run(seconds=5)
    assert not database.checker.findings
    return database


def used_by(database: Database, name: str) -> list[str]:
    in_use = database.checker.in_use(database.machines.by_address[database.addresses[name]])
    return [server for server in ("old", "new") if database.server(server) in in_use]


def keeps(database: Database, servers: list[str], seconds: float) -> None:
    for _ in range(round(seconds * 10)):
        database.world.run(seconds=0.1)
        assert used_by(database, "app") == servers, "\n".join(database.world.story.last())


OUT_OF_ORDER = (175, 263, 326, 343)
"""In these, a host hears from two nodes in the order that could admit the old primary for a moment."""


@pytest.mark.heavy
@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.long) for seed in (*range(6, 76), *OUT_OF_ORDER))]
)
def test_a_host_that_stayed_keeps_to_the_primary(seed: int) -> None:
    holds(run_seed(seed))


@pytest.mark.heavy
@pytest.mark.parametrize("kind", OF_MACHINES)
def test_a_server_that_failed_while_its_host_was_away_returns_after_its_rise_and_not_before(kind: str) -> None:
    holds(run(replace(OLD_PRIMARY, kind=kind)))

    database = serving(replace(OLD_PRIMARY, kind=kind))
    database.leave()
    database.world.run(seconds=OLD_PRIMARY.seconds)
    database.come_back()
    keeps(database, [], 8.5)
    database.wait_for("old", 8)
    assert not database.checker.findings


@pytest.mark.long
def test_a_rise_of_minutes_holds_an_old_primary_back_but_a_restart_of_its_daemon_moves_no_traffic() -> None:
    holds(run(replace(OLD_PRIMARY, policy=MINUTES, claim_seconds=130)))

    for kind in OF_DAEMONS:
        database = serving(replace(OLD_PRIMARY, policy=MINUTES, kind=kind, seconds=5))
        database.leave()
        keeps(database, ["old"], 5)
        database.come_back()
        keeps(database, ["old"], 170)


@pytest.mark.heavy
@pytest.mark.parametrize("restarted", ["app", "new"])
def test_a_restart_of_another_daemon_does_not_admit_the_old_primary(restarted: str) -> None:
    database = serving(OLD_PRIMARY)
    database.leave()
    database.promote()
    database.world.run(seconds=20)
    database.world.kill(database.hosts[restarted])
    if restarted == "app":  # while the only objector is away, nobody can know better than the old primary
        database.come_back()
    database.world.run(seconds=1)
    database.world.start(database.hosts[restarted])
    keeps(database, ["new"], 2)
    database.come_back()
    keeps(database, ["new"], 5)


@pytest.mark.heavy
@pytest.mark.parametrize("policy", [QUICK, TEN_SECONDS], ids=["quick", "slow"])
def test_a_cluster_serves_again_after_a_power_cut_of_all_hosts(policy: CheckPolicy) -> None:
    holds(run(replace(OLD_PRIMARY, away=OLD_PRIMARY.nodes, kind="no power", fails_over=False, policy=policy)))


@pytest.mark.heavy
@pytest.mark.parametrize(("kind", "seconds"), [("cable", 16), ("no power", 4), ("stop", 3), ("crash", 3)])
def test_a_server_whose_check_only_its_own_host_can_reach_returns(kind: str, seconds: float) -> None:
    database = serving(replace(OLD_PRIMARY, kind=kind, policy=QUICK, is_check_hidden=True))
    database.leave()
    database.world.run(seconds=20)
    assert used_by(database, "app") == []
    database.come_back()
    database.wait_for("old", seconds)
    keeps(database, ["old"], 30)


@pytest.mark.heavy
@pytest.mark.parametrize("kind", OF_DAEMONS)
def test_a_restart_of_the_only_daemon_that_reaches_the_check_costs_no_long_rise(kind: str) -> None:
    database = serving(replace(OLD_PRIMARY, kind=kind, seconds=10, policy=replace(TEN_SECONDS, rise=60), is_check_hidden=True))
    database.leave()
    database.world.run(seconds=10)
    database.come_back()
    database.wait_for("old", 14)
    assert not database.checker.findings


@pytest.mark.heavy
@pytest.mark.parametrize("kind", ["cable", "only the gateway"])
def test_what_a_host_found_alone_cuts_nothing_elsewhere_but_a_real_failover_is_followed(kind: str) -> None:
    holds(run(replace(ONLY_CHECKER, kind=kind)))
    for falls_silent in False, True:
        holds(run(replace(ONLY_CHECKER, kind=kind, fails_over=True, falls_silent=falls_silent)))


@pytest.mark.heavy
@pytest.mark.parametrize("seconds", [14, 30], ids=["the new primary still rises", "it has risen"])
def test_a_node_that_is_alone_because_the_only_other_one_is_away_tells_it_of_a_failover_at_once(seconds: float) -> None:
    slow = replace(TEN_SECONDS, rise=40)
    database = serving(replace(ONLY_CHECKER, nodes=("app", "web"), away=("app", "old"), kind="cable", policy=slow))
    database.leave()
    database.promote()
    database.world.run(seconds=seconds)
    database.come_back()
    database.world.run(seconds=3)
    assert "old" not in used_by(database, "app")


@pytest.mark.heavy
def test_a_host_with_the_file_that_lost_its_own_cable_uses_the_primary_again_without_a_rise() -> None:
    database = serving(replace(OLD_PRIMARY, files=OLD_PRIMARY.nodes, away=("app",)))
    database.leave()
    database.world.run(seconds=20)
    database.come_back()
    database.wait_for("old", 4)
    assert not database.checker.findings


@pytest.mark.heavy
@pytest.mark.parametrize("kind", OF_MACHINES)
def test_a_pair_of_hosts_fails_over_and_stays_so(kind: str) -> None:
    pair = replace(OLD_PRIMARY, nodes=("old", "new"), kind=kind)
    holds(run(pair))

    database = serving(pair)
    database.leave()
    database.promote()
    database.world.run(seconds=12)
    assert used_by(database, "new") == ["new"]


@pytest.mark.heavy
def test_the_checker_finds_planted_faults(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(vip_verdicts, "has_cause", lambda *_, **__: False)
    monkeypatch.setattr(hearing.Hearing, "_holds_in_company", lambda *_: True)
    assert "admits the demoted" in run(OLD_PRIMARY).findings[0]
    assert "cuts the primary" in run(ONLY_CHECKER).findings[0]


@pytest.mark.heavy
@pytest.mark.parametrize("check", ["http", "exec", "tcp"])
def test_a_node_that_boots_after_a_failover_uses_only_the_new_primary(check: str) -> None:
    pair = replace(ONLY_CHECKER, nodes=("app", "web"), away=("app",), kind="no power", seconds=40, fails_over=True)
    holds(run(replace(pair, check=check, policy=CheckPolicy(interval_seconds=10), sets_rise=False)))
