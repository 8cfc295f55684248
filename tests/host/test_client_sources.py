"""Which addresses may be the source of a host's connections to sticky VIPs."""

import pytest

from pyminuteman.config.document import read_config
from pyminuteman.host.client_sources import Sources, usable_networks
from pyminuteman.node.parts.kernel_parts import host_settings


@pytest.mark.parametrize(
    ("managed", "of_names", "barred", "usable"),
    [
        ("198.18.0.0/15", "198.19.0.0/16 fd01:c::/64", "", "198.19.0.0/16"),
        ("198.18.0.0/24 fd11::/64", "11.0.0.0/8", "", "198.18.0.0/24 fd11::/64"),
        ("192.168.1.0/24 10.0.0.100 fd11::/120", "11.0.0.0/8", "", ""),
        ("11.0.0.0/8", "11.0.0.0/8", "11.64.0.0/10 fd00::/8", "11.0.0.0/10 11.128.0.0/9"),
        ("11.0.0.0/16", "11.0.0.0/8", "11.0.0.0/8", ""),
    ],
    ids=["names", "nobody's", "LANs", "partly barred", "barred"],
)
def test_only_managed_networks_without_machines_are_used(managed: str, of_names: str, barred: str, usable: str) -> None:
    assert usable_networks(managed=managed.split(), of_names=of_names.split(), barred=barred.split()) == tuple(usable.split())


def test_the_daemon_stays_within_the_range_of_names() -> None:
    document = {
        "cluster": {"insecure": True},
        "ipvs": {"managed": ["10.7.0.0/24"], "exclude": ["10.7.0.0/31"]},
        "names": {"ipv4_range": "10.7.0.0-10.7.0.6"},
        "policy": {"denied": ["10.7.0.2/31"]},
    }
    assert host_settings(read_config(document)).source_networks == ("10.7.0.4/31",)


def test_hosts_spread_over_all_addresses_of_the_vips_family() -> None:
    sources = Sources(["11.0.0.8/31", "fd11::/64", "11.0.1.1"])
    chosen = {next(sources.candidates("11.0.0.1", f"web{number}")) for number in range(30)}
    assert chosen == {"11.0.0.8", "11.0.0.9", "11.0.1.1"}
    assert next(sources.candidates("fd11::1", "web1")) in Sources(["fd11::/64"])


def test_there_is_no_source_without_a_network() -> None:
    assert not list(Sources(["fd11::/64"]).candidates("11.0.0.1", "web1"))
    assert "241.0.0.1" not in Sources(["11.0.0.0/8", "fd11::/64"])


def test_the_search_ends_in_a_network_that_has_only_the_vip() -> None:
    assert set(Sources(["11.0.0.1"]).candidates("11.0.0.1", "web1")) == {"11.0.0.1"}
