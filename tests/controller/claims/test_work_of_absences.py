"""The work that dead hosts cause. It is counted in function calls, which do not depend on the machine as a time would."""

from dataclasses import replace
from itertools import count, islice

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.claims.entries import encode
from pyminuteman.controller.claims.orphans import SILENT_SECONDS
from pyminuteman.health.results import Result
from pyminuteman.kv.store import Changes
from pyminuteman.membership import MemberStatus
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, VIPKey, VIPSettings
from tests.support.controller.lone_controller import on
from tests.support.controller.many_hosts import Cluster, address_of, id_of
from tests.support.controller.member_states import members
from tests.support.controller.other_nodes import ALIVE, BY_HAND, DOWN

VIPS = [VIPKey.tcp(f"11.0.0.{number}", 80) for number in (1, 2, 3)]
SMALL = VIPKey.tcp("11.0.1.1", 80)


def own_backends(host: int) -> dict[str, bytes]:
    """Each host's file lists that host's backends."""
    return BY_HAND | encode([Claim(VIP(key, [on(address_of(host))]), "file") for key in VIPS])


def own_vips(host: int) -> dict[str, bytes]:
    keys = [VIPKey.tcp(f"11.0.{number}.{1 + host}", 80) for number in range(2, 10)]
    return BY_HAND | encode([Claim(VIP(key, [on(address_of(host))]), "file") for key in keys])


def udp_and_hashed(host: int) -> dict[str, bytes]:
    backends = [on(address_of(host), port) for port in range(1, 6)]
    vips = VIP(VIPKey.udp("11.0.0.1", 53), backends), VIP(VIPS[0], backends, VIPSettings(scheduler="sh"))
    return BY_HAND | encode([Claim(vip, "file") for vip in vips])


def same_file(_host: int) -> dict[str, bytes]:
    return BY_HAND | encode([Claim(VIP(key, [on(address_of(other)) for other in range(4)]), "file") for key in VIPS])


def containers(host: int) -> dict[str, bytes]:
    return encode([Claim(VIP(key, [on(address_of(host))]), "docker") for key in VIPS])


def registry(_host: int) -> dict[str, bytes]:
    return encode([Claim(VIP(key, [on(address_of(other)) for other in range(4)]), "consul") for key in VIPS])


SHAPES = pytest.mark.parametrize("shape", [own_backends, same_file, containers, registry])


def loss_of_an_eighth(size: int, shape) -> list[int]:
    """The pieces of the deaths, of the end of their leases and of the return."""
    cluster = Cluster(size, shape)
    cluster.set_dead(range(size - size // 8, size))
    pieces = cluster.pieces(0.1) + cluster.pieces(10)
    cluster.end_leases()
    pieces += cluster.pieces(10) + cluster.pieces(10)
    assert len(cluster.node.controller.orphans.absences.known) == size // 8
    for host in cluster.dead:
        cluster.write(host, shape(host))
    cluster.set_dead(())
    return pieces + cluster.pieces(1)


@SHAPES
def test_the_work_of_many_deaths_grows_no_faster_than_the_cluster_and_comes_in_pieces(shape):
    small, large = loss_of_an_eighth(48, shape), loss_of_an_eighth(192, shape)
    assert sum(large) < 5 * sum(small), "if each dead claim visited each live one, it would be 16 times as much"
    assert max(large) < sum(large) / 5


def cost_of_a_change(size: int, shape, *, dead: int, have_leases_ended: bool = False, are_probed: bool = True) -> int:
    cluster = Cluster(size, shape)
    cluster.set_dead(range(size - dead, size))
    cluster.look()
    if are_probed:
        cluster.probe(15, silent=cluster.dead)
        cluster.look()
    if have_leases_ended:
        cluster.end_leases()
    cluster.look(10)
    for port in (1, 2, 3):
        cluster.write(0, shape(0) | encode([Claim(VIP(SMALL, [on(address_of(0), port)]), "file")]))
        cost = sum(cluster.pieces(0.1))
    assert [backend.port for backend in cluster.look().resolutions[SMALL].vip.backends] == [3]
    return cost


@pytest.mark.parametrize("shape", [own_backends, same_file, udp_and_hashed])
def test_a_change_visits_no_live_member_and_no_backend_of_the_dead(shape):
    among_few, among_many = cost_of_a_change(24, shape, dead=0), cost_of_a_change(192, shape, dead=0)
    assert among_many - among_few < 24
    for have_leases_ended in (False, True):
        assert cost_of_a_change(192, shape, dead=24, have_leases_ended=have_leases_ended) - among_many < 8 * 24


@pytest.mark.parametrize("shape", [own_backends, same_file, udp_and_hashed])
@pytest.mark.parametrize("have_leases_ended", [False, True])
def test_a_change_visits_no_claim_of_hosts_that_are_only_suspected(shape, have_leases_ended):
    among_live = cost_of_a_change(192, shape, dead=0, are_probed=False)
    cost = cost_of_a_change(192, shape, dead=24, have_leases_ended=have_leases_ended, are_probed=False)
    assert cost - among_live < 40 * 24


def test_a_change_visits_no_other_vip_of_the_dead():
    among_live = cost_of_a_change(48, own_vips, dead=0)
    assert cost_of_a_change(48, own_vips, dead=24, have_leases_ended=True) - among_live < 8 * 24


def cost_of_an_addition(cluster: Cluster) -> int:
    """Host 0 adds a backend to a VIP that all hosts list."""
    added = on(address_of(0), 99)
    cluster.write(0, cluster.entries[0] | encode([Claim(VIP(VIPS[0], [added]), "file")]))
    cost = sum(cluster.pieces(0.1))
    assert added in cluster.look().resolutions[VIPS[0]].vip.backends
    return cost


def long_after_deaths(cluster: Cluster, dead, *, have_leases_ended: bool) -> Cluster:
    cluster.set_dead(dead)
    for step, seconds in enumerate((0, 15, 5, 15, 15, 1, 1)):
        if have_leases_ended and step == 2:
            cluster.end_leases()
        cluster.probe(seconds, silent=dead)
        cluster.look()
    return cluster


def same_long_file(host: int) -> dict[str, bytes]:
    return same_file(host) | own_vips(0)


@pytest.mark.parametrize("shape", [own_backends, same_long_file])
@pytest.mark.parametrize("have_leases_ended", [False, True])
def test_a_change_of_a_vip_that_the_dead_list_too_costs_about_the_same(shape, have_leases_ended):
    cluster = long_after_deaths(Cluster(96, shape), range(84, 96), have_leases_ended=have_leases_ended)
    assert cost_of_an_addition(cluster) < 1.2 * cost_of_an_addition(Cluster(96, shape))


def test_a_change_searches_no_other_vip_whose_clients_have_met_a_dead_host():
    cluster = Cluster(96, own_backends)
    states = cluster.node.controller.states
    for key in VIPS:
        states.suspect(states.table.vips[key], [on(address_of(95))], Result.SILENT, cluster.node.network.now)
    long_after_deaths(cluster, [95], have_leases_ended=False)
    states.usable = states._grader._draft.usable = lambda vip, _family: pytest.fail(f"it has searched {vip.key}")
    cost_of_an_addition(cluster)
    assert len(states.decision.ejected()) == len(VIPS)


def test_a_backend_that_has_died_with_its_host_returns_with_it():
    cluster = Cluster(2, own_backends)
    states = cluster.node.controller.states
    states.suspect(states.table.vips[VIPS[0]], [on(address_of(1))], Result.SILENT, cluster.node.network.now)
    long_after_deaths(cluster, [1], have_leases_ended=True)
    assert states.ejections_total == len(VIPS)
    assert [len(rows) for rows in cluster.look().services.values()] == [1] * len(VIPS)
    cluster.probe(10, silent=[])
    cluster.look()
    cluster.probe(1, silent=[])
    assert [[row.weight for row in rows] for rows in cluster.look().services.values()] == [[1, 1]] * len(VIPS)
    assert states.ejections_total == len(VIPS)


def with_a_dead_reader() -> Cluster:
    """Host 2 was the only one to read a registry, whose backend is on host 1."""
    read = encode([Claim(VIP(SMALL, [on(address_of(1))]), "consul")])
    cluster = Cluster(3, lambda host: read if host == 2 else own_backends(host))
    return long_after_deaths(cluster, [2], have_leases_ended=True)


def test_a_change_does_not_review_the_orphans_of_a_registry_that_answer():
    cluster = with_a_dead_reader()
    cluster.node.controller.states.answers = lambda vip, now: pytest.fail(f"it has reviewed {vip.key} at {now}")
    cluster.write(0, BY_HAND)
    assert SMALL in cluster.look(0.1).resolutions


def test_constant_changes_do_not_keep_a_silent_orphan_of_a_registry():
    cluster = with_a_dead_reader()
    for second in range(40):
        cluster.probe(1, silent=[1, 2])
        cluster.write(0, own_backends(0) if second % 2 else BY_HAND)
        is_served = SMALL in cluster.look().resolutions
        assert is_served or second >= SILENT_SECONDS
    assert not is_served


def tombstones_on(cluster: Cluster, host: int, ending: bytes) -> dict[str, bytes]:
    version = b"%d %d" % (cluster.node.replica.lapses.version_of(id_of(host)) or (0, 0))
    heads = [key for key in cluster.entries.get(host, ()) if key.startswith("vip/") and key.count("/") == 1]
    return {f"absent/replaced/{id_of(host)}/{head}": version + ending for head in heads}


def random_entries(rng, host: int) -> dict[str, bytes]:
    claims = []
    for key in rng.sample(VIPS, rng.randrange(3)):
        hosts = rng.choice([[host], [host], [0, 1], [host, 0], [rng.randrange(6)]])
        settings = VIPSettings(scheduler=rng.choice(["wlc", "wlc", "rr"]))
        claims.append(
            Claim(VIP(key, [on(address_of(host)) for host in set(hosts)], settings), rng.choice(["file", "file", "docker"]))
        )
    return BY_HAND | encode(claims)


def twins_after_each_event(rng):
    """Two clusters that meet the same random events, and the seconds until their next look."""
    first = [random_entries(rng, host) for host in range(6)]
    usual, thorough = Cluster(6, first.__getitem__), Cluster(6, first.__getitem__)
    for _ in range(40):
        host, event, after = rng.randrange(6), rng.random(), rng.choice([0.1, 0.1, 0.1, 4])
        entries = random_entries(rng, host)
        if event > 0.85:
            entries = usual.entries.get(host, {}) | tombstones_on(usual, rng.randrange(6), rng.choice([b"", b" defined"]))
        for cluster in (usual, thorough):
            if event < 0.15:
                cluster.set_dead(cluster.dead ^ {host})
            elif event < 0.3:
                cluster.end_leases()
            elif host not in cluster.dead:
                cluster.write(host, entries)
        yield usual, thorough, after


@pytest.mark.parametrize("seed", range(60))
def test_a_review_that_is_left_out_would_have_changed_nothing(seed):
    for usual, thorough, after in twins_after_each_event(seeded("reviews", seed)):
        one, other = usual.node.controller.orphans, thorough.node.controller.orphans
        other._inputs = other.absences._followed = None
        assert usual.look(after).services == thorough.look(after).services
        assert (one.kept, one.doubted_hosts, one.entries) == (other.kept, other.doubted_hosts, other.entries)


def hosts_of(cluster: Cluster):
    hosts = cluster.node.controller.states.decision.hosts
    probed = {address: (probes.daemon, probes.backends, probes.verdict) for address, probes in hosts.probed.items()}
    cuts = cluster.node.controller.states.decision.cuts
    uncut = {pair for pair, standing in cluster.node.controller.states.decision.standings.items() if standing.keeps_connections}
    believed = cuts.dead, uncut, cuts.believed, cuts.told, cuts.again_at
    return hosts.reach, hosts.silent, hosts.away, hosts.returned, set(hosts.graded), hosts.dead, probed, believed


@pytest.mark.parametrize("seed", range(30))
def test_a_decision_on_hosts_that_is_left_out_would_have_changed_nothing(seed):
    rng = seeded("decisions", seed)
    for usual, thorough, after in twins_after_each_event(rng):
        silent = usual.dead - {rng.randrange(30)}  # at times, a host answers without its daemon
        usual.probe(after, silent)
        thorough.probe(after, silent)
        hosts = thorough.node.controller.states._grader._host_states
        hosts._inputs = None
        hosts._changed.update(map(address_of, range(6)))
        assert usual.look().services == thorough.look().services
        assert hosts_of(usual) == hosts_of(thorough)


def test_a_withdrawn_tombstone_does_not_end_a_definition_later():
    cluster = Cluster(2, own_backends)
    cluster.write(0, own_backends(0) | tombstones_on(cluster, 1, b""))
    cluster.look()
    cluster.write(0, own_backends(0))
    cluster.set_dead([1])
    assert [len(resolution.vip.backends) for resolution in cluster.look().resolutions.values()] == [2, 2, 2]


def test_a_backend_that_is_added_to_a_dead_host_is_probed_and_counts_as_dead():
    cluster = Cluster(2, own_backends)
    cluster.set_dead([1])
    cluster.look()
    cluster.probe(15, silent=[1])
    cluster.look()
    added = on(address_of(1), 81)
    cluster.write(0, own_backends(0) | encode([Claim(VIP(SMALL, [added]), "file")]))
    assert added.key in cluster.look().dead
    assert added.key in cluster.node.controller.states.probes.hosts[address_of(1)].backends


def test_the_last_resort_of_a_udp_vip_is_the_host_that_has_left_and_not_the_silent_one():
    vip = VIP(VIPKey.udp("11.0.0.1", 53), [on(address_of(1)), on(address_of(2))])
    cluster = Cluster(3, lambda host: BY_HAND | encode([] if host else [Claim(vip, "file")]))
    cluster.node.members = members(*zip(cluster.records, (ALIVE, DOWN, MemberStatus.LEFT), strict=True))
    cluster.look()
    cluster.probe(15, silent=[1])
    assert [address for address, weight in cluster.node.weights().items() if weight] == [address_of(2)]


def test_a_failed_tcp_probe_does_not_take_a_dead_host_out_of_the_last_resort_of_a_udp_vip():
    backends = [on(address_of(1)), on(address_of(2))]
    tcp, udp = VIP(VIPKey.tcp("11.0.0.1", 53), backends), VIP(VIPKey.udp("11.0.0.1", 53), backends)
    cluster = Cluster(3, lambda host: BY_HAND | encode([] if host else [Claim(tcp, "file"), Claim(udp, "file")]))
    cluster.node.controller.states.suspect(tcp, backends[:1], Result.SILENT, cluster.node.network.now)
    cluster.set_dead([1, 2])
    cluster.look()
    cluster.probe(15, silent=[1, 2])
    [(_, rows)] = cluster.look().resolutions[udp.key].services
    assert [row.weight for row in rows] == [1, 1]


def test_a_dead_host_is_probed_again_after_its_probes_were_dropped():
    cluster = Cluster(2, own_backends)
    cluster.set_dead([1])
    cluster.look()
    probes = cluster.node.controller.states.probes
    probes.keep_hosts(())
    cluster.look()
    assert address_of(1) in probes.hosts


@pytest.mark.parametrize("dead", [[1], []], ids=["their host is dead", "it is back but has published nothing"])
def test_the_edits_of_a_live_host_reach_the_orphans_before_the_next_review_is_due(dead):
    cluster = Cluster(3, lambda host: own_backends(host) if host == 1 else BY_HAND)
    cluster.set_dead([1])
    cluster.end_leases()
    cluster.look()
    cluster.set_dead(dead)
    cluster.node.members[id_of(1)] = replace(cluster.node.members[id_of(1)], since=cluster.node.network.now)
    cluster.look()  # the new orphans cause one more review
    orphans = cluster.node.controller.orphans
    assert not orphans.doubted_hosts, "the clients have no other backend"
    cluster.write(0, own_backends(0))
    cluster.look()
    assert orphans.doubted_hosts.keys() == {address_of(1)}
    edited = [VIP(key, [on(address_of(0))], VIPSettings(scheduler="rr")) for key in VIPS]
    cluster.write(0, BY_HAND | encode([Claim(vip, "file") for vip in edited]))
    cluster.look()
    assert {claim.vip.settings.scheduler for claim in orphans.kept.values()} == {"rr"}
    cluster.look()
    cluster.write(2, same_file(2))
    cluster.look()
    assert not orphans.kept, "a live host now lists the same backends"


def test_a_lease_that_ends_between_two_pieces_of_a_look_removes_no_backend():
    for pause in count():
        cluster = Cluster(2, own_backends)
        cluster.set_dead([1])
        work = cluster.looking()
        if len(list(islice(work, pause))) < pause:
            break
        cluster.end_leases()
        at_once(cluster.node.controller.update(Changes(own=frozenset(cluster.changed))))
        assert [len(resolution.vip.backends) for resolution in at_once(work).resolutions.values()] == [2, 2, 2], pause
    assert pause > 3
