"""A program that holds a floating address, on each packet filter.

The node runs in the test's own process, and one other namespace is the switch, the client and the backend.
"""

import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from pyminuteman import VIP, Backend, open_node
from pyminuteman.node.node import BlockingNode
from tests.support.cluster import owned_namespaces
from tests.support.cluster.owned_namespaces import run_command, run_lines, thread_inside
from tests.support.lan import DEVICE, Greeter, Observer, mac_of
from tests.support.packet_filters import require_nftables
from tests.support.patience import PATIENT_NODE
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

FLOATING, NODE, PEER, OUTSIDE = "192.0.2.10", "192.0.2.1", "192.0.2.2", "192.0.2.103"
SECONDS = 240
WALLS = {
    "nft": "nft 'table inet wall { chain input { type filter hook input priority 0; iifname lan0 tcp dport 80 drop; }; }'",
    "iptables": "iptables -w -A INPUT -i lan0 -p tcp --dport 80 -j DROP",
}
PEER_PROGRAM = """
import sys
from pyminuteman import VIP, Backend, open_node

with open_node(**{arguments!r}) as node:
    node.set_vips([VIP.tcp({floating!r}, 80, [Backend({backend!r}, 8080)])], timeout_seconds={seconds})
    sys.stdin.read()
"""


def plug_in(number: int, address: str, switch: str) -> None:
    """Put the caller's namespace on the LAN."""
    link = f"link add {DEVICE} address {mac_of(number)} up type veth peer name port{number} netns {switch}"
    run_lines([link, f"address add {address}/24 dev {DEVICE}", "link set lo up"])
    run_lines([f"link set port{number} master {DEVICE} up"], namespace=switch)
    Path("/proc/sys/net/ipv4/ip_forward").write_text("1")


@pytest.fixture
def outside() -> Iterator[str]:
    name = f"{owned_namespaces.unused_stem()}-outside"
    run_lines([f"netns add {name}"])
    try:
        bridge = f"link add {DEVICE} address {mac_of('observer')} up type bridge"
        run_lines([bridge, f"address add {OUTSIDE}/24 dev {DEVICE}"], namespace=name)
        plug_in(0, NODE, name)
        yield name
    finally:
        owned_namespaces.delete([name])


@contextmanager
def running_peer(switch: str, arguments: dict[str, Any]) -> Iterator[None]:
    """A second node, which has the VIP. It needs a process of its own, because trio's threads keep their first namespace."""
    name = f"{switch}-peer"
    program = PEER_PROGRAM.format(arguments=arguments, floating=FLOATING, backend=OUTSIDE, seconds=SECONDS)
    run_lines([f"netns add {name}"])
    with ExitStack() as stack:
        stack.callback(owned_namespaces.delete, [name])
        with thread_inside(name):
            plug_in(1, PEER, switch)
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE))
        stack.callback(process.kill)
        yield


def greeting(namespace: str, address: str, port: int) -> str:
    with suppress(OSError), thread_inside(namespace), socket.create_connection((address, port), 2) as connection:
        return connection.recv(100).decode()
    return ""


def assert_wall_is_reported(node: BlockingNode, engine: str) -> None:
    run_command(["sh", "-c", WALLS[engine]])
    problem = f"this node holds {FLOATING}, but outside clients may not be served: the firewall drops connections"
    until(lambda: problem in str(node.status().problems), lambda: str(node.status().problems), SECONDS)


@pytest.mark.usefixtures("iptables_legacy")
def test_outside_clients_reach_the_vip_and_no_other_port_on_iptables(tmp_path: Path, outside: str) -> None:
    with thread_inside(outside):
        backend, observer = Greeter("backend", OUTSIDE, 8080), Observer(ipv6=False)
    own = Greeter("own", "0.0.0.0", 22)  # noqa: S104 - in the test's own namespace
    settings = {"host": {"floating": [FLOATING], "masquerade": "iptables"}}
    with closing(backend), closing(observer), closing(own):
        with open_node(state_directory=tmp_path, settings=settings, leave_at_end=True) as node:
            node.set_vips([VIP.tcp(FLOATING, 80, [Backend(OUTSIDE, 8080)])], timeout_seconds=SECONDS)
            until(lambda: greeting(outside, FLOATING, 80) == f"backend {NODE}", lambda: str(node.status().problems), SECONDS)
            assert observer.ask(FLOATING) == {mac_of(0)}
            until(lambda: greeting(outside, NODE, 22), "the host's own port is open at its own address")
            assert not greeting(outside, FLOATING, 22)
            assert_wall_is_reported(node, "iptables")
        assert observer.ask(FLOATING) == set()


def test_a_standby_takes_over_and_opens_no_other_port_on_nftables(tmp_path: Path, outside: str) -> None:
    require_nftables()

    def arguments(address: str) -> dict[str, Any]:
        settings = {"host": {"floating": [FLOATING], "masquerade": "nft"}, "cluster": {"insecure": True}, **PATIENT_NODE}
        place = {"bind": f"{address}:61420", "contacts": [f"{PEER}:61420"], "state_directory": str(tmp_path / address)}
        return {"name": address, "settings": settings, **place}

    with thread_inside(outside):
        backend, observer = Greeter("backend", OUTSIDE, 8080), Observer(ipv6=False)
    own = Greeter("own", "0.0.0.0", 22)  # noqa: S104 - in the test's own namespace
    with closing(backend), closing(observer), closing(own), running_peer(outside, arguments(PEER)):
        until(lambda: greeting(outside, FLOATING, 80) == f"backend {PEER}", "the peer serves the client", SECONDS)
        with open_node(**arguments(NODE), leave_at_end=True) as node:

            def state() -> str:
                return f"{node.status().floating} {node.status().problems}"

            until(lambda: any(address.holder and address.standbys for address in node.status().floating), state, SECONDS)
            until(lambda: FLOATING in run_command(["ip", "route", "show", "table", "local"]), state, SECONDS)
            assert observer.ask(FLOATING) == {mac_of(1)}

            # Only an announcement can now lead the client to the new holder.
            with thread_inside(outside):
                Path(f"/proc/sys/net/ipv4/neigh/{DEVICE}/delay_first_probe_time").write_text("3600")
            run_lines(["link set port1 nomaster"], namespace=outside)
            until(lambda: greeting(outside, FLOATING, 80) == f"backend {NODE}", state, SECONDS)
            assert observer.ask(FLOATING) == {mac_of(0)}
            until(lambda: greeting(outside, NODE, 22), "the host's own port is open at its own address")
            assert not greeting(outside, FLOATING, 22)
            assert_wall_is_reported(node, "nft")
        assert observer.ask(FLOATING) == set()
