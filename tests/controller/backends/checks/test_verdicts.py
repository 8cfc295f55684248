"""Checks that belong to one VIP: what travels through the store, whose verdict counts, and nodes at work."""

import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import permutations

import msgpack
import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman._util.verdict import Verdict
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.checks.targets import CheckTargets, ListedVIPs
from pyminuteman.controller.backends.checks.verdicts import Verdicts
from pyminuteman.controller.backends.decision import Decision
from pyminuteman.controller.backends.evidence.shared_results import OBJECTION, Nodes, VIPVerdict, key_of_result
from pyminuteman.controller.backends.reachability import hosts_with_tags
from pyminuteman.controller.claims.entries import BACKUP, OPTIONS, ClaimTable, encode
from pyminuteman.controller.claims.entries import CHECK as SHOWN_CHECK
from pyminuteman.controller.claims.own import SourceSnapshot
from pyminuteman.controller.claims.sources import Sources
from pyminuteman.health.monitor import Health
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.results import Result
from pyminuteman.ipvs import Destination, ServiceKey
from pyminuteman.kv.store import Changes, Entry
from pyminuteman.sources.base import SourceState
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPSettings
from pyminuteman.vips.table.desired import DesiredTable
from tests.controller.virtual_cluster import open_nodes
from tests.support.controller import probing_host
from tests.support.controller.command_checks import by_file
from tests.support.controller.listed_sources import OWN, listed, runner, targets
from tests.support.controller.lone_controller import THERE, Node
from tests.support.controller.member_states import ALIVE, members, record
from tests.support.controller.probing_host import steer
from tests.support.controller.results_store import Store
from tests.support.waiting import until_async

ME, A, B, STRANGER = (NodeId(bytes([number]) * 16) for number in range(1, 5))
PRIMARY, REPLICA = VIPKey.tcp("11.0.0.1", 80), VIPKey.tcp("11.0.0.2", 80)
DB = Backend("10.0.0.5", 80, agent="10.0.0.5")
PAIR = PRIMARY, DB.key
CHECK = HealthCheck("http", path="/primary?key=hush", headers={"Key": "hush"})
PASSES, FAILS = Health(healthy=True, confirmed=True, since=0), Health(healthy=False, confirmed=True, since=0, reason="503")
UNDECIDED = replace(PASSES, confirmed=False)
GOOD, BAD, UNKNOWN = Verdict.GOOD, Verdict.BAD, Verdict.UNKNOWN


# Entries

SETTINGS = VIPSettings(check=CHECK, when_all_fail="refuse", cut_connections=True, slow_start_seconds=30, prefer="zone")
SORRY = Backend("10.0.0.9", 80, 7, backup=True)
ENTRIES = encode([Claim(VIP(PRIMARY, (SORRY,), SETTINGS), "file")])


def read(entries):
    table = ClaimTable()
    for key, value in entries:
        table.update(A, key, value)
        table.all()  # as a refresh between two entries does
    return table


def test_options_and_backups_arrive_in_any_order_and_the_check_stays_at_home():
    assert b"hush" not in b"".join(ENTRIES.values())
    for order in permutations(ENTRIES.items()):
        (claim,) = read(order).all()
        assert (claim.vip, claim.check_kind) == (VIP(PRIMARY, (SORRY,), replace(SETTINGS, check=None)), "http")
    assert encode([claim]) == ENTRIES, "a claim that is kept is written as it was read"


def test_a_node_that_knows_neither_entry_balances_the_vip_without_its_backup():
    (claim,) = read(item for item in ENTRIES.items() if item[0].startswith("vip/")).all()
    assert claim.vip == VIP(PRIMARY, (Backend("10.0.0.9", 80, 0),))


@pytest.mark.parametrize(
    ("prefix", "value"),
    [
        *((OPTIONS, plain) for plain in ([], {"check": 1}, {"prefer": 1}, {"when_all_fail": "x"}, {"prefer": "x" * 5000})),
        *((BACKUP, plain) for plain in (-1, "1", None, True)),
    ],
)
def test_a_malformed_entry_is_reported_and_counts_as_absent(prefix, value):
    key = next(key for key in ENTRIES if key.startswith(prefix))
    table = read([*ENTRIES.items(), (key, msgpack.packb(value))])
    assert [fault.key for fault in table.faults] == [key]
    assert table.all() == read([*ENTRIES.items(), (key, None)]).all() != read(ENTRIES.items()).all()


@pytest.mark.parametrize("value", [b"{", b"\xff", b"[" * 4000, b'{"a": {"b": []}}', b"[[]]"])
def test_a_malformed_check_is_reported_and_leaves_its_kind(value):
    key = next(key for key in ENTRIES if key.startswith(SHOWN_CHECK))
    table = read([*ENTRIES.items(), (key, value)])
    assert ([fault.key for fault in table.faults], table.all()[0].shown_check) == ([key], "http")


def test_a_check_that_is_too_deep_for_a_small_stack_is_reported():
    key = next(key for key in ENTRIES if key.startswith(SHOWN_CHECK))
    usual = threading.stack_size(256 * 1024)
    try:
        with ThreadPoolExecutor(1) as pool:
            table = pool.submit(read, [*ENTRIES.items(), (key, b"[" * 4000)]).result()
    finally:
        threading.stack_size(usual)
    assert [fault.key for fault in table.faults] == [key]


def test_options_of_a_later_version_or_of_the_former_scheduler_are_used_as_far_as_they_can_be():
    key = next(key for key in ENTRIES if key.startswith(OPTIONS))
    table = read([*ENTRIES.items(), (key, msgpack.packb({"prefer": "rack", "novel": 1}))])
    assert (table.all()[0].vip.settings, table.newer) == (VIPSettings(prefer="rack"), {(A, key)})
    hashing = encode([Claim(VIP(PRIMARY, (), VIPSettings("mh")), "file")])
    settings = read([*ENTRIES.items(), *hashing.items()]).all()[0].vip.settings
    assert (settings.scheduler, settings.slow_start_seconds, settings.refuses) == ("mh", 0, True)


# Whose verdict counts


class Judge:
    """This node's verdicts on a VIP that several nodes claim."""

    def __init__(self, own_address="10.0.0.1", **settings):
        self.table = DesiredTable(own_addresses=[own_address])
        self.store = Store()
        self.store.me = ME
        self.verdicts = Verdicts(self.table, self.store)
        self.decision = Decision()
        self.claim(**settings)

    def weigh(self, own, nodes, now):
        self.decision = Decision(checks=at_once(self.verdicts.deciding(own, nodes, self.decision, now)))

    def entries(self, own, undescribed):
        return self.verdicts.entries_of_vips(self.decision, own, undescribed, lambda _pair: False)

    def claim(self, check=CHECK, **settings):
        vip = VIP(PRIMARY, (DB,), VIPSettings(check=check, **settings))
        others = Claim(VIP(PRIMARY), node="z, which has no check"), Claim(VIP(REPLICA, (DB,)), node=str(A))
        self.table.replace([*(Claim(vip, node=str(node)) for node in (ME, A, B)), *others])

    def hear(self, said):
        written = [(node, self.entries({PAIR: health}, ())) for node, health in said.items()]
        self.read([("verdict/x/y", A, b""), *((*entry, node, *entry.values()) for node, entry in written)])

    def read(self, entries):
        self.store.said = [Entry(*entry) for entry in entries]
        self.verdicts.update(Changes(everything=True))

    def decide(self, said, live=(A, B, STRANGER), own=None, address="10.0.0.2"):
        self.hear(said)
        self.weigh({PAIR: own} if own else {}, Nodes(live=dict.fromkeys(live, (address,))), 0.0)
        assert self.decision.checks.of_vips.keys() == {PAIR}
        return self.decision.checks.of_vips[PAIR].verdict


@pytest.mark.parametrize(
    ("said", "more", "verdict"),
    [
        ({}, {}, UNKNOWN),
        ({STRANGER: FAILS}, {}, UNKNOWN),
        ({A: FAILS}, {"own": UNDECIDED}, BAD),
        ({A: FAILS, B: PASSES}, {}, GOOD),
        ({A: PASSES}, {"own": FAILS}, BAD),
        ({A: PASSES, B: FAILS}, {"live": [B]}, BAD),
        ({A: FAILS}, {"live": []}, BAD),
        ({ME: PASSES, A: FAILS}, {}, BAD),
        ({ME: FAILS, A: PASSES}, {"live": []}, BAD),
    ],
)
def test_whose_verdict_counts(said, more, verdict):
    assert Judge().decide(said, **more) is verdict


def test_each_backend_of_a_vip_has_a_verdict_of_its_own():
    judge, other = Judge(), Backend("10.0.0.6", 80)
    judge.table.replace([Claim(VIP(PRIMARY, (DB, other), VIPSettings(check=CHECK)), node=str(A))])
    entries = judge.entries({PAIR: FAILS, (PRIMARY, other.key): PASSES}, ())
    judge.read([(key, A, value) for key, value in entries.items()])
    judge.weigh({}, Nodes(live={A: ()}), 0.0)
    assert {pair[1]: found.verdict for pair, found in judge.decision.checks.of_vips.items()} == {DB.key: BAD, other.key: GOOD}


def test_the_stale_verdict_of_a_dead_claimant_does_not_return_while_the_other_restarts():
    judge, said = Judge(), {A: PASSES, B: FAILS}
    assert [judge.decide(said, live=[B]), judge.decide(said, live=[]), judge.decide({}, live=[])] == [BAD, BAD, BAD]
    assert judge.decision.checks.of_vips[PAIR] == VIPVerdict(BAD, "503", B)
    judge.claim(HealthCheck(""))
    assert judge.decide({}) is UNKNOWN, "the check is switched off"


def test_a_backend_is_awaited_until_its_check_has_a_verdict():
    judge = Judge()
    assert (judge.decide({}), judge.decision.checks.pending) == (UNKNOWN, {PAIR})
    assert (judge.decide({A: FAILS}), judge.decision.checks.pending) == (BAD, set())
    judge.claim(HealthCheck(""))
    assert (judge.decide({}), judge.decision.checks.pending) == (UNKNOWN, set())


@pytest.mark.parametrize(("kernel", "weight"), [({DB.key: 1}, 1), ({DB.key: 0}, 0)])
def test_a_restart_leaves_a_refusing_vip_as_the_kernel_has_it(kernel, weight):
    node = Node(encode([Claim(VIP(PRIMARY, (Backend(DB.address, 80),), SETTINGS), "file")]))
    node.begin({ServiceKey.tcp("11.0.0.1", 80): kernel})
    assert node.weights(after=5).get(DB.address, 0) == weight
    assert node.controller.steering.checks() == {}, "its source has not been read"


def test_only_known_verdicts_of_an_absent_nodes_vip_are_repeated():
    judge, unchecked = Judge(), Backend("10.0.0.6", 80)
    claim = Claim(VIP(PRIMARY, (DB, unchecked), VIPSettings(check=CHECK)), node=str(A), is_orphan=True)
    judge.table.replace([claim])
    judge.hear({STRANGER: FAILS})
    judge.weigh({}, Nodes(copiers={PRIMARY: {ME}}), 0.0)
    assert judge.decision.checks.copies == {}, "that node does not publish the claim"
    nodes = Nodes(copiers={PRIMARY: {ME, STRANGER}})
    judge.weigh({}, nodes, 0.0)
    assert list(judge.decision.checks.copies.values()) == [b"503"]
    judge.table.replace([replace(claim, is_orphan=False)])
    judge.weigh({}, nodes, 0.0)
    assert judge.decision.checks.copies == {}, "its node is back"


def test_checking_is_left_to_the_backends_own_host():
    for own_address, live, delegated in (("10.0.0.1", [A], {PAIR}), ("10.0.0.1", [], set()), (DB.agent, [A], set())):
        judge = Judge(own_address)
        judge.decide({A: PASSES}, live=live, address=DB.agent)
        assert judge.decision.checks.delegated == delegated


def objection_of(node):
    return key_of_result(PAIR, OBJECTION), node, b""


def result_of(node, value=b""):
    return key_of_result(PAIR), node, value


def verdict_after(judge, *entries, live=(A, B), own=None, now=0.0):
    judge.read(entries)
    judge.weigh({PAIR: own} if own else {}, Nodes(live=dict.fromkeys(live, (DB.agent,))), now)
    return judge.decision.checks.of_vips[PAIR].verdict


def test_an_objection_of_a_live_claimant_keeps_a_backend_out_and_takes_none_out():
    disputed = result_of(A), result_of(B, b"silent"), objection_of(B)
    judge = Judge()
    assert [verdict_after(judge, *disputed, live=live) for live in ([B], [A, B], [A], [A, B])] == [BAD, BAD, GOOD, GOOD]
    assert judge.decision.checks.objected == {PAIR}, "it would wait if it took no connections"
    assert (verdict_after(judge, *disputed, own=PASSES), judge.decision.checks.objected) == (GOOD, set())
    assert verdict_after(judge, result_of(A, b"503")) is BAD
    assert verdict_after(judge, result_of(A), objection_of(STRANGER), live=[A, STRANGER]) is GOOD


def test_a_node_that_objects_to_the_pass_of_the_backends_host_goes_on_checking_also_after_its_own_restart():
    judge = Judge()
    verdict_after(judge, result_of(A), objection_of(ME))
    assert (judge.decision.checks.delegated, judge.decision.checks.again_at) == (set(), 1.0)
    assert key_of_result(PAIR, OBJECTION) in judge.entries({PAIR: UNDECIDED}, ())
    assert judge.entries({}, {PRIMARY}) == {}, "without its source, it could never lift the objection"
    verdict_after(judge, result_of(A, b"503"), objection_of(ME), own=FAILS, now=1.0)
    assert judge.decision.checks.delegated == set(), "other nodes may not have heard of that failure yet"
    verdict_after(judge, result_of(A, b"503"), objection_of(ME), own=FAILS, now=6.0)
    assert judge.decision.checks.delegated == {PAIR}


@pytest.mark.parametrize(("stored", "stays"), [(b"", False), (b"503", True)])
def test_a_stored_pass_is_withdrawn_when_another_node_objects(stored, stays):
    judge = Judge()
    verdict_after(judge, result_of(ME, stored), own=UNDECIDED)
    assert judge.entries({PAIR: UNDECIDED}, ()) == {key_of_result(PAIR): stored}
    verdict_after(judge, result_of(ME, stored), objection_of(B), own=UNDECIDED)
    assert bool(judge.entries({PAIR: UNDECIDED}, ())) is stays


def test_our_verdict_stays_published_until_the_check_decides_or_ends():
    judge = Judge()
    failed = judge.entries({PAIR: FAILS}, ())
    assert judge.entries({PAIR: UNDECIDED}, ()) == {}
    judge.decide({ME: FAILS})
    assert judge.entries({PAIR: UNDECIDED}, ()) == judge.entries({}, {PRIMARY}) == failed
    assert judge.entries({}, ()) == {}


def test_a_backend_that_passes_again_is_probed_at_once_and_reports_on_it_do_not_count():
    host = probing_host.Host(probing_host.web(2))
    pair = probing_host.WEB, probing_host.key(1)
    host.knows(of_vips={pair: VIPVerdict(GOOD)}, reports={(None, pair[1]): None})
    assert host.out() == {}
    host.fails(probing_host.REFUSED, 1)
    host.knows(of_vips={pair: VIPVerdict(BAD, "refused")})
    host.run(120)
    assert host.out() == {1: "unhealthy"}
    host.answers.clear()
    host.probed.clear()
    host.knows(of_vips={pair: VIPVerdict(GOOD)})
    host.run(0.2)
    assert host.times(pair[1])


def test_near_hosts_are_those_with_the_same_value_of_a_tag():
    nodes = [replace(record(number, f"10.0.0.{number}"), tags=(("zone", zone),)) for number, zone in ((2, "a"), (3, "b"))]
    near = hosts_with_tags(members(*((node, ALIVE) for node in nodes)), {"zone": "a", "rack": "a"})
    assert near == {"zone": {"10.0.0.2"}, "rack": set()}


# Which checks run


def test_two_sources_check_one_backend_each_in_its_own_way():
    here = Backend("10.0.0.1", 80)
    health = {"one": SourceHealthConfig(check="http:/one"), "two": SourceHealthConfig(check="http:/two")}
    found = targets(
        Sources(runners=[runner("one", VIP(PRIMARY, (here,))), runner("two", VIP(REPLICA, (here,)))], health=health)
    )
    assert found.own()[here.key].check.path == "/one"
    [second] = found.of_vips().values()
    assert {pair: target.check.path for pair, target in second.items()} == {(REPLICA, here.key): "/two"}


def test_a_sources_check_of_another_port_follows_a_container_to_its_new_address():
    docker, found = runner("docker"), CheckTargets(OWN)
    sources = Sources(runners=[docker], policy=SourceHealthConfig(check=HealthCheck("http", port=9000)))
    for address in ("172.17.0.2", "172.17.0.3"):
        container = Backend("10.0.0.1", 8080, agent="10.0.0.1", local=BackendKey(address, 80))
        docker.last = SourceState.of([VIP(PRIMARY, (container,))])
        at_once(found.follow(listed(sources)))
        assert found.own()[container.key].check.place == BackendKey(address, 9000)


def test_a_node_checks_what_the_policy_accepts_and_the_backends_own_host_does_not_check():
    there, refused = Backend(THERE, 80, agent=THERE), Backend("192.0.2.1", 80)
    vip = VIP(PRIMARY, (there, refused), VIPSettings(check=CHECK))
    node, source = Node(), SourceSnapshot("file", SourceState.of([vip]))
    steering = node.controller.steering
    node.members = members((record(2, THERE), ALIVE))
    node.begin()
    at_once(steering.follow([ListedVIPs("file", SourceHealthConfig(), [vip])], SourceHealthConfig()))
    node.say(source)
    node.look(source)
    before = steering.outline()
    results = dict.fromkeys(steering.checks(), replace(FAILS, failure=Result.FAILED))
    assert [target.check.address for target in results] == [THERE]
    steer(steering, results, 0.0)
    pair = PRIMARY, there.key
    assert steering.entries(results) == {key_of_result(pair): b"503", key_of_result(pair, OBJECTION): b""}
    checks = replace(steering.decision.checks, delegated=frozenset({pair}))
    steering.adopt(replace(steering.decision, checks=checks), 0.0)
    assert (steering.checks(), steering.outline() != before) == ({}, True)


# Nodes at work


@pytest.mark.trio
async def test_a_primary_and_a_replica_vip_share_servers_through_a_failover(tmp_path):
    servers = Backend("10.0.0.5", 80), Backend("10.0.0.6", 80)
    strict = {"when_all_fail": "refuse", "cut_connections": True}
    vips = [VIP(PRIMARY, servers, by_file(tmp_path, "primary", **strict)), VIP(REPLICA, servers, by_file(tmp_path, "replica"))]

    async def become(*tables):
        def table_of(host):
            snapshot = host.kernel.read()
            return tuple({row.address: row.weight for row in snapshot.destinations(service.key)} for service in snapshot)

        await until_async(lambda: all(table_of(host) == tables for host in hosts))

    (tmp_path / "primary-10.0.0.5").touch()
    (tmp_path / "replica-10.0.0.6").touch()
    async with open_nodes(2, tmp_path, drain_seconds=600) as hosts:
        hosts[0].source.push(vips)
        await become({"10.0.0.5": 1}, {"10.0.0.5": 0, "10.0.0.6": 1})
        for host in hosts:
            host.kernel.connect(ServiceKey.tcp("11.0.0.1", 80), Destination("10.0.0.5", 80), 1)
        (tmp_path / "primary-10.0.0.5").rename(tmp_path / "replica-10.0.0.5")
        await become({}, {"10.0.0.5": 1, "10.0.0.6": 1})
        (tmp_path / "replica-10.0.0.6").rename(tmp_path / "primary-10.0.0.6")
        await become({"10.0.0.6": 1}, {"10.0.0.5": 1, "10.0.0.6": 0})
        assert hosts[1].runner.monitor.known() == {}, "only a node whose source names a program runs it"
        hosts[0].source.push([replace(vip, settings=VIPSettings(check=HealthCheck(""))) for vip in vips])
        await become({"10.0.0.5": 1, "10.0.0.6": 1}, {"10.0.0.5": 1, "10.0.0.6": 1})
        await until_async(lambda: not any(key.startswith("verdict/") for key in hosts[0].runner.store.own()))


@pytest.mark.trio
async def test_a_node_ends_a_slow_start_without_any_news(tmp_path):
    def vip(seconds, *numbers):
        return VIP(PRIMARY, [Backend(f"10.0.0.{n}", 80, 3) for n in numbers], VIPSettings("rr", slow_start_seconds=seconds))

    def has_slow_start(seconds):
        return [resolution.vip.settings.slow_start_seconds for resolution in host.runner.state.resolutions.values()] == [
            seconds
        ]

    async with open_nodes(1, tmp_path) as (host,):
        for seconds in (0, 3600):  # the first backend is in use before the VIP gets its slow start
            host.source.push([vip(seconds, 5)])
            await until_async(lambda: has_slow_start(seconds))  # noqa: B023 - awaited at once
        host.source.push([vip(3600, 5, 6)])
        await until_async(lambda: host.weights() == {"10.0.0.5:80": 10, "10.0.0.6:80": 1})
        host.source.push([vip(1, 5, 6)])
        await until_async(lambda: host.weights() == {"10.0.0.5:80": 1, "10.0.0.6:80": 1})
