"""The last result of a check while the node that made it is away: how long it stays, and who may repeat it."""

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.checks.targets import ListedVIPs
from pyminuteman.controller.backends.checks.verdicts import HANDOVER_SECONDS
from pyminuteman.controller.backends.evidence.shared_results import BAD, GOOD, OF_VIP, OFF, UNHEALTHY, key_of_result
from pyminuteman.controller.claims.absences import ABSENT
from pyminuteman.controller.claims.entries import encode
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, Backend, VIPSettings
from tests.support.controller.call_counts import calls_of
from tests.support.controller.lone_controller import HERE, OTHER, OUTSIDE, THERE, WEB, Node, claimed, on
from tests.support.controller.member_states import members, record
from tests.support.controller.other_nodes import ALIVE, DOWN, LOWER, THIRD, THIRD_HOST, lapse, write

ILL = on(OUTSIDE)
CLAIMS = claimed(on(HERE), ILL)
FAILS = {f"{BAD}{ILL.key}": b"answered 503"}
WITH_OWN_CHECK = encode([Claim(VIP(WEB, (on(HERE), ILL), VIPSettings(check=HealthCheck("http"))), "file")])
OWN_CHECK_FAILS = {key_of_result((WEB, ILL.key)): b"answered 503", key_of_result((WEB, on(HERE).key)): b""}
OUT, IN = {HERE: 1, OUTSIDE: 0}, {HERE: 1, OUTSIDE: 1}
BOTH_KINDS = pytest.mark.parametrize("entries", [CLAIMS | FAILS, WITH_OWN_CHECK | OWN_CHECK_FAILS], ids=["default", "own"])


def see(node: Node, status, *, third=None) -> None:
    others = [] if third is None else [(record(3, THIRD_HOST), third)]
    node.members = members((record(2, THERE), status), *others)


def left_alone(entries) -> Node:
    """A node that has seen the lease of the other one end."""
    node = Node(others=entries)
    see(node, ALIVE)
    node.begin()
    node.look()
    see(node, DOWN)
    node.weights(after=60)
    lapse(node)
    node.weights(after=1)
    return node


def entries_of(node: Node) -> dict[str, bytes]:
    node.controller.steering.checks()
    entries = node.controller.orphans.entries | node.controller.steering.entries({})
    return {key: value for key, value in entries.items() if not key.startswith(OFF)}


@BOTH_KINDS
def test_a_failure_outlives_the_lease_of_its_node(entries) -> None:
    node = left_alone(entries)
    assert node.weights() == node.weights(after=600) == OUT


@BOTH_KINDS
def test_a_node_that_starts_meanwhile_follows_the_copy(entries) -> None:
    node = Node()
    write(node, THIRD, entries_of(left_alone(entries)))
    node.begin()
    assert node.weights() == node.weights(after=60) == OUT


@BOTH_KINDS
def test_the_only_node_with_a_copy_keeps_it_across_a_restart(entries) -> None:
    before = entries_of(left_alone(entries))
    node = Node(own=before)
    node.begin()
    assert entries_of(node) == before, "a node publishes before its first refresh"
    assert node.weights(after=60) == OUT


@BOTH_KINDS
def test_a_copy_counts_only_from_a_node_that_publishes_the_absent_claim(entries) -> None:
    published = entries_of(left_alone(entries))
    copies = {key: value for key, value in published.items() if key.startswith(OF_VIP)}
    node = Node()
    write(node, THIRD, {key: value for key, value in published.items() if key not in copies})
    write(node, NodeId(b"\4" * 16), copies | FAILS)
    node.begin()
    assert node.weights(after=60) == IN


@BOTH_KINDS
def test_only_the_nodes_that_publish_the_absent_claim_repeat_its_results(entries) -> None:
    node = left_alone(entries)
    node.members |= members(*((node, ALIVE) for node in LOWER))
    assert (node.weights(), entries_of(node)) == (OUT, {})


def test_a_copy_does_not_count_while_the_claimant_is_there() -> None:
    node = Node(others=CLAIMS)
    write(node, THIRD, entries_of(left_alone(CLAIMS | FAILS)))
    see(node, ALIVE)
    node.begin()
    assert node.weights() == IN


def test_the_failure_of_a_backend_on_the_host_of_the_stopped_daemon_stays_too() -> None:
    node = left_alone(claimed(on(HERE), on(THERE)) | {f"{UNHEALTHY}{THERE}:8080": b"answered 503"})
    assert node.weights(after=120) == {HERE: 1, THERE: 0}
    (((_, backend), standing),) = node.controller.steering.decision.standings.items()
    assert (backend, standing.finding.node, standing.finding.words) == (on(THERE).key, OTHER, "answered 503")


def test_a_check_that_this_node_can_repeat_brings_a_recovered_backend_back() -> None:
    assert left_alone(CLAIMS | {f"{BAD}{ILL.key}": b"[tcp] refused"}).weights(after=10) == IN


@pytest.mark.parametrize("claimant", [OTHER, THIRD], ids=["it returns", "another node defines the VIP"])
@pytest.mark.parametrize(("result", "weights"), [({f"{GOOD}{ILL.key}": b""}, IN), (FAILS, OUT), (None, IN)])
def test_a_failure_waits_for_the_first_result_of_a_live_claimant(claimant: NodeId, result, weights) -> None:
    node = left_alone(CLAIMS | FAILS)
    see(node, ALIVE if claimant == OTHER else DOWN, third=ALIVE)
    write(node, claimant, CLAIMS)
    assert node.weights(after=HANDOVER_SECONDS - 1) == OUT
    assert entries_of(node).keys() <= {f"{ABSENT}{OTHER}"}
    if result is not None:
        write(node, claimant, CLAIMS | result)
        assert node.weights() == weights
    assert node.weights(after=2) == weights


def test_a_failure_ends_at_once_when_a_live_node_withdraws_it() -> None:
    node = Node(others=CLAIMS | FAILS)
    see(node, ALIVE)
    node.begin()
    assert node.weights() == OUT
    write(node, OTHER, CLAIMS)
    assert node.weights() == IN


def test_a_failure_ends_when_the_daemon_on_the_backends_host_is_back() -> None:
    node = left_alone(claimed(on(HERE), on(THIRD_HOST)) | {f"{BAD}{THIRD_HOST}:8080": b"answered 503"})
    assert node.weights(after=60) == {HERE: 1, THIRD_HOST: 0}
    see(node, DOWN, third=ALIVE)
    assert node.weights(after=HANDOVER_SECONDS + 1) == {HERE: 1, THIRD_HOST: 1}
    assert node.controller.steering.decision.checks.copies == {}


def test_a_failure_goes_with_its_backend() -> None:
    node = left_alone(CLAIMS | FAILS)
    see(node, ALIVE)
    write(node, OTHER, claimed(on(HERE)))
    assert node.weights() == {HERE: 1}
    write(node, OTHER, CLAIMS)
    assert node.weights() == IN


def test_a_live_claim_on_other_backends_does_not_end_a_failure() -> None:
    node = left_alone(claimed(on(THERE)) | {f"{UNHEALTHY}{THERE}:8080": b"answered 503"})
    see(node, DOWN, third=ALIVE)
    write(node, THIRD, claimed(on(THIRD_HOST)))
    assert node.weights(after=60) == {THERE: 0, THIRD_HOST: 1}


def test_the_failure_of_a_live_claimant_is_not_repeated_beside_an_absent_claim() -> None:
    node = left_alone(claimed(on(THERE)))
    see(node, DOWN, third=ALIVE)
    write(node, THIRD, claimed(ILL) | FAILS)
    assert node.weights(after=60) == {THERE: 1, OUTSIDE: 0}
    assert node.controller.steering.decision.checks.copies == {}


def test_a_failure_stays_published_while_its_source_cannot_be_read_after_a_restart() -> None:
    node = Node(own=CLAIMS | FAILS)
    node.begin()
    assert FAILS.items() <= entries_of(node).items()
    unchecked = SourceHealthConfig(check="")
    at_once(node.controller.steering.follow([ListedVIPs("file", unchecked, [VIP(WEB, (on(HERE), ILL))])], unchecked))
    assert entries_of(node) == {}


def test_passes_of_the_default_check_cost_a_refresh_nothing() -> None:
    def cost(size: int) -> int:
        listed = [Backend(f"10.9.{at // 250}.{1 + at % 250}", 80) for at in range(size)]
        node = Node(others=claimed(*listed) | {f"{GOOD}{vip.key}": b"" for vip in listed})
        node.begin()
        node.look()
        return calls_of(node.look)

    assert cost(400) == cost(10)
