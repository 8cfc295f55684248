"""Which backends are asked by this node, and how; after any history as if there had been none."""

from random import Random

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.checks.targets import CheckTargets
from pyminuteman.controller.claims.sources import SourceRunner, Sources
from pyminuteman.controller.event_log import EventLog
from pyminuteman.health.kinds.wrapped import unwrapped
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.ipvs import Protocol
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.push import PushSource
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPSettings
from tests.support.controller.listed_sources import OWN, listed, runner, targets

HEALTH = {"often": SourceHealthConfig(interval_seconds=1), "seldom": SourceHealthConfig(interval_seconds=60)}


def test_local_backends_of_tcp_vips_are_checked() -> None:
    here, there = Backend("10.0.0.1", 1), Backend("10.0.0.2", 1)
    contained = Backend("172.16.0.9", 1, agent="10.0.0.1")
    datagrams = VIP(VIPKey(Protocol.UDP, "11.0.0.2", 53), (Backend("10.0.0.1", 53),))
    sources = Sources(
        runners=[runner("often", VIP(VIPKey.tcp("11.0.0.1", 80), (here, there, contained)), datagrams)], health=HEALTH
    )
    assert set(targets(sources).own()) == {here.key, contained.key}
    assert targets(Sources(runners=sources.runners)).own() == {}
    unread = SourceRunner("often", PushSource(), events=EventLog(), changed=lambda: None)
    assert targets(Sources(runners=[unread], health=HEALTH)).own() == {}


def test_of_several_sources_the_first_that_has_a_backend_checked_counts() -> None:
    vip = VIP(VIPKey.tcp("11.0.0.1", 80), (Backend("10.0.0.1", 1),))
    for names, seconds in ((("never", "seldom", "often"), 60), (("often", "never", "seldom"), 1)):
        found = targets(Sources(runners=[runner(name, vip) for name in names], health=HEALTH)).own()
        assert {key: target.policy.interval_seconds for key, target in found.items()} == {BackendKey("10.0.0.1", 1): seconds}


def test_backends_without_a_daemon_and_local_backends_of_other_nodes_are_checked() -> None:
    away, member, mine = Backend("192.0.2.1", 1), Backend("10.0.0.2", 1), Backend("10.0.0.1", 1)
    sources = Sources(runners=[runner("often", VIP(VIPKey.tcp("11.0.0.1", 80), (away, member, mine)))], health=HEALTH)
    found = targets(sources)
    assert set(found.elsewhere(frozenset({"10.0.0.2"}))) == {away.key}
    others = Backend("10.0.0.1", 2)
    assert set(found.of_others([mine, others], HEALTH["seldom"])) == {others.key}


def test_incremental_check_targets_equal_fresh_ones() -> None:
    rng = Random(1)  # noqa: S311 - of a test
    one, other = runner("often"), runner("seldom")
    sources = Sources(runners=[one, other], health=HEALTH)
    here = HEALTH["often"]
    walked, hosts = CheckTargets(OWN), ("10.0.0.1", "10.0.0.2", "192.0.2.1")
    backends = [Backend(rng.choice(hosts), port, rng.choice((1, 2)), rng.choice(("", *hosts))) for port in range(1, 9)]
    vips: dict[VIPKey, VIP] = {}
    for _ in range(200):
        protocol = rng.choice((Protocol.TCP, Protocol.UDP))
        key = VIPKey(protocol, f"11.0.0.{rng.randrange(1, 6)}", 80)
        vips.pop(key, None)
        if rng.random() < 0.8:
            vips[key] = VIP(
                key, tuple(rng.sample(backends, rng.randrange(4))), VIPSettings(check=rng.choice((None, HealthCheck("udp"))))
            )
        rng.choice((one, other)).last = SourceState.of(vips.values())
        at_once(walked.follow(listed(sources)))
        fresh, daemons = targets(sources), frozenset(hosts[: rng.choice((1, 1, 2))])
        assert walked.own() == fresh.own()
        assert walked.of_vips() == fresh.of_vips()
        assert walked.elsewhere(daemons) == fresh.elsewhere(daemons)
        assert walked.of_others(backends, here) == fresh.of_others(backends, here)


def test_a_check_goes_where_the_own_source_says_whatever_another_node_lists() -> None:
    health = {"files": SourceHealthConfig(check=HealthCheck("http", port=8008, headers={"Key": "hush"}))}
    found = targets(Sources(runners=[runner("files", VIP.tcp("11.0.0.1", 80, [Backend("10.0.0.5", 80)]))], health=health))
    moved = Backend("10.0.0.5", 80, agent="10.0.0.1", local=BackendKey("10.0.0.66", 80))
    assert unwrapped(found.listed(moved).check).address == "10.0.0.5"


def test_a_check_does_not_go_where_a_removed_vip_said() -> None:
    health = {"files": SourceHealthConfig(check=HealthCheck("http", port=8008, headers={"Key": "hush"}))}
    backend = Backend("10.0.0.5", 80)
    stays = VIP.tcp("11.0.0.1", 80, [backend])
    goes = VIP.tcp("11.0.0.2", 80, [Backend("10.0.0.5", 80, agent="10.0.0.1", local=BackendKey("10.0.0.66", 80))])
    files = runner("files", stays, goes)
    sources = Sources(runners=[files], health=health)
    found = targets(sources)
    files.last = SourceState.of([stays])
    at_once(found.follow(listed(sources)))
    assert unwrapped(found.listed(backend).check).address == "10.0.0.5"
