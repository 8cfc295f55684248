"""Which entries are published near a cap of 200, with a reserve of 10."""

import pytest

from pyminuteman.controller.claims.room import Room


def entries(name, backends):
    keys = [f"vip/{name}", *(f"vip/{name}/10.0.0.1/{port}" for port in backends)]
    return dict.fromkeys(keys, b"") if backends else {}


@pytest.mark.parametrize("waiting", [0, 50])
@pytest.mark.parametrize("used", [190, 197, 200])
def test_a_rolling_deploy_works_on_a_node_that_has_never_had_a_reserve(used, waiting):
    room, published = Room(), entries("crowd", range(used - 4)) | entries("shop", [1, 2])
    for backends in [[1, 2], [2], [2, 3], [3], [3, 4], [], [5], [5, 6]] * 3:
        shop = entries("shop", backends)
        published = room.fit(entries("crowd", range(used - 4 + waiting)) | shop, published, 200, 10)
        assert shop.keys() <= published.keys()
        assert len(published) <= max(used, 195)


def test_all_vips_return_after_their_source_was_empty():
    room, everything = Room(), entries("crowd", range(198))
    room.fit(everything, everything, 200, 10)
    room.fit({}, everything, 200, 10)
    assert room.fit(everything, {}, 200, 10) == everything


def test_a_large_vip_that_returns_gets_some_backends_although_its_room_is_taken():
    room, crowd, shop = Room(), entries("crowd", range(300)), entries("shop", range(30))
    published = shop
    for wanted in (crowd | shop, crowd, crowd | shop):
        published = room.fit(wanted, published, 200, 10)
    assert len(published.keys() & shop.keys()) == 10


@pytest.mark.parametrize("published", [0, 196])
def test_after_a_restart_everything_is_published_if_it_fits(published):
    everything = entries("crowd", range(196)) | entries("shop", [1, 2])
    assert Room().fit(everything, entries("crowd", range(published)), 200, 10) == everything


def test_a_deploy_goes_on_after_a_restart_of_a_full_node():
    published, shop = entries("crowd", range(196)) | entries("shop", [2]), entries("shop", [2, 3])
    assert shop.keys() <= Room().fit(entries("crowd", range(300)) | shop, published, 200, 10).keys()


def test_vips_that_do_not_all_fit_leave_the_reserve():
    assert len(Room().fit(entries("crowd", range(200)), {}, 200, 10)) == 190
