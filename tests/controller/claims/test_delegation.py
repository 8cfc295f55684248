"""When a node leaves the publishing of a registry to others."""

from pyminuteman.controller.claims.delegation import PREFIX
from tests.support.controller.lone_controller import Node
from tests.support.controller.other_nodes import LOWER, write


def test_a_node_publishes_its_own_reading_when_the_others_differ_for_too_long():
    node, live = Node(), [record.id for record in LOWER]
    for other in live:
        write(node, other, {f"{PREFIX}consul": b"old"})
    delegation = node.controller.delegation
    for reading in (b"old", b"new"):
        delegation.review(live, 0.0)
        assert not delegation.follow({"consul": reading}, live)
    delegation.review(live, 1.0)
    assert delegation.sources == {"consul"}
    delegation.review(live, delegation.again_at)
    assert delegation.follow({"consul": b"new"}, live) == {f"{PREFIX}consul": b"new"}
