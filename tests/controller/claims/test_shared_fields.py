"""Every field of a backend and every setting of a VIP reaches other nodes, unless it is listed here as local."""

from dataclasses import fields, replace
from random import Random

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable, encode, fits_its_entry
from pyminuteman.ipvs import ForwardingMethod, Persistence, Protocol, ServiceFlags
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, ContainerKey, VIPSettings

PLAIN = Backend("10.0.0.5", 80)
OF_BACKEND = {
    "address": "10.0.0.6",
    "port": 81,
    "weight": 7,
    "agent": "10.0.0.9",
    "local": BackendKey("172.17.0.2", 80),
    "is_halted": True,
    "backup": True,
    "name": "web1.test",
    "container": ContainerKey("10.0.0.9", 80, "Shop_1"),
    "is_unready": True,
    "needs_docker_proxy": True,
    "has_fixed_port": True,
}
OF_SETTINGS = {
    "scheduler": "rr",
    "flags": ServiceFlags.ONE_PACKET,
    "persistence": Persistence(60, ""),
    "forward": ForwardingMethod.ROUTE,
    "drain_seconds": 5.0,
    "second_chance": False,
    "when_all_fail": "refuse",
    "cut_connections": True,
    "slow_start_seconds": 9.0,
    "prefer": "zone",
    "title": "shop",
    "client_address": "keep",
    "more_ports": ["81-89"],
}
LOCAL = {"container_address", "published_ports", "is_found_inside", "check"}


def shared(kind):
    return [field.name for field in fields(kind) if field.init and field.name not in LOCAL]


def assert_arrives(backend, settings):
    vip = VIP.udp("198.18.0.1", 80, [backend], settings)
    assert vip != VIP.udp("198.18.0.1", 80, [PLAIN]), "a sample must differ from the default"
    table = ClaimTable()
    for key, value in encode([Claim(vip)]).items():
        table.update(NodeId(b"1" * 16), key, value)
    assert [claim.vip for claim in table.all()] == [vip]
    assert not table.newer


@pytest.mark.parametrize("name", shared(Backend))
def test_a_field_of_a_backend_arrives(name):
    assert_arrives(replace(PLAIN, **{name: OF_BACKEND[name]}), VIPSettings())


@pytest.mark.parametrize("name", shared(VIPSettings))
def test_a_setting_arrives(name):
    assert_arrives(PLAIN, VIPSettings(**{name: OF_SETTINGS[name]}))


def test_all_fields_arrive_together():
    assert_arrives(
        Backend(**OF_BACKEND), VIPSettings(**OF_SETTINGS | {"client_address": "auto", "more_ports": ()})
    )  # they exclude others


OF_ALL_FIELDS = OF_BACKEND | {
    "container_address": "172.17.0.2",
    "published_ports": frozenset({(Protocol.TCP, 81)}),
    "is_found_inside": False,  # no claim has it
}


def some_claim(dice):
    """A field without a sample is an error here, so a new one cannot slip past the shortcut."""
    backends = []
    for number in range(1, dice.randrange(2, 6)):
        chosen = {field.name: OF_ALL_FIELDS[field.name] for field in fields(Backend) if field.init and dice.random() < 0.2}
        backends.append(replace(PLAIN, **chosen | {"address": f"10.0.0.{number}"}))
    known = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.9", "172.17.0.2"]
    return Claim(VIP.tcp("198.18.0.1", 80, backends), vouched=frozenset(dice.sample(known, dice.randrange(6))))


@pytest.mark.parametrize("seed", range(5))
def test_a_node_that_skips_decoding_has_the_claims_of_one_that_decodes(seed):
    dice, owner = Random(seed), NodeId(b"1" * 16)  # noqa: S311 - dice that a seed replays
    skipped = 0
    for _ in range(200):
        encoder, decoder, claim = ClaimTable(), ClaimTable(), some_claim(dice)
        entries = encode([claim], encoder.just_encoded)
        if dice.random() < 0.3:  # the store still has what this node said before
            entries = encode([some_claim(dice)])
        encoder.update_all(owner, entries)
        decoder.update_all(owner, entries)
        assert encoder.all() == decoder.all()
        skipped += sum(ours is theirs for ours, theirs in zip(encoder.all()[0].vip.backends, claim.vip.backends, strict=False))
    assert skipped > 50


def test_a_backend_of_a_programs_own_class_is_decoded():
    class Tagged(Backend):
        pass

    assert fits_its_entry(PLAIN)
    assert not fits_its_entry(Tagged("10.0.0.5", 80))
