"""Every field of a backend and every setting of a VIP reaches other nodes, unless it is listed here as local."""

from __future__ import annotations

from dataclasses import fields, replace

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.controller.claims.entries import ClaimTable, encode
from pyminuteman.ipvs import ForwardingMethod, Persistence, ServiceFlags
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPSettings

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
}
LOCAL = {"container_address", "published_ports", "check"}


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
    assert_arrives(Backend(**OF_BACKEND), VIPSettings(**OF_SETTINGS))
