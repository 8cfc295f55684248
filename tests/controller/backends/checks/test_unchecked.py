"""How a node knows whether any node makes the default check of a TCP backend."""

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.controller.backends.checks import verdicts
from pyminuteman.controller.backends.evidence import shared_results
from pyminuteman.health.options import SourceHealthConfig
from pyminuteman.membership.effects import MemberStatus
from tests.support.controller.lone_controller import HERE, OUTSIDE, THERE, Node, claimed, on
from tests.support.controller.member_states import members, record
from tests.support.controller.probing_host import backend, web
from tests.support.controller.watcher import Watcher


@pytest.mark.parametrize("check", ["syn", ""])
def test_a_host_without_a_cluster_knows_its_own_checks(check: str) -> None:
    assert Watcher(web(1), default=check).steering.has_default_check(backend(1)) is bool(check)


@pytest.mark.parametrize("check", ["syn", ""])
def test_a_node_says_which_backends_on_its_host_it_does_not_check(check: str) -> None:
    node = Node(own=claimed(on(HERE)))
    steering = node.controller.steering
    node.begin()
    node.look()
    at_once(steering.follow([], SourceHealthConfig(check=check)))
    steering.checks()
    assert steering.has_default_check(on(HERE)) is bool(check)
    assert steering.entries({}) == ({} if check else {f"{shared_results.OFF}{HERE}:8080": b""})


@pytest.mark.parametrize(
    ("address", "prefix", "checked"),
    [
        (THERE, "other/", True),
        (THERE, shared_results.OFF, False),
        (OUTSIDE, "other/", False),
        (OUTSIDE, shared_results.GOOD, True),
    ],
)
def test_the_checks_of_other_nodes_are_known_by_their_entries(address: str, prefix: str, checked: bool) -> None:
    node = Node(others={f"{prefix}{address}:8080": b""})
    node.members = members((record(2, THERE), MemberStatus.ALIVE))
    node.begin()
    node.look()
    assert node.controller.steering.has_default_check(on(address)) is checked


def test_these_entries_give_way_to_results_in_a_full_store() -> None:
    failure = {f"{shared_results.BAD}b": b"refused"}
    assert verdicts.fitting({f"{shared_results.OFF}a": b"", **failure}, 1) == (failure, 0)
