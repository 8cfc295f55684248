"""A host's own name means the node's address, whatever its resolver makes of it."""

import json
import socket

import pytest
import trio

from pyminuteman._system.local_addresses import is_assigned
from pyminuteman.sources.file import FileSource
from pyminuteman.sources.host_names.address_cache import Answer
from pyminuteman.sources.host_names.own_name import is_own_name, own_answer
from tests.sources.support import Resolver
from tests.support.sources.named_backends import WEB, addresses, state_of

LOCAL = {"10.0.0.1", "10.7.0.1", "172.17.0.1", "11.0.0.1", "fd00::a", "fd00::b"}


def backends(found, vip=WEB):
    return addresses(state_of("web1", vip=vip, web1=Answer(tuple(own_answer(found.split(), LOCAL.__contains__)))))


@pytest.mark.parametrize(
    "found",
    ["127.0.0.1", "127.0.0.2 ::1", "::1", "172.17.0.1 fe80::1", "11.0.0.1 172.17.0.1", "fd00::a fd00::b"],
)
def test_it_is_the_nodes_address_in_each_family(found):
    assert backends(found) == ["10.0.0.1"]
    assert backends(found, {"listen": "tcp://[fd11::1]:80"}) == ["fd00::a"]


def test_one_address_and_a_pool_with_this_host_stay():
    assert backends("10.7.0.1 10.7.0.1") == ["10.7.0.1"]
    assert backends("10.7.0.1 fd00::b 10.7.0.2") == ["10.7.0.1", "10.7.0.2"]


def test_one_address_in_each_family_stays_on_its_network():
    assert backends("10.7.0.1 fd00::b") == ["10.7.0.1"]
    assert backends("10.7.0.1 fd00::b", {"listen": "tcp://[fd11::1]:80"}) == ["fd00::b"]


def test_a_named_vip_keeps_both_families_of_an_ordinary_answer():
    assert backends("10.0.0.1 fd00::a", {"name": "web", "port": 80}) == ["10.0.0.1", "fd00::a"]


def test_which_names_are_own():
    names = ["web1", "web1.example.org.", "web10", "localhost"]
    assert [name for name in names if is_own_name(name, ["Web1.lan", "localhost", ""])] == names[:2]


def test_another_name_at_a_loopback_address_is_explained():
    state = state_of("blocked", blocked=Answer(("127.0.0.1",)))
    assert addresses(state) == ["127.0.0.1"]
    assert "blocked has the loopback address" in state.problems[0].reason


def test_the_kernel_says_which_addresses_are_assigned():
    assert (is_assigned("127.0.0.1"), is_assigned("203.0.113.77")) == (True, False)


@pytest.mark.trio
async def test_a_file_applies_it_and_logs_the_change(tmp_path, monkeypatch, caplog):
    caplog.set_level("INFO", "pyminuteman.daemon")
    monkeypatch.setattr(socket, "gethostname", lambda: "web1")
    Resolver(monkeypatch, {"web1.lan": ["::1"]})
    (tmp_path / "web.json").write_text(json.dumps({"vip": [WEB | {"backend": "web1.lan"}]}))
    source = FileSource(tmp_path)
    source.name_context.member_addresses = lambda: ["10.0.0.1"]
    source.name_context.saved.remember("", {"web1.lan": ("10.9.0.9",)}, is_complete=True)
    with trio.fail_after(20):
        async with source.states() as states:
            while addresses(await anext(states)) != ["10.0.0.1"]:
                pass
    assert "web1.lan has changed from 10.9.0.9 to this node's address" in caplog.text
