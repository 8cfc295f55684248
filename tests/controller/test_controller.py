"""What a node decides while others cannot tell, with a real replica for its store."""

from dataclasses import replace

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.evidence.shared_results import UNHEALTHY
from pyminuteman.controller.claims.entries import encode
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.controller import RESTARTING
from pyminuteman.controller.operators.overrides import Override, Overrides, OverrideTarget
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.ipvs import ServiceKey, ServiceStatistics
from pyminuteman.ipvs.statistics import Connections, Counters, DestinationStatistics, Rates
from pyminuteman.kv.store import Changes
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.sources.base import SourceState
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName
from tests.support.controller.lone_controller import (
    API,
    EVERYTHING,
    HERE,
    ME,
    OTHER,
    OUTSIDE,
    SERVICE,
    THERE,
    WEB,
    Node,
    builder,
    claimed,
    on,
)
from tests.support.controller.member_states import members, record
from tests.support.controller.probing_host import SILENT


def test_a_source_that_cannot_be_read_after_a_restart_changes_nothing() -> None:
    node = Node(own=claimed(on(HERE)))
    node.begin()
    broken = SourceSnapshot("file", None)
    node.say(broken)
    assert node.weights(broken) == {HERE: 1}
    assert node.look(broken).unknown == set(), "its store remembers what it said"


def test_a_refused_edit_of_a_file_is_remembered_in_the_store() -> None:
    typo = SourceState.of([VIP(VIPKey.tcp("12.0.0.1", 80), (on(HERE),))])
    file, own = SourceSnapshot("file", typo, gives_orders=True, is_file=True), claimed(on(HERE))
    for _ in ("edited while the daemon was stopped", "restarted again"):
        node = Node(own=own)
        node.begin()
        node.say(file)
        assert node.weights(file) == {HERE: 1}
        assert [kept.part for kept in node.controller.kept_by_edits] == [str(WEB)]
        own = node.replica.own()


def test_a_half_written_vip_does_not_replace_the_claim_from_before_the_restart() -> None:
    node = Node(own=claimed(on(HERE), on(THERE)))
    node.begin()
    whole = SourceState.of([VIP(WEB, (on(HERE),))])
    half = SourceSnapshot("file", replace(whole, unknown=frozenset({None}), unfinished=frozenset({WEB})))
    for file, backends in ((half, {HERE, THERE}), (half, {HERE, THERE}), (SourceSnapshot("file", whole), {HERE})):
        node.say(file)
        assert node.weights(file).keys() == backends


def test_without_earlier_claims_every_kernel_service_may_be_wanted() -> None:
    node = Node()
    node.begin({SERVICE: {}})
    for said in (SourceSnapshot("file", None), SourceSnapshot("file", SourceState(unknown=frozenset({None})))):
        assert node.look(said).unknown == {None}
    assert node.look(SourceSnapshot("file", SourceState(unknown=frozenset({WEB})))).unknown == {SERVICE}
    assert node.look(SourceSnapshot("file", SourceState())).unknown == set()


def test_local_only_claims_bypass_the_store_and_may_be_wanted() -> None:
    node = Node(own=claimed(on(HERE)))
    node.begin()
    assert node.look(SourceSnapshot("here", None, "none")).unknown == {None}


def test_while_the_store_was_never_read_the_kernel_stays_as_it_is_and_only_gains() -> None:
    node = Node()
    node.replica.first_sync.is_ready = False
    node.begin({SERVICE: {BackendKey(THERE, 8080): 1}})
    said = SourceSnapshot("file", SourceState.of([VIP(WEB, (on(HERE),)), VIP(API, (on(HERE),))]))
    node.say(said)
    state = node.look(said)
    assert [service.key.address for service in state.services] == ["11.0.0.2"]
    assert state.may_want(SERVICE)
    node.replica.first_sync.is_ready = True
    assert {service.key.address for service in node.look(said).services} == {"11.0.0.1", "11.0.0.2"}


@pytest.mark.parametrize("status", [MemberStatus.SUSPECT, MemberStatus.DOWN])
def test_a_daemon_that_restarts_takes_no_backend_with_it(status: MemberStatus) -> None:
    there = record(2, THERE)
    for others, weight in (({RESTARTING: b""}, 1), ({}, 0)):
        node = Node(others=claimed(on(HERE), on(THERE)) | others)
        node.members = members((there, MemberStatus.ALIVE))
        node.begin()
        node.look()
        node.members = members((there, status))
        assert node.weights().get(THERE, 0) == weight


def test_a_node_that_starts_alone_probes_previously_known_hosts() -> None:
    node = Node(others=claimed(on(HERE), on(THERE)))
    node.network.answers[THERE] = SILENT
    node.begin({SERVICE: {BackendKey(HERE, 8080): 1}})
    assert node.weights() == node.weights(after=5) == {HERE: 1}, "it was removed, and is until it answers"
    node.network.answers.clear()
    assert node.weights(after=5) == {HERE: 1, THERE: 1}
    assert node.probed() == {THERE}, "nobody else would tell"
    node.members = members((record(3, "10.0.0.3"), MemberStatus.ALIVE))
    node.look()
    assert node.probed() == set()


def test_a_host_that_is_no_member_at_the_start_is_probed_until_it_answers() -> None:
    udp = claimed(on("10.0.0.4"), key=VIPKey.udp("11.0.0.1", 53))
    node = Node(others=claimed(on(HERE), on(THERE)) | udp)
    node.members = members((record(3, "10.0.0.3"), MemberStatus.ALIVE))
    node.network.answers = {THERE: SILENT, "10.0.0.4": SILENT}
    node.begin()
    assert node.weights() == {HERE: 1, THERE: 1, "10.0.0.4": 1}
    assert node.weights(after=1) == {HERE: 1, THERE: 0, "10.0.0.4": 1}, "a UDP backend cannot show that its host is dead"
    node.network.answers.clear()
    assert (node.weights(after=3)[THERE], node.probed()) == (1, set())


def test_what_was_ejected_before_a_restart_stays_out_until_it_answers() -> None:
    node = Node(others=claimed(on(HERE), on(OUTSIDE)) | claimed(on(HERE), key=VIPKey.tcp(VIPName("/a", "b"), 80)))
    node.network.answers[OUTSIDE] = SILENT
    node.begin({SERVICE: {BackendKey(HERE, 8080): 1, BackendKey(OUTSIDE, 8080): 0}})
    assert node.weights()[OUTSIDE] == node.weights(after=5)[OUTSIDE] == 0
    node.network.answers.clear()
    assert node.weights(after=9)[OUTSIDE] == 1


def test_a_drain_is_about_the_connections_that_it_covers() -> None:
    node = Node(others=claimed(on(HERE), on(THERE)) | claimed(on(THERE), key=API))
    node.members = members((record(2, THERE), MemberStatus.ALIVE))
    node.begin()
    state, backend = node.look(), BackendKey(THERE, 8080)

    def table(weight: int, active: int) -> dict[ServiceKey, ServiceStatistics]:
        """The kernel has so many connections to that backend behind the one VIP, and none behind the other."""
        found = {}
        for service, rows in state.services.items():
            count = active if service.key == SERVICE else 0
            counted = {
                replace(row, weight=weight): DestinationStatistics(Counters(), Rates(), Connections(count)) for row in rows
            }
            found[service.key] = ServiceStatistics(service, Counters(), Rates(), counted)
        return found

    def left(drained: OverrideTarget, weight: int = 0, active: int = 1) -> bool:
        return drained in node.controller.with_connections([drained], [{}, table(weight, active)])

    assert [left((None, backend)), left((WEB, backend)), left((API, backend)), left(OTHER)] == [True, True, False, True]
    assert not left((None, backend), active=0)
    assert left((None, backend), weight=1, active=0), "the kernel does not know of the drain yet"
    assert not left((None, BackendKey("10.0.0.9", 80)))
    assert not left(NodeId(b"\7" * 16))

    port = ServiceKey.tcp("10.0.0.1", 5000)
    node.controller.host_ports, node.controller.drains_ports = lambda: {port: WEB}, lambda: True
    node.look()
    assert node.controller.with_connections([ME], [{port: table(0, 1)[SERVICE]}]), "a drained port still has a client"


def test_a_probe_does_not_restore_a_possibly_drained_backend() -> None:
    node = Node(others=claimed(on(HERE), on(THERE)))
    node.begin({SERVICE: {BackendKey(HERE, 8080): 1, BackendKey(THERE, 8080): 0}})
    node.controller.overrides = Overrides(node_drains={OTHER: Override("ann", 0.0, "disk")})
    assert node.weights(after=2) == {HERE: 1, THERE: 0}
    node.members = members((record(2, THERE), MemberStatus.ALIVE))
    assert node.weights() == {HERE: 1, THERE: 0}, "now the drain is known to be of that host"
    node.controller.overrides = Overrides()
    assert node.weights() == {HERE: 1, THERE: 1}


def test_a_host_known_before_the_restart_is_still_a_member() -> None:
    node = Node(own=claimed(on(THERE)))
    node.begin()
    node.say(SourceSnapshot("file", SourceState.of([VIP(WEB, (Backend(THERE, 8080), Backend(OUTSIDE, 8080)))])))
    (claim,) = node.controller._builder.claims.all()
    assert {backend.address: backend.agent for backend in claim.vip.backends} == {THERE: THERE, OUTSIDE: ""}


def test_only_backends_whose_host_runs_no_daemon_are_checked_from_here() -> None:
    node = Node()
    node.members = members((record(2, THERE), MemberStatus.ALIVE), (record(3, "10.0.0.3"), MemberStatus.UNHEARD))
    node.begin()
    node.look()
    assert [address in node.controller.daemons() for address in (HERE, THERE, "10.0.0.3", OUTSIDE)] == [True, True, True, False]


def test_the_backends_of_a_host_that_has_long_been_without_its_daemon_are_checked_from_here() -> None:
    node = Node(own=claimed(on(THERE)))
    node.members = members((record(2, THERE), MemberStatus.DOWN))
    node.begin()
    assert (node.weights(after=30), THERE in node.controller.daemons()) == ({THERE: 1}, True)
    assert (node.weights(after=40), THERE in node.controller.daemons()) == ({THERE: 1}, False)


def test_backends_here_lists_only_tcp_backends() -> None:
    udp = VIPKey.udp("11.0.0.1", 53)
    node = Node(others=claimed(on(HERE), on(THERE)) | claimed(on(HERE, 53), key=udp))
    node.begin()
    at_once(node.controller.steering.follow([], SourceHealthConfig()))
    assert list(node.controller.steering.checks()) == [BackendKey(HERE, 8080)]


def test_the_incremental_desired_state_equals_a_fresh_one() -> None:
    rng, node = seeded("changes", 1), Node()
    third = NodeId(b"\3" * 16)
    hosts = {ME: HERE, OTHER: THERE, third: "10.0.0.3"}
    logs = {owner: node.replica.owners.begin(owner, 1, []) for owner in (OTHER, third)}
    keys = [VIPKey.tcp(f"11.0.0.{last}", 80) for last in (1, 2, 3)] + [
        VIPKey.tcp(VIPName(f"/{name}", "x"), 80) for name in "ab"
    ]
    backends = [Backend(host, port, weight, host) for host in hosts.values() for port in (22, 80) for weight in (1, 2)] + [
        on(OUTSIDE)
    ]
    said: dict[tuple[NodeId, VIPKey], dict[str, bytes]] = {}
    own: dict[VIPKey, VIP] = {}
    node.begin()
    for _ in range(120):
        key = rng.choice(keys)
        places = {backend.key: backend for backend in rng.sample(backends, rng.randrange(5))}
        vip = VIP(key, tuple(places.values()))
        owner = rng.choice((ME, OTHER, third))
        if owner == ME:
            own.pop(key, None)
            if rng.random() < 0.7:
                own[key] = vip
        elif rng.random() < 0.8:
            gone = dict.fromkeys(said.get((owner, key), ()))
            claim = Claim(vip, rng.choice(("file", "mesos")), order=rng.randrange(3))
            now = said[owner, key] = encode([claim]) if rng.random() < 0.7 else {}
            node.replica.owners.write(logs[owner], {**gone, **now}.items())
        else:
            word = f"{UNHEALTHY}{hosts[owner]}:80"
            node.replica.owners.write(logs[owner], [(word, rng.choice((None, b"refused")))])
        if rng.random() < 0.1:
            there = [number for number in (2, 3) if rng.random() < 0.9]
            statuses = MemberStatus.ALIVE, MemberStatus.ALIVE, MemberStatus.SUSPECT, MemberStatus.DOWN
            node.members = members(*((record(number, f"10.0.0.{number}"), rng.choice(statuses)) for number in there))
        source = SourceSnapshot("file", SourceState.of(own.values()))
        own_claims = at_once(node.controller.own_claims([source])).published.entries
        node.replica.change_own({**dict.fromkeys(node.replica.own().keys() - own_claims.keys()), **own_claims})
        changed, node.replica.owners.changed = node.replica.owners.changed, set()
        at_once(node.controller.update(Changes(own=frozenset(changed))))

        node.controller.steering.decision.checks.failures.clear()  # a fresh node cannot know what an absent one has withdrawn
        fresh = node.controller_of(view := builder())
        at_once(fresh.update(EVERYTHING))
        assert node.look(source) == at_once(fresh.look([source], {}, node.network.now))
        assert node.builder.judgement == view.judgement


def test_backends_at_a_new_address_of_this_host_become_its_own() -> None:
    node, vip = Node(), VIP.tcp("11.0.0.1", 80, [Backend("10.9.9.9", 80)])
    source = SourceSnapshot("files", SourceState((vip,)), vouch=True)
    node.begin()
    for own, here in [((), []), (("10.9.9.9",), ["10.9.9.9"])]:
        node.controller.set_own_addresses(frozenset(own))
        node.say(source)
        node.look(source)
        at_once(node.controller.steering.follow([], SourceHealthConfig()))
        assert [backend.address for backend in node.controller.steering.checks()] == here


def test_a_cut_counts_the_connections_to_its_backends_and_to_the_drained_ports_of_this_host() -> None:
    node = Node(others=claimed(on(HERE), on(THERE)))
    node.members = members((record(2, THERE), MemberStatus.ALIVE))
    node.begin()
    port, there = ServiceKey.tcp(HERE, 5000), BackendKey(THERE, 8080)
    node.controller.host_ports, node.controller.drains_ports = lambda: {port: WEB}, lambda: True
    node.controller.overrides = Overrides(node_drains={ME: Override("ann", 0.0, cuts=True)})
    node.look()
    tallies = [(SERVICE, there, 1), (port, BackendKey(HERE, 5000), 20), (ServiceKey.tcp("11.0.0.9", 80), there, 300)]
    assert [node.controller.count_cut(target, tallies) for target in ((WEB, there), OTHER, ME)] == [1, 1, 20]


def test_the_drain_of_this_node_is_unfinished_while_it_exports_an_address() -> None:
    node = Node(others=claimed(on(THERE)))
    node.begin()
    assert node.controller.with_connections([ME], [{}]) == set()
    node.controller.holds_up_drain = lambda: True
    assert node.controller.with_connections([ME, NodeId(b"\7" * 16)], [{}]) == {ME}
