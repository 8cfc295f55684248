"""Destinations: which can be built, how they compare, and the record they carry."""

# ruff: noqa: S104 - 0.0.0.0 is refused here
import dataclasses
import json
import pickle
from collections.abc import Callable
from ipaddress import IPv4Address
from itertools import product
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.addresses import IPV4, IPV6
from pyminuteman.ipvs import WEIGHT_MAX, Destination, ForwardingMethod, InvalidDestinationError, Tunnel, TunnelFlags, TunnelType
from pyminuteman.ipvs.records import DESTINATION, DESTINATION_KEY_SIZE, DESTINATION_SIZE
from tests.support.strategies import destinations

TUNNEL = ForwardingMethod.TUNNEL


@given(destinations())
def test_a_destination_survives_packing(destination: Destination) -> None:
    again = Destination.from_packed(destination.packed)
    assert (again, repr(again), hash(again)) == (destination, repr(destination), hash(destination))
    for name in ("address", "port", "weight", "forward", "upper_threshold", "lower_threshold", "tunnel", "family", "key"):
        assert getattr(again, name) == getattr(destination, name)
    assert (len(destination.packed), len(destination.key)) == (DESTINATION_SIZE, DESTINATION_KEY_SIZE)


@given(st.lists(destinations(), max_size=8))
def test_destinations_sort_by_family_address_and_port(some: list[Destination]) -> None:
    assert [row.key for row in sorted(some)] == sorted(row.key for row in some)


def test_other_types_are_neither_equal_nor_orderable() -> None:
    row = Destination("10.0.0.1", 80)
    assert row != "10.0.0.1:80"
    assert row < Destination("10.0.0.2", 1)
    with pytest.raises(TypeError):
        assert row < "10.0.0.2"  # type: ignore[operator]


def test_destination_formatting() -> None:
    assert str(Destination("fd00:0::1", 80)) == "[fd00::1]:80"
    assert repr(Destination("10.0.0.1", 80, 3, ForwardingMethod.ROUTE)) == "<Destination 10.0.0.1:80 weight 3 route>"


def test_the_family_follows_from_the_address() -> None:
    assert Destination("10.0.0.1", 80).family == IPV4
    assert Destination("::1", 80).family == IPV6


def test_a_tunnel_defaults_to_ipip() -> None:
    assert Destination("10.0.0.1", 80, 1, TUNNEL).tunnel == Tunnel(TunnelType.IPIP)
    assert Destination("10.0.0.1", 80).tunnel is None


@pytest.mark.parametrize(
    ("build", "reason"),
    [
        (lambda: Destination("10.0.0", 80), "'10.0.0' is not an IP address"),
        (lambda: Destination("0.0.0.0", 80), "0.0.0.0 is not a unicast address"),
        (lambda: Destination("224.0.0.1", 80), "is not a unicast"),
        (lambda: Destination("255.255.255.255", 80), "is not a unicast"),
        (lambda: Destination("::", 80), "is not a unicast"),
        (lambda: Destination("ff02::1", 80), "is not a unicast"),
        (lambda: Destination("fe80::1", 80), "is not a unicast"),
        (lambda: Destination("10.0.0.1", 65536), "10.0.0.1: port 65536 is not a whole number"),
        (lambda: Destination("10.0.0.1", 80, -1), "weight -1"),
        (lambda: Destination("10.0.0.1", 80, WEIGHT_MAX + 1), "weight 2147483648"),
        (lambda: Destination("10.0.0.1", 80, 1.0), "weight 1.0"),
        (lambda: Destination("10.0.0.1", 80, upper_threshold=2**32), "upper threshold"),
        (lambda: Destination("10.0.0.1", 80, lower_threshold=-1), "lower threshold -1"),
        (
            lambda: Destination("10.0.0.1", 80, lower_threshold=2, upper_threshold=1),
            "lower threshold 2 is above the upper one, 1",
        ),
        (lambda: Destination("10.0.0.1", 80, 1, 7), "7 is not a valid ForwardingMethod"),
        (lambda: Destination("10.0.0.1", 80, tunnel=Tunnel()), "a tunnel goes with the TUNNEL method, not MASQUERADE"),
        (lambda: Tunnel(TunnelType.GUE), "a GUE tunnel needs a port, and no other"),
        (lambda: Tunnel(TunnelType.IPIP, 1), "a GUE tunnel needs a port, and no other"),
        (lambda: Tunnel(TunnelType.GUE, 65536), "tunnel port 65536"),
        (lambda: Tunnel(3), "3 is not a valid TunnelType"),
        (lambda: Tunnel(TunnelType.IPIP, 0, TunnelFlags.CHECKSUM), "IPIP tunnel: checksum flags"),
        (lambda: Tunnel(TunnelType.GRE, 0, TunnelFlags.REMOTE_CHECKSUM), "GRE tunnel: checksum flags"),
        (lambda: Tunnel(TunnelType.GUE, 1, TunnelFlags(3)), "GUE tunnel: checksum flags"),
    ],
)
def test_invalid_settings_are_refused_at_construction(build: Callable[[], object], reason: str) -> None:
    with pytest.raises(InvalidDestinationError, match=reason):
        build()


def test_unusual_kernel_records_can_be_unpacked() -> None:
    """Methods and tunnels that have no name keep their numbers."""
    packed = DESTINATION.pack(IPV4, bytes([10, 0, 0, 1]), b"\0\x50", 2**32 - 1, 1, 2, 7, 0, 0, 0)
    destination = Destination.from_packed(packed)
    assert (destination.forward, destination.tunnel, destination.weight) == (7, None, 2**32 - 1)
    assert repr(destination) == "<Destination 10.0.0.1:80 weight 4294967295 7 upper threshold 1 lower threshold 2>"
    packed = DESTINATION.pack(IPV4, bytes([10, 0, 0, 1]), b"\0\x50", 1, 0, 0, TUNNEL, 9, 5, 0x8003)
    tunnel = Destination.from_packed(packed).tunnel
    assert tunnel is not None
    assert (tunnel.type, tunnel.port, int(tunnel.flags)) == (9, 5, 0x8003)


class Labelled(Destination):
    """A subclass always takes the constructor's general path."""


def outcome(kind: type[Destination], *arguments: Any) -> object:
    try:
        built = kind(*arguments)
    except InvalidDestinationError as error:
        return str(error)
    return [(type(value), value) for value in dataclasses.astuple(built)]


def test_the_short_path_of_the_constructor_agrees_with_the_general_one() -> None:
    addresses = ["10.1.2.3", "0.0.0.0", "0.0.0.9", "223.255.255.255", "224.0.0.0", "240.0.0.1", "255.255.255.255", "fd00:0::1"]
    others = ["10.01.2.3", "10.1.2.3\0", "\ud800", "", IPv4Address("10.1.2.3"), b"10.1.2.3", None]
    numbers = [-1, 0, 0x1234, 65535, 65536, WEIGHT_MAX, WEIGHT_MAX + 1, True, 1.0, "1"]
    rests = [(), (0,), (TUNNEL,), (ForwardingMethod.ROUTE,)]
    limits = [(5, 0, None), (0, 5, None), (False, 0, None), (0, 0.0, None), (0, 0, Tunnel())]
    rests += [(ForwardingMethod.MASQUERADE, *limit) for limit in limits]
    for address, port, weight, rest in product([*addresses, *others], numbers, numbers, rests):
        arguments = (address, port, weight, *rest)
        assert outcome(Destination, *arguments) == outcome(Labelled, *arguments), arguments


def test_a_destination_is_a_frozen_dataclass_that_can_be_pickled() -> None:
    row = Destination("10.1.2.3", 8080, 4)
    assert dataclasses.replace(row, weight=5) == Destination(address="10.1.2.3", port=8080, weight=5) != row
    assert dataclasses.astuple(pickle.loads(pickle.dumps(row))) == dataclasses.astuple(row)  # noqa: S301 - our own bytes
    with pytest.raises(dataclasses.FrozenInstanceError):
        row.weight = 5  # type: ignore[misc]


def test_a_subclass_may_check_more_after_construction() -> None:
    class Strict(Destination):
        def __post_init__(self) -> None:
            raise InvalidDestinationError("not this one")

    with pytest.raises(InvalidDestinationError, match="not this one"):
        Strict("10.1.2.3", 8080)


def test_a_destination_shows_every_setting_as_plain_data_and_in_its_repr() -> None:
    destination = Destination(
        "fd00::5", 80, 2, ForwardingMethod.TUNNEL, 9, 3, Tunnel(TunnelType.GUE, 6080, TunnelFlags.CHECKSUM)
    )
    assert repr(destination) == (
        "<Destination [fd00::5]:80 weight 2 tunnel type gue port 6080 checksum sum upper threshold 9 lower threshold 3>"
    )
    assert json.loads(json.dumps(destination.to_dict())) == {
        "address": "fd00::5",
        "port": 80,
        "weight": 2,
        "forward": "tunnel",
        "upper_threshold": 9,
        "lower_threshold": 3,
        "tunnel": {"type": "gue", "port": 6080, "checksum": "sum"},
    }
