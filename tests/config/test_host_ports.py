"""The table host.ports, beside the other settings."""

from typing import Any

import pytest

from pyminuteman.cli.doctor.config import host_check_options, options_of
from pyminuteman.config.changes import in_force, restart_needed
from pyminuteman.config.checks import remarks
from pyminuteman.config.description import describe
from pyminuteman.config.document import read_config
from pyminuteman.config.settings import Configuration
from pyminuteman.parsing.fields import Invalid

WEB = "tcp://198.18.0.1:80"


def read(ports: dict[str, str], bind: str = "10.0.0.1:7946", **host: Any) -> Configuration:
    tables = {"node": {"bind": bind}, "cluster": {"insecure": True}, "ipvs": {"managed": ["198.18.0.0/15"]}}
    return read_config({**tables, "host": {"ports": ports, **host}})


@pytest.mark.parametrize("bind", ["10.0.0.1", "0.0.0.0"])  # noqa: S104 - nothing is bound
def test_ports_are_described_reloaded_and_given_to_doctor(bind: str) -> None:
    ports = {"80": "tcp://web@docker:80", "10.0.0.2:5000": WEB, "[fd00::1]:53": "udp://[fd01::1]:53"}
    before, after = read({}, bind), read(ports, bind)
    assert describe(after)["host"]["ports"] == ports
    assert restart_needed(before, after) == ()
    assert dict(in_force(before, after).host.ports) == ports
    assert dict(host_check_options(options_of(after)).host.ports) == ports


@pytest.mark.parametrize(
    ("place", "vip", "words"),
    [
        ("*:80", WEB, "all addresses"),
        (":80", WEB, "all addresses"),
        ("0.0.0.0:80", WEB, "unspecified"),
        ("127.0.0.1:80", WEB, "loopback"),
        ("[::1]:80", "tcp://web@docker:80", "loopback"),
        ("80-90", WEB, "one port"),
        ("0", WEB, "one port"),
        ("10.0.0.1", WEB, "one port"),
        ("22", WEB, "guarded_ports"),
        ("7946", WEB, "daemon's own"),
        ("80", "tcp://[fd01::1]:80", "another address family"),
        ("[fd00::1]:80", WEB, "another address family"),
        ("198.18.0.2:80", WEB, "ipvs.exclude"),
        ("80", "web", "is not a VIP"),
        ("80", "tcp://shop:81", "such as tcp://shop@docker:81"),
        ("80", "http://shop.consul.example.internal:81", "such as tcp://shop@consul:81"),
        ("80", "shop@files:81", "such as tcp://shop@files:81"),
        ("53", "UDP://198.18.0.7:53", "such as udp://198.18.0.7:53"),
        ("80", "sctp://198.18.0.1:80", "TCP or UDP"),
    ],
)
def test_what_could_not_work_is_refused(place: str, vip: str, words: str) -> None:
    with pytest.raises(Invalid) as caught:
        read({place: vip})
    assert caught.value.place == ("host", "ports", place)
    assert words in caught.value.reason


def test_ports_need_the_set_up_of_the_host() -> None:
    with pytest.raises(Invalid, match="setup = false"):
        read({"80": WEB}, setup=False)


@pytest.mark.parametrize(
    ("vip", "policy", "is_possible"),
    [
        (WEB, {}, True),
        ("tcp://web@docker:80", {}, True),
        ("tcp://10.0.0.5:8080", {}, False),
        (WEB, {"denied": ["198.18.0.0/24"]}, False),
        (WEB, {"rule": [{"vip_networks": ["198.19.0.0/16"]}]}, False),
        ("tcp://10.9.0.5:8080", {"rule": [{"vip_networks": ["10.9.0.0/16"]}]}, True),
    ],
)
def test_an_address_that_can_be_no_vip_is_reported(vip: str, policy: dict[str, Any], is_possible: bool) -> None:
    tables = {"cluster": {"insecure": True}, "ipvs": {"managed": ["198.18.0.0/15"]}, "policy": policy}
    found = remarks(read_config({**tables, "host": {"ports": {"80": vip}}}))
    assert any(f"80 leads to {vip}, but no VIP" in str(remark) for remark in found) is not is_possible


def test_drain_ports_is_reloaded_and_needs_ports() -> None:
    config = read({"80": WEB}, drain_ports=True)
    assert in_force(read({}), config).host.drain_ports
    assert "host.drain_ports" not in dict(remarks(config))
    assert "no effect" in dict(remarks(read({}, drain_ports=True)))["host.drain_ports"]
