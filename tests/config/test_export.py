"""The keys host.export and host.drain_export, beside the other settings."""

from typing import Any

import pytest

from pyminuteman.config.changes import in_force, restart_needed
from pyminuteman.config.checks import remarks
from pyminuteman.config.document import read_config
from pyminuteman.config.settings import Configuration
from pyminuteman.parsing.fields import Invalid

IPVS = {"managed": ["192.0.2.0/24", "2001:db8::/64"], "exclude": ["192.0.2.8/32"]}


def read(*export: str, **host: Any) -> Configuration:
    node = {"bind": "127.0.0.1", "addresses": ["10.0.0.1"]}
    return read_config(
        {"node": node, "ipvs": IPVS, "policy": {"denied": ["192.0.2.9/32"]}, "host": {"export": [*export], **host}}
    )


def test_addresses_get_the_form_that_the_kernel_lists() -> None:
    assert read("192.0.2.100", "2001:DB8:0::1").host.export == ("192.0.2.100", "2001:db8::1")


@pytest.mark.parametrize(
    ("export", "host", "words"),
    [
        (["203.0.113.1"], {}, "not within ipvs.managed.*Add 203.0.113.1/32"),
        (["2001:db8:1::1"], {}, "Add 2001:db8:1::1/128"),
        (["192.0.2.8"], {}, "ipvs.exclude"),
        (["192.0.2.9"], {}, "policy.denied"),
        (["10.0.0.1"], {}, "an address of this node"),
        (["127.0.0.2"], {}, "write the address of a VIP"),
        (["192.0.2.1", "192.0.2.1"], {}, "listed twice"),
        (["192.0.2.1"], {"floating": ["192.0.2.1"]}, "also in host.floating"),
        (["192.0.2.1"], {"setup": False}, "setup = false"),
        ([f"192.0.2.{last}" for last in range(100, 165)], {}, "the limit is 64"),
    ],
)
def test_an_address_that_could_never_be_exported_is_an_error(export: list[str], host: dict[str, Any], words: str) -> None:
    with pytest.raises(Invalid, match=words):
        read(*export, **host)


def test_only_the_choice_for_drains_is_reloaded() -> None:
    old, new = read("192.0.2.1"), read("192.0.2.2", drain_export=True)
    assert restart_needed(old, new) == ("host.export",)
    assert in_force(old, new).host == read("192.0.2.1", drain_export=True).host


def test_that_choice_needs_an_address() -> None:
    assert "host.drain_export" not in dict(remarks(read("192.0.2.1", drain_export=True)))
    assert "no effect" in dict(remarks(read(drain_export=True)))["host.drain_export"]
