"""How operations name a node, a backend or a VIP."""

import pytest

from pyminuteman.views.targets import BadTarget, checked_reason, find_backend, find_node, find_node_to_forget, find_vip
from tests.api.double import DEAD, ME, NAMED, OTHER, observation, record


def refusal(find, *arguments) -> tuple[int, str]:
    with pytest.raises(BadTarget) as caught:
        find(*arguments)
    return caught.value.status, caught.value.code


def test_a_named_vip_is_found_by_its_address() -> None:
    seen = observation()
    ((service, _),) = seen.desired.resolutions[NAMED].services
    assert find_vip(f"tcp://{service.key.address}:443", seen) == NAMED


@pytest.mark.parametrize("text", ["tcp://11.0.0.1:81", "not a VIP"])
def test_an_unknown_vip_is_not_found(text: str) -> None:
    assert refusal(find_vip, text, observation()) == (404, "no_such_vip")


def test_a_name_that_two_nodes_share_is_ambiguous_and_their_ids_are_not() -> None:
    seen = observation(me=record(ME, "two", "10.0.0.1"))
    assert refusal(find_node, "two", seen) == (409, "ambiguous")
    assert [find_node(str(node), seen) for node in (ME, OTHER)] == [ME, OTHER]


@pytest.mark.parametrize("text", ["10.0.0.1", "10.0.0.1:port", ""])
def test_a_backend_needs_an_address_and_a_port(text: str) -> None:
    assert refusal(find_backend, text, "", observation()) == (400, "bad_request")


def test_a_shared_name_means_the_live_node_except_in_forget() -> None:
    seen = observation(me=record(ME, "three", "10.0.0.1"))
    assert (find_node("three", seen), find_node_to_forget("three", seen)) == (ME, DEAD)


def test_a_part_of_an_address_does_not_name_a_vip() -> None:
    assert refusal(find_vip, "11.0.0.1", observation()) == (404, "no_such_vip")


def test_a_reason_that_is_too_long_is_refused() -> None:
    with pytest.raises(ValueError, match="reason is longer than"):
        checked_reason("x" * 10_000)
