"""A value of every setting of a VIP goes through every path. The model's fields say which settings there are."""

import json
import runpy
from dataclasses import dataclass, fields, replace

import jsonschema_rs
import pytest

from pyminuteman import open_node
from pyminuteman._util.packing import packb
from pyminuteman.addresses import NodeId
from pyminuteman.cli.vips.views import format_vips
from pyminuteman.controller.claims.entries import OPTIONS, ClaimTable, encode
from pyminuteman.ipvs import ForwardingMethod, Persistence, ServiceFlags
from pyminuteman.sources import tags
from pyminuteman.sources.document import parse_vip, plain_vip
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.health_check import HealthCheck
from pyminuteman.vips.model import VIP, VIPSettings
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.settings import SETTINGS, require_rows
from pyminuteman.vips.shown import shown_settings
from pyminuteman.vips.table.desired import DesiredTable
from tests.conftest import ROOT
from tests.support.sources.labelled_vips import LISTEN, labelled, tagged

EXAMPLES = {
    # Field: its value in the model, in a file and the API, in a tag, and in the output of `minuteman vips`.
    "scheduler": ("rr", "rr", "rr", "rr"),
    "flags": (ServiceFlags.SCHEDULER_1 | ServiceFlags.SCHEDULER_3, ["flag-1", "flag-3"], "flag-1,flag-3", "(flag-1,flag-3)"),
    "persistence": (Persistence(60), {"timeout": 60, "netmask": None}, "1m", "persistent 60"),
    "forward": (ForwardingMethod.TUNNEL, "tunnel", "ipip", "tunnel"),
    "drain_seconds": (30.0, 30, "30s", "drain 30 s"),
    "second_chance": (False, False, "no", "no second chance"),
    "check": (HealthCheck("tcp", port=81), {"kind": "tcp", "port": 81}, '{ kind = "tcp", port = 81 }', "check tcp"),
    "when_all_fail": ("refuse", "refuse", "Refuse", "refuses when all fail"),
    "cut_connections": (True, True, "yes", "cuts connections"),
    "slow_start_seconds": (90.0, 90, "1m30s", "slow start 90 s"),
    "prefer": ("Rack", "Rack", "Rack", "prefers Rack"),
    "title": ("007 yes", "007 yes", "007 yes", 'title "007 yes"'),
    "client_address": ("keep", "keep", "Keep", "keeps client addresses"),
    "more_ports": ([443, "81-89"], ["81-89", "443"], "443, 81-89", "more ports 81-89,443"),
}
RELEASED_ENTRIES = {
    "vip/732e584660689aec": b"\x97\x06\xa811.0.0.1P\x96\xa2rr(<\xa0\x02\xcb@>\x00\x00\x00\x00\x00\x00\xa0\xa4file\x00",
    "no-retry/732e584660689aec": b"\xc3",
    "options/732e584660689aec": (
        b"\x85\xadwhen_all_fail\xa6refuse\xafcut_connections\xc3\xb2slow_start_seconds\xcb@V\x80\x00\x00\x00\x00\x00"
        b"\xa6prefer\xa4Rack\xa5check\xa3tcp"
    ),
}
"""What a node of the last release writes for the examples of all settings that it knows."""
RELEASED_FIELDS = 11
FIELDS = [field.name for field in fields(VIPSettings)]
NODE = NodeId(b"1" * 16)
TOOL = runpy.run_path(str(ROOT / "tools/vip_schema.py"))


class Example:
    def __init__(self, field):
        assert field in EXAMPLES, f"add an example of {field} to EXAMPLES"
        value, self.plain, self.tag, self.words = EXAMPLES[field]
        self.key = next(setting.key for setting in SETTINGS if setting.field == field)
        self.field, self.settings = field, VIPSettings(**{field: value})
        assert self.settings != VIPSettings(), "a default would also arrive if it were lost"
        self.vip = VIP.tcp("11.0.0.1", 80, settings=self.settings)


@pytest.fixture(params=FIELDS)
def example(request):
    return Example(request.param)


def vip_with(names):
    return VIP.tcp("11.0.0.1", 80, settings=VIPSettings(**{name: EXAMPLES[name][0] for name in names}))


def printed(vip):
    table = DesiredTable()
    table.put(vip.key, [Claim(vip)])
    return next(format_vips(table.refresh(lambda _: Reach.UP)))


def table_of(entries):
    table = ClaimTable()
    for key, value in entries.items():
        table.update(NODE, key, value)
    return table


def test_a_field_without_a_row_is_an_error():
    @dataclass(frozen=True)
    class Larger(VIPSettings):
        forgotten: int = 0

    with pytest.raises(TypeError, match=r"forgotten: a setting needs .* a row in pyminuteman\.vips\.settings"):
        require_rows(Larger, SETTINGS)


def test_a_file_is_read_and_written(example):
    assert parse_vip({"listen": LISTEN, example.key: example.plain}, "") == example.vip
    assert parse_vip(json.loads(json.dumps(plain_vip(example.vip))), "") == example.vip


@pytest.mark.parametrize("state_of", [labelled, tagged])
def test_labels_and_tags_are_read(example, state_of):
    state = state_of(**{example.key: example.tag})
    assert [vip.settings for vip in state.vips] == [example.settings], state.problems


def test_a_tag_that_is_too_long_is_not_parsed():
    text = '{ kind = "tcp"' + " " * tags.VALUE_MAX + "}"
    assert tags.setting("check", text) == text


def test_other_nodes_read_it_from_the_store(example):
    table = table_of(encode([Claim(example.vip, "file")]))
    (claim,) = table.all()
    assert claim.vip.settings == replace(example.settings, check=None)  # other nodes only show a check
    assert shown_settings(claim.vip.settings, claim.shown_check)[example.key] == example.plain
    assert (table.faults, table.newer) == ((), set())


def test_a_malformed_value_in_the_store_reaches_no_vip(example):
    entries = encode([Claim(VIP.tcp("11.0.0.1", 80), "file")])
    identity = next(iter(entries)).partition("/")[2]
    table = table_of({**entries, OPTIONS + identity: packb({example.field: [[]]})})
    assert table.all()[0].vip.settings == VIPSettings(), "VIPSettings must validate the field"
    assert table.faults or table.newer


def test_the_store_has_the_bytes_of_the_last_release():
    entries = encode([Claim(vip_with(FIELDS[:RELEASED_FIELDS]), "file")])
    assert entries == RELEASED_ENTRIES | {
        "check/732e584660689aec": b'{"kind": "tcp", "port": 81}'
    }  # which that release ignores


def test_the_command_line_prints_it(example):
    assert f" {example.words}" in printed(example.vip)
    assert f" {example.words}" not in printed(VIP.tcp("11.0.0.1", 80))


def test_the_schema_accepts_it_and_no_nonsense(example):
    schema = jsonschema_rs.validator_for(json.loads(TOOL["SCHEMA"].read_text()))
    schema.validate({"vip": [{"listen": LISTEN, example.key: example.plain}, plain_vip(example.vip)]})
    assert not schema.is_valid({"vip": [{"listen": LISTEN, example.key: [[]]}]})


def test_the_schema_is_up_to_date():
    text = TOOL["SCHEMA"].read_text()
    assert TOOL["with_settings"](text) == text, "run tools/vip_schema.py"


def test_the_manual_describes_it(example):
    assert f"`{example.key}`" in (ROOT / "docs/sources/file.md").read_text()


@pytest.mark.trio
async def test_the_api_shows_what_a_program_has_set():
    async with open_node(kernel=FakeKernel()) as node:
        names = [name for name in FIELDS if name != "client_address"]  # that one needs a floating address
        await node.set_vips([vip_with(names)])
        (shown,) = (await node.backends()).vips
    assert shown.settings == {example.key: example.plain for example in map(Example, names)} | {"client_address": "auto"}
