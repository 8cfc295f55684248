"""What is made of a configuration."""

import socket
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio

from pyminuteman._system.capabilities import Capability, Privileges
from pyminuteman.addresses import Endpoint, NodeId
from pyminuteman.api.options import ApiOptions
from pyminuteman.config.load import load_config
from pyminuteman.config.settings import Configuration, NodeConfig
from pyminuteman.controller.claims.sources import SourceRunner
from pyminuteman.controller.event_log import EventLog
from pyminuteman.controller.options import SourceConfig
from pyminuteman.daemon.rights import rights_of
from pyminuteman.etcd.client import EtcdClient
from pyminuteman.kv.errors import StoreUnavailable
from pyminuteman.membership import Membership
from pyminuteman.node.parts.composition import policy_of, reader_of, sources, store_of
from pyminuteman.sources.docker.source import DockerSource
from pyminuteman.vips.policy import GUARDED_PORTS, Networks, Policy, Rule
from tests.support.etcd import PATIENCE, QUICK, enable_users, needs_etcd, own_etcd
from tests.support.servers.etcd_server import EtcdMember
from tests.support.waiting import PATIENCE_SECONDS

__all__ = ["own_etcd"]


def configured(path: Path, text: str = "") -> Configuration:
    path.write_text(f"[cluster]\ninsecure = true\n{text}")
    return load_config(path)


def test_the_ports_of_the_daemon_are_guarded_whatever_the_configuration_says(tmp_path: Path) -> None:
    config = configured(tmp_path / "c.toml")
    assert policy_of(config).guarded_ports == GUARDED_PORTS
    moved = replace(
        config,
        node=NodeConfig(bind=Endpoint("10.0.0.1", 7000), advertise=Endpoint("192.0.2.1", 7001)),
        api=ApiOptions(tcp=Endpoint("127.0.0.1", 7002), token_file=Path("/t")),
    )
    assert policy_of(moved).guarded_ports == GUARDED_PORTS | {7000, 7001, 7002}
    for rules in (Policy().rules, (Rule(names=False),)):
        none = replace(moved, policy=Policy(rules, guarded_ports=frozenset()))
        assert policy_of(none).guarded_ports == {7000, 7001, 7002}
    assert 0 not in policy_of(replace(config, node=NodeConfig(bind=Endpoint("127.0.0.1", 0)))).guarded_ports


def test_capabilities_follow_the_configuration(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyminuteman.daemon.rights.first_free_port", lambda: 1024)
    held = replace(Privileges.now(), effective=1 << Capability.NET_ADMIN)
    monkeypatch.setattr(Privileges, "now", lambda: held)
    monkeypatch.setattr("pyminuteman.daemon.rights.takes_raw_sockets", lambda name: name == "iptables")
    nft = '[host]\nmasquerade = "nft"\n'
    for text, more in (
        ("", set()),
        ('[names]\ndns_bind = "127.0.0.1:53"\n', {Capability.NET_BIND_SERVICE}),
        ('[names]\ndns_bind = "127.0.0.1:5353"\n[node]\nbind = "127.0.0.1:0"\n', set()),
        ('[node]\nbind = "10.0.0.1:700"\n', {Capability.NET_BIND_SERVICE}),
        ('[namespaces]\ndirectory = "/run/netns"\n', {Capability.SYS_ADMIN}),
        ('[host]\nmasquerade = "iptables"\n', {Capability.NET_RAW}),
        ('[host]\nmasquerade = "iptables"\nsetup = false\n', set()),
        ('[host]\nmasquerade = "none"\n', set()),
    ):
        whole = text if "[host]" in text else text + nft
        assert rights_of(configured(tmp_path / "c.toml", whole)) == {Capability.NET_ADMIN} | more, text
    over_tcp = replace(
        configured(tmp_path / "c.toml", nft), api=ApiOptions(tcp=Endpoint("127.0.0.1", 80), token_file=Path("/t"))
    )
    assert rights_of(over_tcp) == {Capability.NET_ADMIN, Capability.NET_BIND_SERVICE}
    # A process that may bind low ports keeps that right, for the resets of VIPs that it does not know yet.
    held = replace(held, effective=held.effective | 1 << Capability.NET_BIND_SERVICE)
    assert rights_of(configured(tmp_path / "c.toml", nft)) == {Capability.NET_ADMIN, Capability.NET_BIND_SERVICE}
    held = replace(held, effective=held.effective | 1 << Capability.LEASE)
    assert Capability.LEASE in rights_of(configured(tmp_path / "c.toml", nft))


def test_a_rule_that_names_a_source_limits_its_backends(tmp_path: Path) -> None:
    text = """
[[source]]
name = "pushed"
place = "push:"
[[source]]
name = "free"
place = "push:"
[[source]]
name = "tasks"
place = "mesos:http://10.0.0.1:5051"
[[source]]
name = "tags"
place = "consul:http://10.0.0.1:8500"
"""
    rules = "".join(
        f'[[policy.rule]]\nsource = "{name}"\nbackend_networks = ["10.0.0.0/8"]\n' for name in ("pushed", "tasks", "tags", "*")
    )
    config = configured(tmp_path / "c.toml", text + rules)
    readers = {source.name: reader_of(source) for source in config.sources}
    found = sources(config, readers, before={}, make_runner=partial(SourceRunner, events=EventLog(), changed=lambda: None))
    assert {name: options.vouch for name, options in found.options.items()} == {
        "pushed": Networks("10.0.0.0/8"),
        "free": True,
        "tasks": True,
        "tags": False,
    }


@pytest.mark.parametrize(
    ("place", "node", "hosts"),
    [
        ("docker:", NodeConfig(), ()),
        ("docker:", NodeConfig(bind=Endpoint("10.0.0.5", 7000)), ("10.0.0.5",)),
        ("docker:unix:/x?clients=here", NodeConfig(advertise=Endpoint("fd00::5", 7000)), ("fd00::5",)),
        ("docker:?agent=10.0.0.6", NodeConfig(bind=Endpoint("10.0.0.5", 7000)), ("10.0.0.6",)),
        ("docker:https://10.0.0.7:2376", NodeConfig(bind=Endpoint("10.0.0.5", 7000)), ()),
    ],
)
def test_local_containers_use_the_advertised_address(place: str, node: NodeConfig, hosts: tuple[str, ...]) -> None:
    source = reader_of(SourceConfig(name="containers", place=place), node)
    assert isinstance(source, DockerSource)
    assert source.options.hosts == hosts


def test_the_kind_of_a_source_counts_however_it_is_written(tmp_path: Path) -> None:
    config = configured(tmp_path / "c.toml", '[[source]]\nname = "vips"\nplace = " File:/etc/minuteman/vips.d"\n')
    readers = {source.name: reader_of(source) for source in config.sources}
    found = sources(config, readers, before={}, make_runner=partial(SourceRunner, events=EventLog(), changed=lambda: None))
    assert found.options["vips"].vouch is True
    assert [rule.source for rule in policy_of(config).rules] == ["vips", "program", "*"]


@needs_etcd
@pytest.mark.trio
async def test_the_etcd_store_authenticates(own_etcd: EtcdMember, tmp_path: Path) -> None:
    (tmp_path / "password").write_text("secret\n")
    (tmp_path / "password").chmod(0o600)
    text = f"""
        [store]
        engine = "etcd"
        [store.etcd]
        endpoints = ["{own_etcd.url}"]
        user = "root"
        password_file = "{tmp_path}/password"
        token_file = "/nowhere"
    """
    config = configured(tmp_path / "c.toml", text)
    async with EtcdClient([own_etcd.url], QUICK) as client:
        await enable_users(client)
    member = SimpleNamespace(me=SimpleNamespace(id=NodeId.parse("11" * 16)))
    with trio.fail_after(PATIENCE):
        async with store_of(config, cast("Membership", member)) as store:
            await store.wait_ready()
            await store.put_own("k", b"v")
            assert store.own() == {"k": b"v"}


@pytest.mark.trio
async def test_an_unresponsive_etcd_times_out_as_documented(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    timeouts = []

    def client(endpoints: Any, options: Any, credentials: Any) -> EtcdClient:
        timeouts.append(options.timeout_seconds)
        return EtcdClient(endpoints, options, credentials)

    monkeypatch.setattr("pyminuteman.kv.etcd.TIMEOUT_SECONDS", 0.1)
    monkeypatch.setattr("pyminuteman.kv.etcd.EtcdClient", client)
    member = SimpleNamespace(me=SimpleNamespace(id=NodeId.parse("11" * 16)))
    with socket.create_server(("127.0.0.1", 0)) as mute:
        text = f'[store]\nengine = "etcd"\n[store.etcd]\nendpoints = ["http://127.0.0.1:{mute.getsockname()[1]}"]\n'
        async with store_of(configured(tmp_path / "c.toml", text), cast("Membership", member)) as store:
            with trio.fail_after(PATIENCE_SECONDS), pytest.raises(StoreUnavailable, match="Timeout"):
                await store.put_own("k", b"v")
    assert timeouts == [0.1]
