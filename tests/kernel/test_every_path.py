"""Sends traffic through every combination of a host's set-up, a kind of VIP, a client and a backend.

Each path works, or it is in :data:`LIMITS` and does not. A new rule of the packet filter, or a new setting of ``[host]``,
extends this table.
"""

import re
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.forwarding import MASQUERADE
from tests.support.sites.every_path import CLOSED_PORT, OUTSIDE, PROTOCOLS, SILENCE, VERSIONS, SetUp, Site, Way, address_of, ask

SET_UPS = [
    *(SetUp(*choice) for choice in product(("address", "route", "floating"), (True, False), ("auto", "none"))),
    *(SetUp(*choice) for choice in product(("holder", "standby"), [False], ("auto", "none"))),
    SetUp("address", guard=True, masquerade="tracked"),
    *(SetUp("address", guard=True, masquerade="auto", network=network) for network in ("two", "lo", "tunnel")),
    *(SetUp(announce, guard=True, masquerade="auto", has_ranges=True) for announce in ("address", "route", "floating")),
    *(SetUp(announce, guard=False, masquerade="auto", has_ranges=True) for announce in ("holder", "standby")),
    SetUp("address", guard=True, masquerade="none", has_ranges=True),
]
_GRACE_SECONDS = 1.2
"""How long a connection that must not work gets beyond all those that do. It includes one retransmission."""


class Limit(NamedTuple):
    """Paths that do not work, and the words of the manual that say so.

    ``cells`` has the values that such a path has. It may have any value in the other columns.
    """

    page: str
    words: str
    cells: Mapping[str, str]

    def covers(self, row: Mapping[str, str]) -> bool:
        return all(row[column] in values.split() for column, values in self.cells.items())


_ROUTING, _DOCTOR = "how-to/direct-routing.md", "doctor.md"
_ROUTED = {"forward": "route tunnel"}
_DIRECTOR = {"announce": "address route floating holder"}
LIMITS = [
    Limit(_ROUTING, "A director's own programs cannot use a routed VIP",
          _ROUTED | _DIRECTOR | {"client": "host", "backend": "elsewhere container", "source": "vip"}),
    Limit(_ROUTING, "With IPv4, that holds whatever their address",
          _ROUTED | _DIRECTOR | {"client": "host", "backend": "elsewhere container", "version": "4"}),
    Limit(_ROUTING, "and for the director's containers too",
          _ROUTED | {"client": "container", "backend": "elsewhere", "version": "4"}),
    Limit(_ROUTING, "a server cannot be a container on a director's bridge",
          _ROUTED | {"client": "outside", "backend": "container", "version": "4"}),
    Limit(_ROUTING, "cannot reach a server on the standby itself through a routed VIP",
          _ROUTED | {"announce": "standby", "backend": "host"}),
    Limit(_ROUTING, 'With iptables or `masquerade = "none"`, that holds for any VIP',
          {"announce": "standby", "backend": "host", "door": "vip", "masquerade": "iptables none"}),
    Limit(_DOCTOR, "A container cannot reach a backend on its own bridge",
          {"masquerade": "none tracked", "forward": "masquerade", "client": "container", "backend": "container"}),
    Limit(_DOCTOR, "With iptables, the guard rejects the replies to the host's own programs",
          {"masquerade": "none", "guard": "iptables", "client": "host", "source": "vip"}),
]  # fmt: skip


def row_of(set_up: SetUp, tool: str, way: Way) -> dict[str, str]:
    """A path as the columns of the table. ``source`` says where a program of the host would connect from."""
    vip = way.vip
    has_own_source = way.is_through_port or vip.protocol == "sctp" or (set_up.announce, vip.version) == ("route", 6)
    if set_up.has_ranges and set_up.masquerade == "auto" and set_up.announce in {"address", "route"}:
        has_own_source |= vip.version == 4  # the host has no free IPv6 address
    return {
        "announce": set_up.announce,
        "guard": tool if set_up.guard else "off",
        "masquerade": tool if set_up.masquerade == "auto" else set_up.masquerade,
        "forward": vip.forward,
        "protocol": vip.protocol,
        "version": str(vip.version),
        "backend": vip.backend,
        "client": way.client,
        "door": "port" if way.is_through_port else "vip",
        "source": "own" if has_own_source else "vip",
    }


def assert_answers(site: Site, connections: Mapping[Way, socket.socket], when: str) -> None:
    answers = ask(connections.values())
    wrong = [
        f"{way}: {answers[end]}{site.traces_of(end)}" for way, end in connections.items() if answers[end] != str(way.vip.port)
    ]
    assert not wrong, f"{when}, {len(wrong)} of {len(connections)} paths fail:\n" + "\n".join(wrong)


def assert_sources_are_those_of_direct_connections(site: Site, when: str) -> None:
    vips = [vip for vip in site.vips if vip.forward == MASQUERADE and vip.protocol != "sctp"]
    balanced = {vip: site.connect(Way("host", vip)) for vip in vips}
    direct = {vip: site.connect_to("host", vip.protocol, site.backend_of(vip)) for vip in vips}
    seen = ask([*balanced.values(), *direct.values()], question=b"@")
    assert {vip: seen[end] for vip, end in balanced.items()} == {vip: seen[end] for vip, end in direct.items()}, when
    for end in seen:
        end.close()


def assert_addresses_that_servers_see_of_outsiders(site: Site, tool: str) -> None:
    """A server on another node needs a second daemon, and is in test_kept_clients.py."""
    vips = [vip for vip in site.vips if vip.forward == MASQUERADE and vip.protocol != "sctp"]
    ways = [Way("outside", vip, is_through_port) for vip in vips for is_through_port in {False, bool(vip.host_port)}]
    keeps_for_containers = site.set_up.announce == "floating" and tool == "nft"

    def should_see_client(way: Way) -> bool:
        if site.set_up.masquerade != "auto" or way.vip.backend == "host":
            return True
        return keeps_for_containers and way.vip.backend == "container" and not way.is_through_port

    ends = {way: site.connect(way) for way in ways}
    seen = ask(ends.values(), question=b"@")
    sees_client = {str(way): seen[end] == address_of(OUTSIDE, way.vip.version) for way, end in ends.items()}
    assert sees_client == {str(way): should_see_client(way) for way in ways}
    for end in seen:
        end.close()


def assert_servers_are_heard_after_a_restart_of_the_tunnel(site: Site, connections: Mapping[Way, socket.socket]) -> None:
    """A client that spoke first would get a new entry of conntrack, and hide the loss of the old one."""
    vips = {vip for vip in site.vips if (vip.forward, vip.backend) == (MASQUERADE, "elsewhere") and vip.protocol != "sctp"}
    waiting = {way: end for way, end in connections.items() if way.vip in vips}
    site.restart_tunnel()
    site.servers.speak_first({vip.port for vip in vips})
    heard = ask(waiting.values(), question=b"")
    assert [str(way) for way, end in waiting.items() if heard[end] != str(way.vip.port)] == []


def try_every_path(site: Site, is_limit: Callable[[Way], bool], problems: list[str], when: str) -> dict[Way, socket.socket]:
    """Return the connections of the paths that work."""
    working = {way: site.connect(way) for way in site.ways() if not is_limit(way)}
    assert_answers(site, working, when)
    if site.set_up.network != "lan":
        assert_sources_are_those_of_direct_connections(site, when)
    assert [problem["text"].partition(":")[0] for problem in site.status()["problems"]] == problems, when

    limited = {way: site.connect(way) for way in site.ways() if is_limit(way)}
    doors = [] if site.set_up.announce == "standby" else product(site.clients(), PROTOCOLS, VERSIONS)
    to_closed_port = {door: site.connect_to_closed_port(*door) for door in doors}
    if not site.set_up.guard:
        assert set(ask(to_closed_port.values()).values()) <= {str(CLOSED_PORT)}, f"{when}, the host's port is closed"
        to_closed_port = {}
    answers = ask([*limited.values(), *to_closed_port.values()], _GRACE_SECONDS)
    assert [str(way) for way, end in limited.items() if answers[end].isdigit()] == [], f"{when}, these are no limit"
    for door, end in to_closed_port.items():
        assert answers[end] in {"ConnectionRefusedError", SILENCE}, f"{when}, the host's port is open for {door}"
    for end in answers:
        end.close()
    return working


@pytest.mark.kernel
@pytest.mark.iptables
@pytest.mark.parametrize("set_up", SET_UPS, ids=str)
def test_each_path_works_or_is_a_limit(set_up: SetUp, packet_filter: str, tmp_path: Path) -> None:
    def is_limit(way: Way) -> bool:
        return any(limit.covers(row_of(set_up, packet_filter, way)) for limit in LIMITS)

    problems = [] if packet_filter == "nft" else ["nftables"]  # the program is missing
    if packet_filter == "iptables" and set_up.masquerade == "auto" and not set_up.has_ranges:
        problems.append("shared backends")  # each port of the host shares them with its VIP
    with ExitStack() as stack:
        site = Site(set_up, tmp_path, stack)
        reroutes = set_up.masquerade == "auto" and packet_filter == "nft"
        if set_up.announce == "standby" and not reroutes:
            # These are a limit. Trying them may leak a reference to the device, and the kernel then loads no further module.
            site.vips = [vip for vip in site.vips if (vip.version, vip.backend) != (6, "host")]
        site.start()
        kept = try_every_path(site, is_limit, problems, "at first")
        if set_up.announce != "standby":
            assert_addresses_that_servers_see_of_outsiders(site, packet_filter)
        if set_up.network == "tunnel":
            assert_servers_are_heard_after_a_restart_of_the_tunnel(site, kept)
        site.stop()
        assert_answers(site, kept, "while the daemon is stopped")
        site.start()
        assert_answers(site, kept, "on open connections after a restart")
        try_every_path(site, is_limit, problems, "after a restart")


@pytest.mark.parametrize("limit", LIMITS, ids=lambda limit: limit.words[:40])
def test_the_manual_states_each_limit(limit: Limit) -> None:
    text = (Path(__file__).parents[2] / "docs" / limit.page).read_text()
    assert limit.words in re.sub(r"\s+", " ", text)
