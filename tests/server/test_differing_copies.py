"""The status says when live hosts have differing copies of a VIP."""

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend
from pyminuteman.vips.policy import Judgement
from tests.api.double import DEAD, ME, OTHER, WEB, observation
from tests.support.api.answers import texts


def conflicts(listed: dict[NodeId, list[int]], source: str = "files") -> list[str]:
    claims = tuple(
        Claim(VIP(WEB, tuple(Backend(f"10.0.0.{host}", 80, agent=f"10.0.0.{host}") for host in hosts)), source, str(node))
        for node, hosts in listed.items()
    )
    return texts("conflict", observation(judgement=Judgement(claims), written=dict.fromkeys(listed, b"files")))


@pytest.mark.parametrize(("mine", "theirs", "odd"), [([2], [2, 3], 3), ([1], [1, 2], 2), ([8], [7], 7), ([], [7], 7)])
def test_a_backend_that_one_copy_lacks_is_named(mine: list[int], theirs: list[int], odd: int) -> None:
    (text,) = conflicts({ME: mine, OTHER: theirs})
    assert text.startswith(f"the copies of {WEB} differ: 10.0.0.{odd}:80 is listed on two, but not on one.")


@pytest.mark.parametrize(
    "listed",
    [{ME: [1, 2], OTHER: [1, 2]}, {ME: [1], OTHER: [2]}, {ME: [1], OTHER: [2, 7]}, {ME: [7], DEAD: [8]}],
    ids=["equal", "each its own", "one adds its own", "one is dead"],
)
def test_other_definitions_are_no_problem(listed: dict[NodeId, list[int]]) -> None:
    assert conflicts(listed) == []


def test_readings_of_a_registry_are_no_copies() -> None:
    assert conflicts({ME: [7], OTHER: [7, 8]}, "consul") == []
