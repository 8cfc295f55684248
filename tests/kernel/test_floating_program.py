"""A program that holds a floating address, on each packet filter. nftables has IPVS beside it only under `make test-qemu`.

The node runs in the test's own process, and one other namespace is both the client and the backend. Daemons would take minutes
to start in QEMU.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import pytest

from pyminuteman import VIP, Backend, open_node
from pyminuteman.host.filter.firewall import NftEngine
from pyminuteman.host.setup import HostSettings
from pyminuteman.testing import owned_namespaces
from pyminuteman.testing.owned_namespaces import run_command, run_lines, thread_inside
from tests.support.lan import DEVICE, Greeter, Observer, mac_of
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

FLOATING, NODE, OUTSIDE = "192.0.2.10", "192.0.2.1", "192.0.2.103"
SECONDS = 240
WALLS = {
    "nft": "nft 'table inet wall { chain input { type filter hook input priority 0; iifname lan0 tcp dport 80 drop; }; }'",
    "iptables": "iptables-legacy -w -A INPUT -i lan0 -p tcp --dport 80 -j DROP",
}


@pytest.fixture
def outside() -> Iterator[str]:
    name = f"{owned_namespaces.unused_stem()}-outside"
    link = f"link add {DEVICE} address {mac_of(0)} up type veth peer name {DEVICE} address {mac_of('observer')} netns {name}"
    run_lines([f"netns add {name}", link, f"address add {NODE}/24 dev {DEVICE}"])
    try:
        run_lines([f"address add {OUTSIDE}/24 dev {DEVICE}", f"link set {DEVICE} up"], namespace=name)
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        yield name
    finally:
        owned_namespaces.delete([name])


def greeting(namespace: str, address: str, port: int) -> str:
    with suppress(OSError), thread_inside(namespace), socket.create_connection((address, port), 2) as connection:
        return connection.recv(100).decode()
    return ""


@pytest.mark.parametrize("engine", ["iptables", "nft"])
def test_outside_clients_reach_the_vip_and_no_other_port(engine: str, tmp_path: Path, outside: str) -> None:
    if engine == "nft" and (reason := NftEngine().probe(HostSettings().parts)):
        pytest.skip(f"this kernel has no nftables: {reason}")
    with thread_inside(outside):
        backend, observer = Greeter("backend", OUTSIDE, 8080), Observer(ipv6=False)
    own = Greeter("own", "0.0.0.0", 22)  # noqa: S104 - in the test's own namespace
    settings = {"host": {"floating": [FLOATING], "masquerade": engine}}
    with closing(backend), closing(observer), closing(own):
        with open_node(state_directory=tmp_path, settings=settings, leave_at_end=True) as node:
            node.set_vips([VIP.tcp(FLOATING, 80, [Backend(OUTSIDE, 8080)])], timeout_seconds=SECONDS)
            until(lambda: greeting(outside, FLOATING, 80) == f"backend {NODE}", lambda: str(node.status().problems), SECONDS)
            assert observer.ask(FLOATING) == {mac_of(0)}
            until(lambda: greeting(outside, NODE, 22), "the host's own port is open at its own address")
            assert not greeting(outside, FLOATING, 22)

            run_command(["sh", "-c", WALLS[engine]])
            problem = f"this node holds {FLOATING}, but outside clients may not be served: the firewall drops connections"
            until(lambda: problem in str(node.status().problems), lambda: str(node.status().problems), SECONDS)
        assert observer.ask(FLOATING) == set()
