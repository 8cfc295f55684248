"""Kinds of sources: what a node concludes from them, and how programs and packages add one."""

import importlib
import sys
from functools import partial
from types import SimpleNamespace

import pytest

from pyminuteman import ConfigurationError, open_node
from pyminuteman.controller.claims.sources import SourceRunner
from pyminuteman.controller.event_log import EventLog
from pyminuteman.node import NotBalanced
from pyminuteman.node.parts import composition
from pyminuteman.node.startup.arguments import read_arguments
from pyminuteman.sources.options import KINDS, parse_source, register
from pyminuteman.sources.push import PushSource
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.source_packages import install, install_example, own_kinds
from tests.support.waiting import until_async

GROUP = "pyminuteman.sources"


@pytest.fixture(autouse=True)
def site(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    with own_kinds():
        yield tmp_path
    for module in tmp_path.glob("*.py"):
        sys.modules.pop(module.stem, None)


def named(name):
    return SimpleNamespace(name=name, states=None, status=PushSource().status)


def misnamed(spec):
    return named(f"file:{spec.place}")


def trust_in(source):
    """Whether a node takes the source's backends, lets it claim addresses, and applies its removals at once."""
    config, readers, *_ = read_arguments({}, networks=(), sources={"it": source}, settings={}, private_state=None)
    readers |= {source.name: composition.reader_of(source) for source in config.sources if source.name not in readers}
    runner = partial(SourceRunner, events=EventLog(), changed=lambda: None)
    snapshot = composition.sources(config, readers, before={}, make_runner=runner).snapshots()[0]
    return snapshot.vouch, composition.policy_of(config).rules[0].source == "it", snapshot.gives_orders


@pytest.mark.parametrize(
    ("name", "trust"),
    [
        *((f"{kind}:x", (True, True, True)) for kind in ("file", "ipvsadm", "push")),
        *((f"{kind}:x", (True, True, False)) for kind in ("http", "https", "etcd")),
        *((f"{kind}:x", (True, False, False)) for kind in ("mesos", "marathon", "docker")),
        *((f"{kind}:x", (False, False, False)) for kind in ("consul", "nomad", "kubernetes")),
        ("the program's own", (True, True, False)),
    ],
)
def test_an_object_is_trusted_like_the_kind_in_its_name(name, trust):
    assert trust_in(named(name)) == trust


def test_a_push_source_gives_orders_under_any_name():
    assert trust_in(PushSource("mine")) == (True, True, True)


@pytest.mark.parametrize(
    ("facts", "trust"),
    [
        ({}, (False, False, False)),
        ({"vouches_for": "backends"}, (True, False, False)),
        ({"vouches_for": "everything"}, (True, True, False)),
        ({"is_registry": False}, (False, False, True)),
    ],
)
def test_a_registered_kind_is_trusted_as_it_says_whatever_its_sources_are_called(facts, trust):
    register("ours", f"{__name__}:misnamed", **facts)
    assert trust_in("ours:x") == trust_in(named("ours:x")) == trust


def test_a_kind_that_is_put_straight_into_the_list_is_trusted_least():
    KINDS["ours"] = f"{__name__}:misnamed"
    assert trust_in("ours:x") == (False, False, False)


def test_an_invalid_word_registers_nothing():
    with pytest.raises(ConfigurationError, match="vouches_for True is none of nothing, backends, everything"):
        register("ours", "x:y", vouches_for=True)
    assert "ours" not in KINDS


# Packages


def test_a_package_runs_only_when_its_kind_is_named_and_replaces_none(site):
    install(site, "broken", "1 / 0", {GROUP: {"broken": "broken:install", "file": "broken:install"}})
    assert parse_source("file:/x").name == "file:/x"
    with pytest.raises(ConfigurationError, match=r"did you mean 'broken'.*the kinds are broken, consul"):
        parse_source("brokn:x")
    with pytest.raises(ConfigurationError, match="source broken: broken:install failed: ZeroDivisionError"):
        parse_source("broken:x")


def test_a_package_must_register_its_kind_and_be_the_only_one(site):
    install(site, "idle", "def install(): pass", {GROUP: {"idle": "idle:install", "twice": "idle:install"}})
    install(site, "other", "", {GROUP: {"twice": "other:install"}})
    with pytest.raises(ConfigurationError, match=r"idle:install did not call register\('idle'"):
        parse_source("idle:x")
    with pytest.raises(ConfigurationError, match=r"several packages offer this kind \(idle:install, other:install\)"):
        parse_source("twice:x")


def test_an_object_of_an_installed_kind_gets_no_more_trust_than_that_kind(site):
    install_example(site)
    assert trust_in(named("inventory:x")) == (True, False, False)


# The example of docs/sources/your-own.md. tests/kernel/test_source_package.py runs it in a daemon.


def backends(kernel):
    snapshot = kernel.read()
    return {f"{row.address}:{row.port}" for service in snapshot for row in snapshot.destinations(service.key)}


@pytest.mark.trio
@pytest.mark.parametrize("way", ["entry point", "call", "object"])
async def test_the_documented_source_reaches_the_kernel(site, way):
    install_example(site)
    path, kernel = site / "inventory.json", FakeKernel()
    path.write_text('{"web": ["10.0.0.5"]}')
    source = f"inventory:{path}?port=8080&interval=0.1"
    if way == "call":
        importlib.import_module("minuteman_inventory").install()
    if way == "object":
        source = parse_source(source)
    async with open_node(kernel=kernel, sources={"hosts": source}) as node:
        await node.wait_balanced()
        assert backends(kernel) == {"10.0.0.5:8080"}
        path.write_text('{"web": ["10.0.0.5", "10.0.0.6"]}')
        await until_async(lambda: backends(kernel) == {"10.0.0.5:8080", "10.0.0.6:8080"})


@pytest.mark.trio
async def test_its_backends_are_refused_if_it_does_not_vouch_for_them(site):
    install_example(site)
    register("inventory", "minuteman_inventory:InventorySource")
    (site / "inventory.json").write_text('{"web": ["10.0.0.5"]}')
    kernel = FakeKernel()
    async with open_node(kernel=kernel, sources={"hosts": f"inventory:{site}/inventory.json"}) as node:
        with pytest.raises(NotBalanced, match=r"10\.0\.0\.5"):
            await node.wait_balanced()
    assert backends(kernel) == set()
