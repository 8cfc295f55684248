"""A VIP without a usable backend refuses a client's first SYN, with each packet filter."""

import contextlib
import signal
import socket
import struct
from collections.abc import Iterator
from errno import ECONNREFUSED

import pytest

from pyminuteman.host.sysctls import write_sysctl
from tests.support.balanced_host import CONTAINER, FIRST, HOST, OUTSIDE, SIZE, VIPS, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.lan import place
from tests.support.waiting import until

pytestmark = [pytest.mark.deterministic, pytest.mark.kernel, pytest.mark.iptables]

CAUSES = {
    "none": "backend = []",
    "weight-0": 'backend = [{ address = "ADDRESS", weight = 0 }]',
    "fails-closed": 'backend = [{ address = "ADDRESS" }]\nwhen_all_fail = "refuse"\ncheck = { kind = "http" }',
}
TOTAL_RETRANSMISSIONS = struct.Struct("100xI")
"""``tcpi_total_retrans`` of ``struct tcp_info``."""


@pytest.fixture(scope="module")
def host(packet_filter: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BalancedHost]:
    settings = {"host.masquerade": packet_filter, "ipvs.managed": "11.0.0.0/8,fd01::/16"}
    with (
        DaemonCluster(SIZE, tmp_path_factory.mktemp("host"), settings=settings, ipv6=True) as cluster,
        contextlib.ExitStack() as stack,
    ):
        made = BalancedHost(cluster, stack)
        with cluster.namespaces.inside(HOST):  # Linux sends another machine only a few ICMP errors in a row
            write_sysctl("net.ipv4.icmp_ratelimit", "0")
            write_sysctl("net.ipv6.icmp.ratelimit", "0")
        cluster.start([HOST])
        cluster.wait_until(lambda: cluster.ask(HOST, "/v1/status"), "the daemon answers", 120)
        yield made


def has_second_chance(host: BalancedHost, engine: str, version: int, port: int) -> bool:
    if engine == "nft":
        return host.has_second_chance(VIPS[version], port)
    program = "iptables" if version == 4 else "ip6tables"
    rules = host.run(HOST, f"{program}-save")
    return f"--ctorigdstport {port} -g MINUTEMAN-RETRY" in rules


def repeats_until_refused(client: socket.socket, vip: tuple[str, int]) -> int:
    with client:
        # An ICMPv6 error that arrives while connect() runs wakes nobody (tcp_v6_err), also with plain IPVS. SO_ERROR shows it.
        client.setblocking(False)
        if client.connect_ex(vip) != ECONNREFUSED:
            until(lambda: client.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == ECONNREFUSED, "it is refused")
        info = client.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, TOTAL_RETRANSMISSIONS.size)
    return int(TOTAL_RETRANSMISSIONS.unpack(info)[0])


@pytest.mark.parametrize("version", [4, 6], ids=["ipv4", "ipv6"])
@pytest.mark.parametrize("cause", CAUSES)
def test_the_first_syn_is_refused(host: BalancedHost, packet_filter: str, version: int, cause: str) -> None:
    vip = VIPS[version], host.new_port()
    backends = CAUSES[cause].replace("ADDRESS", host.address(FIRST, version))
    host.cluster.say(HOST, f'[[vip]]\nlisten = "tcp://{place(*vip)}"\n{backends}\n')
    until(lambda: has_second_chance(host, packet_filter, version, vip[1]), lambda: host.cluster.log(HOST)[-3000:])
    host.cluster.signal(HOST, signal.SIGSTOP)  # so a refusal that waits for the daemon costs a second SYN
    try:
        repeats = [repeats_until_refused(host.socket(node, version), vip) for node in (HOST, CONTAINER, OUTSIDE) * 2]
    finally:
        host.cluster.signal(HOST, signal.SIGCONT)
    assert repeats == [0] * 6
