"""What masquerading does to low source ports, and what the guard does to SCTP's heartbeats."""

import re
import socket
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.sites.every_path import (
    HOST,
    INNER_SERVER,
    OUTSIDE,
    REAL_SERVER,
    VIPS,
    SetUp,
    Site,
    Vip,
    Way,
    address_of,
    ask,
)
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = [pytest.mark.kernel, pytest.mark.iptables]

DEVICES = 700
"""More than the low ports that the kernel chooses from by itself."""


@pytest.fixture(scope="module")
def site(packet_filter: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with ExitStack() as stack:
        made = Site(SetUp("floating", guard=True, masquerade="auto"), tmp_path_factory.mktemp(packet_filter), stack)
        made.ip(OUTSIDE, ["route add local 10.70.0.0/16 dev lo", "route add local fd70::/64 dev lo"])
        made.start()
        yield made


def vip_of(protocol: str, version: int) -> Vip:
    return next(vip for vip in VIPS if vip[:4] == ("masquerade", protocol, version, "elsewhere"))


def device(number: int, version: int) -> str:
    return f"10.70.{number // 250}.{number % 250 + 1}" if version == 4 else f"fd70::{number + 1:x}"


@pytest.mark.parametrize(("version", "port", "is_through_port"), [(4, 514, False), (6, 123, False), (4, 500, True)])
def test_all_devices_that_send_from_one_port_are_heard(site: Site, version: int, port: int, is_through_port: bool) -> None:
    way = Way("outside", vip_of("udp", version), is_through_port)
    for first in range(0, DEVICES, 50):  # no more than the server's buffer holds
        ends = [site.connect(way, (device(number, version), port)) for number in range(first, first + 50)]
        assert set(ask(ends).values()) == {str(way.vip.port)}, f"after {first} devices"
        for end in ends:
            end.close()


@pytest.mark.parametrize(("protocol", "port"), [("tcp", 513), ("tcp", 900), ("udp", 900)])
def test_clients_that_chose_the_same_privileged_port_keep_a_privileged_one(site: Site, protocol: str, port: int) -> None:
    way = Way("outside", vip_of(protocol, 4))
    ends = [site.connect(way, (device(number, 4), port)) for number in range(10)]
    assert set(ask(ends).values()) == {str(way.vip.port)}
    with site.cluster.namespaces.inside(HOST):
        flows = Path("/proc/thread-self/net/nf_conntrack").read_text()
    seen = re.findall(
        rf"{protocol} .* sport={port} dport={way.vip.port} src={address_of(INNER_SERVER, 4)} .* dport=(\d+)", flows
    )
    assert len(set(seen)) == len(ends)
    assert max(map(int, seen)) < 1024


@pytest.mark.parametrize("version", [4, 6])
def test_an_sctp_vip_resets_no_association_with_a_peer_that_has_its_address(site: Site, version: int) -> None:
    """The peer is unbound, so it lists the VIP's address as one of its own. This host then sends heartbeats there."""
    site.sysctl(HOST, "net.sctp.rto_min=100", "net.sctp.rto_initial=100")
    port = vip_of("sctp", version).port

    def control_chunks() -> int:
        with site.cluster.namespaces.inside(HOST):
            return int(re.search(r"SctpOutCtrlChunks\s+(\d+)", Path("/proc/thread-self/net/sctp/snmp").read_text())[1])

    with site.new_socket(REAL_SERVER, "sctp", version) as server:
        if version == 6:
            server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        server.bind(("", port))
        server.listen()
        server.settimeout(PATIENCE_SECONDS)
        client = site.connect_to("host", "sctp", (address_of(REAL_SERVER, version), port))
        with server.accept()[0] as accepted:
            before = control_chunks()
            until(lambda: control_chunks() >= before + 2, "the host has sent heartbeats")
            accepted.send(b"open")
            assert ask([client]) == {client: "open"}
        client.close()
