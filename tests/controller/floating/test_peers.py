"""The entries by which nodes tell each other about a floating address."""

from dataclasses import replace

import msgpack
import pytest

from pyminuteman.controller.floating.fitness import Fitness
from pyminuteman.controller.floating.peers import Peers, Role, decode, encode
from pyminuteman.kv.store import StoreLimits
from tests.support.controller.member_states import ALIVE, DOWN, members, record

MAC = bytes.fromhex("020000000002")
OTHER = record(2, "10.0.0.2")
ROLE = Role(
    1, (MAC,), holds=True, fitness=Fitness(False, frozenset({"tcp://192.0.2.10:80"}), is_resting=True), own_address="192.0.2.2"
)


def test_the_format_of_an_entry_and_what_a_later_release_may_append() -> None:
    fields = [1, "192.0.2.2", [MAC], ["tcp://192.0.2.10:80"], [], True, False, False, False, True]
    assert encode(ROLE) == msgpack.packb(fields)
    assert decode(msgpack.packb(fields)) == ROLE
    assert decode(msgpack.packb([*fields, "more", 7])) == ROLE


def test_the_largest_entry_fits_into_the_store() -> None:
    keys = frozenset(f"sctp://[2001:1db8:1111:2222:3333:4444:5555:6666]:{port}" for port in range(60000, 61000))
    value = encode(Role(2**64 - 1, (MAC,) * 100, fitness=Fitness(broken=keys, proven=keys)))
    assert len(value) <= StoreLimits().value_max_bytes
    assert decode(value) is not None


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"\xc1",
        encode(ROLE)[:-1],
        msgpack.packb({"a": 1}),
        msgpack.packb([1, "", [b"x"], *[[]] * 7]),
        msgpack.packb([1, "web", *[[]] * 8]),
    ],
)
def test_a_malformed_entry_is_ignored(value: bytes) -> None:
    peers = Peers()
    peers.follow({OTHER.id: value}, members((OTHER, ALIVE)))
    assert peers.running == []


def test_only_a_live_node_that_has_written_since_its_start_is_running() -> None:
    peers, entries = Peers(), {OTHER.id: encode(ROLE)}
    peers.follow(entries, members((OTHER, ALIVE)))
    assert [(peer.name, peer.role) for peer in peers.running] == [("n2", ROLE)]
    for known in (members((OTHER, DOWN)), members((replace(OTHER, epoch=2), ALIVE)), members()):
        peers.follow(entries, known)
        assert peers.running == []


def test_a_holder_does_not_become_a_stranger_when_its_entry_expires() -> None:
    peers = Peers()
    peers.follow({OTHER.id: encode(ROLE)}, members((OTHER, DOWN)))
    peers.follow({}, members())
    assert peers.owner_of(MAC).name == "n2"
    assert peers.owner_of(bytes(6)) is None
    assert peers.owner_of(None) is None


def test_the_oldest_mac_addresses_are_forgotten() -> None:
    peers = Peers()
    for number in range(600):
        macs = tuple((8 * number + index).to_bytes(6) for index in range(8))
        peers.follow({OTHER.id: encode(Role(1, macs))}, members((OTHER, ALIVE)))
    assert peers.owner_of(bytes(6)) is None
    assert peers.owner_of(macs[0]) is not None
