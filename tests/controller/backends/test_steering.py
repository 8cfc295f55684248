"""The step from sources and results to weights, as a host without a cluster takes it: new backends, and restarts."""

from dataclasses import replace

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.checks.running import Guards
from pyminuteman.controller.backends.evidence.shared_results import LONG_FAILURE, key_of_result
from pyminuteman.controller.backends.knowledge import ClusterNews, LocalNews
from pyminuteman.controller.backends.steering import Steering, weights_in
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.health.targets import Forbidden
from pyminuteman.ipvs import Destination, ForwardingMethod, IPVSTable, Protocol, Scope, Service
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName, VIPSettings
from pyminuteman.vips.resolution import Reach
from tests.support.controller.probing_host import HERE, SILENT, WEB, Host, backend, key, web
from tests.support.controller.watcher import FAILS, HTTP, PASSES, UNDECIDED, Watcher, number_of

WAYS_TO_CHECK = [pytest.param("syn", {"check": HTTP}, id="its own"), pytest.param("http:/ready", {}, id="the default")]


@pytest.mark.parametrize(("default", "settings"), WAYS_TO_CHECK)
def test_a_new_backend_waits_for_its_first_check_while_a_sibling_works(default, settings) -> None:
    host = Watcher(web(1, **settings), default=default)
    assert host.out() == {}, "it has no sibling"
    host.checked({1: PASSES})
    host.claim(web(3, **settings))
    assert host.out() == {2: "unchecked", 3: "unchecked"}
    host.checked({2: FAILS})
    assert host.out() == {2: "unhealthy", 3: "unchecked"}
    host.checked({1: FAILS})
    assert host.weights() == {1: 0, 2: 0, 3: 1}, "an unchecked backend is better than a failing one"
    host.checked({1: PASSES, 3: PASSES})
    assert host.out() == {2: "unhealthy"}


def test_a_new_backend_does_not_wait_for_a_check_that_only_connects() -> None:
    host = Watcher(web(1))
    host.checked({1: PASSES})
    host.claim(web(2))
    assert host.out() == {}


def test_a_backend_that_is_in_use_stays_so_when_its_vip_gets_a_check() -> None:
    host = Watcher(web(2))
    host.claim(web(2, check=HTTP, when_all_fail="refuse"))
    host.checked({1: PASSES})
    assert host.out() == {}


def test_a_new_vip_that_refuses_uses_no_backend_before_its_check() -> None:
    host = Watcher(web(2, check=HTTP, when_all_fail="refuse"))
    assert (host.weights(), host.out()) == ({1: 0, 2: 0}, {1: "unchecked", 2: "unchecked"})
    host.checked({2: PASSES})
    assert host.weights() == {1: 0, 2: 1}


@pytest.mark.parametrize(("weight", "out"), [(1, {}), (0, {2: "unchecked"})])
def test_a_missed_check_keeps_out_only_a_backend_that_takes_no_connections(weight: int, out: dict) -> None:
    vip = web(2, check=HTTP, when_all_fail="refuse")
    host = Watcher(web(2))
    host.claim(vip.with_backends((backend(1), replace(backend(2), weight=weight))))
    host.checked({1: PASSES, 2: replace(UNDECIDED, reason="no answer", failure=SILENT)})
    host.claim(vip)
    assert host.out() == out
    host.checked({2: PASSES})
    assert host.out() == {}


def test_a_new_vip_does_not_start_on_a_backup_that_was_checked_first() -> None:
    host = Watcher(VIP(WEB, (backend(1), replace(backend(9), backup=True)), VIPSettings(check=HTTP)))
    host.checked({9: PASSES})
    assert host.weights() == {1: 1, 9: 0}


@pytest.mark.parametrize(("default", "settings"), [*WAYS_TO_CHECK, ("syn", {"check": HTTP, "when_all_fail": "refuse"})])
def test_a_restart_keeps_out_a_backend_that_accepts_connections_until_its_check_has_passed(default, settings) -> None:
    host = Watcher(web(2, **settings), default=default, kernel={1: 1, 2: 0})
    host.run(5)
    assert host.weights() == {1: 1, 2: 0}
    host.checked({2: PASSES})
    assert host.weights() == {1: 1, 2: 1}


@pytest.mark.parametrize(("forward", "weight"), [(ForwardingMethod.MASQUERADE, 1), (ForwardingMethod.ROUTE, 0)])
def test_a_new_backend_waits_for_the_default_check_only_if_it_has_no_second_chance(forward, weight) -> None:
    host = Watcher(web(1, forward=forward), default="syn")
    host.checked({1: PASSES})
    host.claim(web(2, forward=forward))
    assert host.weights() == {1: 1, 2: weight}
    host.checked({1: PASSES, 2: PASSES})
    assert host.weights() == {1: 1, 2: 1}


@pytest.mark.parametrize(("on_nodes", "weight"), [([], 0), ([3], 0), ([1, 2], 0), ([1, 3], 1)])
@pytest.mark.parametrize("default", ["syn", "http:/"])
def test_a_routed_server_does_not_wait_if_nodes_would_send_its_clients_to_each_other(default, on_nodes, weight) -> None:
    host = Watcher(web(2, forward=ForwardingMethod.ROUTE), default=default)
    host.checked({1: PASSES, 2: PASSES})
    host.daemons = frozenset(backend(number).address for number in on_nodes)
    host.table.set_own_addresses(host.daemons & {backend(3).address} | {HERE})
    host.claim(web(3, forward=ForwardingMethod.ROUTE))
    assert host.weights() == {1: 1, 2: 1, 3: weight}


@pytest.mark.parametrize(
    ("settings", "weight"),
    [
        ({"forward": ForwardingMethod.ROUTE}, 1),
        ({}, 0),
        ({"forward": ForwardingMethod.ROUTE, "when_all_fail": "refuse"}, 0),
        ({"forward": ForwardingMethod.ROUTE, "prefer": "host"}, 0),
    ],
)
def test_a_nodes_server_in_a_new_vip_waits_for_a_default_http_check_unless_clients_would_bounce(settings, weight) -> None:
    host = Watcher(default="http:/")
    host.daemons = frozenset(backend(number).address for number in (1, 2))
    host.table.set_own_addresses({backend(2).address, HERE})
    host.claim(web(2, **settings))
    host.checked({1: PASSES})
    assert host.weights().get(2, 0) == weight


def test_a_routed_vip_that_fails_closed_stays_open_while_all_its_servers_are_replaced() -> None:
    vip = web(1, forward=ForwardingMethod.ROUTE, when_all_fail="refuse")
    host = Watcher(vip, default="syn")
    host.checked({1: PASSES})
    host.claim(vip.with_backends([backend(2)]))
    assert host.weights() == {2: 1}


def test_the_first_backend_of_a_new_routed_vip_to_pass_does_not_get_all_clients() -> None:
    host = Watcher(web(2, forward=ForwardingMethod.ROUTE), default="syn")
    host.checked({1: PASSES})
    assert host.weights() == {1: 1, 2: 1}


@pytest.mark.parametrize("is_second_healthy", [True, False])
def test_a_restart_uses_the_unhealthy_container_that_was_healthy_last(is_second_healthy) -> None:
    first, second = (replace(backend(number), is_halted=True, backup=True) for number in (1, 2))
    host = Watcher(VIP(WEB, (first, backend(2) if is_second_healthy else second)), default="", kernel={1: 0, 2: 1})
    host.claim(VIP(WEB, (first, second)))
    host.run(5)
    assert host.weights() == {1: 0, 2: 1}
    host.claim(VIP(WEB, (backend(1), second)))
    host.run(5)
    assert host.weights() == {1: 1, 2: 0}


def test_a_vip_that_goes_during_the_start_is_skipped() -> None:
    gone = VIP(VIPKey.tcp("11.0.0.2", 80), (replace(backend(1), is_halted=True, backup=True),))
    host = Watcher(web(1), gone)
    pieces = host.steering.begin({}, host.now)
    next(pieces)
    host.table.replace([Claim(web(1))])
    assert at_once(pieces) == set()


def test_nothing_is_probed_from_another_namespace_than_that_of_the_clients() -> None:
    host = Watcher(web(2, forward=ForwardingMethod.ROUTE), default="", kernel={1: 1, 2: 0}, is_beside_clients=False)
    host.run(10)
    assert (host.weights(), host.probed) == ({1: 1, 2: 1}, [])


def test_equal_checks_run_once() -> None:
    same, other = HealthCheck("http", path="/same"), HealthCheck("http", path="/other")
    checks = (None, same, other, other, HealthCheck(""))
    vips = [web(1, VIPKey.tcp("11.0.0.1", port), check=check) for port, check in enumerate(checks, 1)]
    steering = Watcher(*vips, default="http:/same").steering
    results = dict.fromkeys(steering.checks(), PASSES)
    assert (len(results), len(steering.of_vips(results))) == (2, 3)
    assert list(steering.of_backends(results)) == [BackendKey("10.0.0.1", 80)]


def test_the_outline_changes_with_the_checks_to_run_and_not_with_their_results() -> None:
    host = Watcher(web(1, check=HTTP))
    before = host.steering.outline()
    host.checked({1: PASSES})
    assert host.steering.outline() == before
    host.claim(web(2, check=HTTP))
    assert host.steering.outline() != before


def test_the_kernels_weights_are_read_from_a_snapshot() -> None:
    table, service = IPVSTable(scope=Scope.everything(), backend=FakeKernel()), Service.tcp("11.0.0.1", 80)
    table.converge({service: [Destination("10.0.0.1", 80, 3), Destination("10.0.0.2", 80, 0)]})
    assert weights_in(table.snapshot()) == {service.key: {("10.0.0.1", 80): 3, ("10.0.0.2", 80): 0}}


def test_the_check_of_a_backend_is_its_vips_own_or_the_default_or_none() -> None:
    def check_of(vip, default):
        target = Watcher(vip, default=default).steering.check_of(vip.key, backend(1))
        return target and target.check.path

    assert check_of(web(1, check=HTTP), "syn") == "/ready"
    assert check_of(web(1), "http:/up") == "/up"
    assert check_of(web(1), "") is None
    assert check_of(web(1, check=HealthCheck("")), "syn") is None
    assert check_of(VIP.udp("198.18.0.1", 53, [backend(1)]), "syn") is None


def test_the_port_of_a_default_check_is_not_looked_for_on_the_host_of_a_container_from_the_store() -> None:
    def published(host: str, ipv6: str) -> tuple[Backend, Backend]:
        return Backend(host, 8080, agent=host, local=BackendKey("172.17.0.2", 80)), Backend(ipv6, 8080, agent=host)

    here, there = published(HERE, "fd00::1"), published("10.0.0.99", "fd00::99")
    servers = Backend(HERE, 81, agent=HERE), Backend("fd00::1", 81, agent=HERE)
    vip = VIP(VIPKey(Protocol.TCP, VIPName("web", "minuteman"), 80), (*here, *there, *servers))
    host = Host(vip)
    steering = Steering(host.states, guards=Guards)
    at_once(steering.follow([], SourceHealthConfig(check=HealthCheck("tcp", port=9000))))
    places = {key: str(target.check.place) for key, target in steering.checks().items()}
    assert [places[backend.key] for backend in here] == ["172.17.0.2:9000"] * 2
    assert [places[backend.key] for backend in servers] == [f"{HERE}:9000", "[fd00::1]:9000"]
    assert all(isinstance(steering.check_of(vip.key, backend).check, Forbidden) for backend in there)
    assert steering.check_of(WEB, servers[0]) == steering.check_of(vip.key, servers[0])


@pytest.mark.parametrize(("default", "measured"), [("syn", {key(1).address: 0.25}), ("http:/ready", {})])
def test_only_a_check_that_connects_and_passes_measures_a_round_trip(default, measured) -> None:
    steering = Watcher(web(2), default=default).steering
    assert steering.round_trips({key(1): replace(PASSES, took_seconds=0.25), key(2): FAILS}) == measured


@pytest.mark.parametrize(("rise", "weight", "is_kept"), [(30, 1, True), (30, 0, False), (2, 1, False)])
def test_a_pass_outlasts_an_objection_only_if_the_backend_was_in_use_and_its_rise_is_long(rise, weight, is_kept) -> None:
    host = Watcher(web(1, check=replace(HTTP, rise=rise), when_all_fail="refuse"), kernel={1: weight})
    assert host.steering._keeps_pass((WEB, key(1))) is is_kept


def test_a_decision_has_no_effect_until_it_is_adopted_and_leaves_the_previous_one_as_it_was() -> None:
    host = Watcher(web(2, check=HTTP))
    host.checked({1: PASSES, 2: PASSES})
    steering, previous = host.steering, host.steering.decision
    shown = repr(previous), steering.outline()
    results = {key: FAILS if number_of(target.check) == 1 else PASSES for key, target in steering.checks().items()}

    decision = at_once(steering.deciding(previous, results, ClusterNews(), LocalNews(), host.now))
    assert {pair for pair, standing in decision.standings.items() if standing.is_unhealthy} == {(WEB, key(1))}
    assert (repr(steering.decision), steering.outline()) == shown
    assert not list(host.table.refresh(lambda _host: Reach.UP).exclusions)

    steering.adopt(decision, host.now)
    assert [exclusion.backend for exclusion in host.table.refresh(lambda _host: Reach.UP).exclusions] == [key(1)]
    assert repr(previous) == shown[0]


def test_only_passes_of_default_checks_for_backends_without_trouble_change_no_weight() -> None:
    host = Watcher(web(2))
    assert host.steering.only_confirm({key(1): PASSES, key(2): PASSES})
    assert not host.steering.only_confirm({key(1): PASSES, key(2): FAILS})
    assert not host.steering.only_confirm({key(1): replace(UNDECIDED, failure=SILENT)})
    host.checked({2: FAILS})
    assert not host.steering.only_confirm({key(2): PASSES})
    assert host.steering.only_confirm({key(1): PASSES})


@pytest.mark.parametrize("default", ["", "http:/ready"], ids=["alone", "equal to the default"])
def test_a_pass_of_a_vips_own_check_may_change_a_weight(default) -> None:
    steering = Watcher(web(1, check=HTTP), web(1, VIPKey.tcp("11.0.0.2", 80)), default=default).steering
    (check,) = steering.checks()
    assert not steering.only_confirm({check: PASSES})


@pytest.mark.parametrize(("weight", "later"), [(1, 0), (0, 1)])
def test_a_restart_does_not_doubt_a_backend_to_which_its_source_gives_no_weight(weight, later) -> None:
    host = Watcher(VIP(WEB, (backend(1), replace(backend(2), weight=weight))), default="", kernel={1: 1, 2: 0})
    host.claim(web(2))
    assert host.weights() == {1: 1, 2: later}


def test_the_default_check_marks_no_long_failure_behind_a_vip_that_another_node_checks() -> None:
    host = Watcher(web(2), default="http:/ready")
    foreign = replace(web(2, check=HTTP), key=VIPKey.tcp("11.0.0.2", 80))
    host.table.replace([Claim(web(2)), Claim(foreign, "file", "other", check_kind="http")])
    host.checked({1: PASSES, 2: FAILS})
    long_failures = host.steering.long_failures
    long_failures.resume({key_of_result((foreign.key, key(2)), LONG_FAILURE): b"mark"}, host.now)
    for _ in range(2):
        host.now += 61
        host.decide()
    assert list(long_failures.own_entries()) == [key_of_result((WEB, key(2)), LONG_FAILURE)]
