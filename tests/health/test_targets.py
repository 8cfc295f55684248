"""Which check a backend gets from a description, and where that check may go."""

from dataclasses import replace
from typing import Any

import pytest

from pyminuteman.health.checks import CommandCheck, HTTPCheck, TCPCheck
from pyminuteman.health.hysteresis import Hysteresis
from pyminuteman.health.kinds.exchanges import DatagramCheck, DNSCheck, StreamCheck
from pyminuteman.health.monitor import Target
from pyminuteman.health.options import HealthConfig
from pyminuteman.health.targets import permitted, suits, target_of
from pyminuteman.ipvs import Protocol
from pyminuteman.testing.simulation.seeds import seeded
from pyminuteman.vips.check_document import read_check
from pyminuteman.vips.model import Backend, BackendKey

HOST = "10.0.0.1"
CONTAINER = Backend(HOST, 8080, agent=HOST, local=BackendKey("172.17.0.2", 80))
TCP, UDP, SCTP = Protocol.TCP, Protocol.UDP, Protocol.SCTP


def target(description: Any, protocol: Protocol = TCP, own: tuple[str, ...] = (), backend: Backend = CONTAINER) -> Target:
    return target_of(read_check(description, ()), HealthConfig(fall=7, concurrency=2), backend, protocol, own)


@pytest.mark.parametrize(
    ("description", "protocol", "check"),
    [
        ("syn", TCP, TCPCheck(HOST, 8080, half_open=True)),
        ("tcp", TCP, TCPCheck(HOST, 8080)),
        ({"kind": "tcp", "send": "PING"}, TCP, StreamCheck(HOST, 8080, b"PING", None)),
        ({"kind": "tcp", "expect": "220"}, TCP, StreamCheck(HOST, 8080, b"", b"220")),
        ({"kind": "udp", "send": "?"}, UDP, DatagramCheck(HOST, 8080, b"?", None, wait_seconds=0.5)),
        ({"kind": "dns", "name": "a.test", "type": "A"}, UDP, DNSCheck(HOST, 8080, "a.test", "A", over_tcp=False)),
        ({"kind": "dns", "name": "a.test", "type": "A"}, TCP, DNSCheck(HOST, 8080, "a.test", "A", over_tcp=True)),
        ({"kind": "exec", "command": ["/bin/up", "{address}:{port}"]}, UDP, CommandCheck(["/bin/up", f"{HOST}:8080"])),
        (
            {"kind": "http", "path": "/up", "host": "web", "expect": "ok"},
            TCP,
            HTTPCheck(address=HOST, port=8080, path="/up", host="web", expect=b"ok"),
        ),
    ],
)
def test_a_description_becomes_its_check(description: Any, protocol: Protocol, check: object) -> None:
    assert target(description, protocol, own=(HOST,)).check == check


def test_the_numbers_of_a_check_replace_only_those_defaults() -> None:
    policy = target({"kind": "tcp", "rise": 1}).policy
    assert (policy.rise, policy.fall, policy.trusts_first_failure) == (1, 7, True)


def started(keys: dict[str, Any], **defaults: Any) -> Hysteresis:
    """The state of a check with these keys, before its first result."""
    check = read_check({"kind": "tcp", **keys}, ())
    return Hysteresis(target_of(check, HealthConfig(jitter=0, **defaults), CONTAINER, TCP).policy, seeded("checks", 1), 0.0)


@pytest.mark.parametrize(
    ("keys", "up", "down"),
    [
        ({}, 0.5, 0.5),
        ({"fall": 3}, 0.5, 0.5),
        ({"rise": 3}, 4, 0.5),
        ({"fast_interval": "1s"}, 1, 1),
        ({"rise": 3, "fast_interval": "1s"}, 1, 1),
        ({"fast_interval": "9s"}, 9, 9),
    ],
)
def test_the_keys_of_a_check_decide_how_far_apart_its_counted_results_are(keys: dict[str, Any], up: float, down: float) -> None:
    state = started(keys, interval_seconds=4, rise=3)
    assert state.due <= 0.5
    assert state.policy.longest_detection_seconds == 4 + 1 + 2 * (down + 1)
    state.postpone(0.0)  # the first check was void
    waits = [state.due]
    for result in "+++---+++":
        state.record(result == "+", 0.0)
        waits.append(state.due)
    assert waits == [0.5, up, up, 4, down, down, 4, up, up, 4]


@pytest.mark.parametrize(
    ("keys", "results", "is_healthy"),
    [({"rise": 30}, "++--", True), ({"rise": 30}, "++---", False), ({"rise": 30}, "-", False), ({}, "+-", False)],
)
def test_a_lapse_during_a_long_first_rise_needs_fall_failures(keys: dict[str, Any], results: str, is_healthy: bool) -> None:
    state = started(keys)
    for result in results:
        state.record(result == "+", 0.0)
    assert state.healthy == is_healthy


@pytest.mark.parametrize(
    ("description", "protocols"),
    [
        ("syn", {TCP}),
        ("http:/", {TCP}),
        ({"kind": "udp", "send": "?"}, {UDP}),
        ({"kind": "dns", "name": "a.test"}, {TCP, UDP}),
        ("exec:/bin/up", {TCP, UDP, SCTP}),
        ({"kind": "tcp", "port": 81}, {TCP, UDP, SCTP}),
    ],
)
def test_which_protocols_a_default_check_applies_to(description: Any, protocols: set[Protocol]) -> None:
    assert {protocol for protocol in (TCP, UDP, SCTP) if suits(read_check(description, ()), protocol)} == protocols


@pytest.mark.parametrize("kind", ["tcp", "https"])
def test_equal_descriptions_give_equal_targets_so_that_a_running_check_goes_on(kind: str) -> None:
    assert len({target({"kind": kind, "port": port}) for port in (81, 81, 82)}) == 2


def test_a_guarded_port_may_be_checked_in_a_container_but_not_on_a_host() -> None:
    def is_permitted(one: Target, guarded: int = 22, hosts: tuple[str, ...] = ()) -> bool:
        return permitted(one, {guarded}, hosts) is one

    ssh, hostless = {"kind": "tcp", "port": 22}, replace(CONTAINER, agent="", local=None)
    assert is_permitted(target(ssh, own=(HOST,)), hosts=(HOST,))
    assert not is_permitted(target(ssh))
    assert is_permitted(target(ssh), guarded=23)
    assert is_permitted(target(ssh, backend=hostless))
    assert not is_permitted(target(ssh, backend=hostless), hosts=(HOST,))


@pytest.mark.parametrize(
    "description",
    [{"kind": "tcp", "send": "hunter2"}, {"kind": "udp", "send": "hunter2"}, {"kind": "https", "path": "/?token=hunter2"}],
)
def test_what_a_check_sends_is_not_in_its_repr(description: Any) -> None:
    assert "hunter2" not in repr(target(description))
