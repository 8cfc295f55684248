"""Which hosts are heard, and which nobody can tell of."""

import pytest

from pyminuteman.controller.backends.reachability import addresses_of, hosts_of_members
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.membership.effects import MemberStatus
from tests.support.controller.member_states import ALIVE, DOWN, LEFT, SUSPECT, UNHEARD, members, record


@pytest.mark.parametrize(
    ("status", "gossip", "restarting"),
    [
        (ALIVE, Gossip.ALIVE, Gossip.ALIVE),
        (SUSPECT, Gossip.SUSPECTED, Gossip.UNHEARD),
        (DOWN, Gossip.SUSPECTED, Gossip.UNHEARD),
        (UNHEARD, Gossip.UNHEARD, Gossip.UNHEARD),
        (LEFT, Gossip.LEFT, Gossip.LEFT),
    ],
)
def test_a_members_status_holds_for_all_its_addresses(status: MemberStatus, gossip: Gossip, restarting: Gossip) -> None:
    one = record(1, "10.0.0.1", "10.1.0.1")
    assert hosts_of_members(members((one, status))) == {"10.0.0.1": (gossip, 61420), "10.1.0.1": (gossip, 61420)}
    assert hosts_of_members(members((one, status)), [one.id])["10.0.0.1"].gossip is restarting


@pytest.mark.parametrize("old", [DOWN, UNHEARD, LEFT])
def test_of_two_members_at_one_address_the_one_that_is_there_counts(old: MemberStatus) -> None:
    both = (record(1, "10.0.0.1"), old), (record(2, "10.0.0.1"), ALIVE)
    for ordered in (both, reversed(both)):
        assert hosts_of_members(members(*ordered))["10.0.0.1"].gossip is Gossip.ALIVE


def test_an_address_is_named_once() -> None:
    assert addresses_of(record(1, "10.0.0.1", "10.0.0.1", "fd00::1")) == ("10.0.0.1", "fd00::1")
