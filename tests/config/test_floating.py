"""The key host.floating, beside the other settings."""

from typing import Any

import pytest

from pyminuteman._system.capabilities import Capability
from pyminuteman.config.changes import in_force, restart_needed
from pyminuteman.config.checks import remarks
from pyminuteman.config.document import read_config
from pyminuteman.config.settings import Configuration
from pyminuteman.daemon.rights import rights_of
from pyminuteman.ipvs import ServiceKey
from pyminuteman.node.parts.composition import PROGRAM, policy_of
from pyminuteman.parsing.fields import Invalid

WEB = ServiceKey.tcp("192.0.2.10", 80)


def read(*floating: str, host: dict[str, Any] | None = None, **tables: Any) -> Configuration:
    return read_config({"node": {"bind": "127.0.0.1"}, "host": {"floating": list(floating), **(host or {})}, **tables})


@pytest.mark.parametrize("tables", [{}, {"ipvs": {"managed": ["198.18.0.0/15"]}}])
def test_the_address_is_managed_and_may_be_claimed_by_what_operators_write(tables: dict[str, Any]) -> None:
    config = read("192.0.2.10", **tables)
    assert WEB in config.ipvs.services
    assert ServiceKey.tcp("192.0.2.11", 80) not in config.ipvs.services
    assert {rule.source for rule in policy_of(config).rules if "192.0.2.10" in rule.vip_networks} == {PROGRAM}
    assert config.ipvs.managed == read(**tables).ipvs.managed, "or a node that joins without the key would answer for it"


def test_a_rule_for_the_address_causes_no_warning() -> None:
    config = read("192.0.2.10", ipvs={"managed": ["198.18.0.0/15"]}, policy={"rule": [{"vip_networks": ["192.0.2.10/32"]}]})
    assert not [remark for remark in remarks(config) if "192.0.2.10" in remark.text]


def test_a_wait_without_an_address_causes_a_warning() -> None:
    def warns(*floating: str) -> bool:
        found = remarks(read(*floating, host={"floating_wait_seconds": 3}))
        return any("no effect without host.floating" in remark.text for remark in found)

    assert (warns(), warns("192.0.2.10")) == (True, False)


def test_an_ipv6_address_has_the_host_set_up_for_ipv6() -> None:
    assert read("2001:DB8::10", ipvs={"managed": ["198.18.0.0/15"]}).ipvs.has_ipv6


def test_a_reload_changes_nothing_about_it() -> None:
    with_key, without = read("192.0.2.10"), read()
    assert restart_needed(without, with_key) == ("host.floating",)
    assert WEB not in in_force(without, with_key).ipvs.services
    assert WEB in in_force(with_key, without).ipvs.services


def test_only_a_daemon_with_the_key_keeps_the_right_to_raw_sockets() -> None:
    assert Capability.NET_RAW in rights_of(read("192.0.2.10", host={"masquerade": "nft"}))
    assert Capability.NET_RAW not in rights_of(read(host={"masquerade": "nft"}))


@pytest.mark.parametrize(
    ("floating", "tables", "words"),
    [
        (["192.0.2.10/24"], {}, "an IP address"),
        (["192.0.2.10", "192.0.2.10"], {}, "listed twice"),
        ([f"192.0.2.{number}" for number in range(17)], {}, "the limit is 16"),
        (["224.0.0.18"], {}, "is multicast"),
        (["fe80::1"], {}, "is link-local"),
        (["198.19.0.9"], {}, "is in names.ipv4_range"),
        (["192.0.2.10"], {"host": {"announce": "none"}}, 'announce = "none"'),
        (["192.0.2.10"], {"host": {"setup": False}}, "setup = false"),
        (["192.0.2.10"], {"node": {"bind": "127.0.0.1", "addresses": ["192.0.2.10"]}}, "an address of this node"),
        (["192.0.2.10"], {"ipvs": {"exclude": ["192.0.2.0/24"]}}, "is in ipvs.exclude"),
        (["192.0.2.10"], {"policy": {"denied": ["192.0.2.0/24"]}}, "is in policy.denied"),
    ],
)
def test_what_could_not_work_is_refused(floating: list[str], tables: dict[str, Any], words: str) -> None:
    with pytest.raises(Invalid) as caught:
        read(*floating, **tables)
    assert caught.value.place[:2] == ("host", "floating")
    assert words in caught.value.reason
