"""Floating addresses among other machines and programs, and on LANs of other kinds. Each test has two nodes of its own."""

import json
import sys
import time
from pathlib import Path

import pytest

from pyminuteman.api.client import DaemonClient
from tests.support.lan import CLIENTS, DEVICE, Lan, mac_of, place
from tests.support.network_manager import manage_device
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel

KEEPALIVED = """
vrrp_instance web {{
    state MASTER
    interface {device}
    virtual_router_id 1
    priority 255
    virtual_ipaddress {{
        {address}
    }}
}}
"""


def floating(*addresses: str) -> str:
    return f"host.floating = {json.dumps(addresses)}"


def add_twin(lan: Lan, node: int) -> None:
    """Give a node a second device on the LAN. By default, Linux answers ARP there for the node's VIPs too."""
    lan.plug_in(node, "twin")
    lan.ip(node, "link set twin up", f"address add {lan.on_lan(50)}/24 dev twin")


def test_ipv6_from_a_stranger_to_a_death_and_a_split(tmp_path: Path) -> None:
    with Lan(tmp_path, 2, ipv6=True) as lan, lan.serving(lan.nodes, 8080):
        address = f"{lan.with_prefix(lan.floating)} dev {DEVICE}"
        lan.ip("stranger", f"address add {address}")
        lan.start(floating(lan.floating), lan.vip())
        lan.wait_for_problem(0, f"the machine {mac_of('stranger')} on {DEVICE} answers for it")
        assert lan.answerers() == {"stranger"}
        lan.ip("stranger", f"address delete {address}")
        holder = lan.wait_until_calm()
        lan.assert_closed(22)

        with lan.dead(holder):
            holder = lan.wait_for_holder(lan.others(holder))
        with lan.staying(holder):
            lan.wait_until_calm()

        lan.say(lan.vip(backends=[lan.address(node) for node in lan.nodes]))  # so that each side has a backend
        with lan.split_off(holder, "near"):
            lan.until(lambda: lan.cached("far") != holder, "the other side has a holder")
            lan.until(lambda: all(map(lan.greeting, CLIENTS)), "both clients are served")
        lan.wait_until_calm()


def test_addresses_of_others_are_left_alone_until_they_are_free(tmp_path: Path) -> None:
    with Lan(tmp_path, 2) as lan:
        strangers, keepaliveds, astray = lan.floating, lan.on_lan(11), "198.51.100.10"
        add_twin(lan, 1)
        lan.ip("stranger", f"address add {strangers}/24 dev {DEVICE}")
        (tmp_path / "keepalived.conf").write_text(KEEPALIVED.format(device=DEVICE, address=keepaliveds))
        files = [f"--use-file={tmp_path}/keepalived.conf", f"--pid={tmp_path}/main.pid", f"--vrrp_pid={tmp_path}/vrrp.pid"]
        keepalived = lan.cluster.namespaces.start(0, [tool("keepalived"), "--dont-fork", "--vrrp", *files])
        lan.until(lambda: lan.answerers(keepaliveds) == {0}, "keepalived has its address")
        lan.start(floating(strangers, keepaliveds, astray), lan.vip(strangers) + lan.vip(keepaliveds))

        for node in lan.nodes:
            lan.wait_for_problem(node, f"no node takes {strangers}", mac_of("stranger"))
            lan.wait_for_problem(node, f"no node takes {keepaliveds}", "another program has given it to")
            lan.wait_for_problem(node, f"cannot hold {astray}: no Ethernet device of this host has an address in its subnet")
        with lan.serving(["stranger", 0], 22):
            for client in ("near", *lan.nodes):
                assert lan.greeting(client, strangers, 22, PATIENCE_SECONDS)[:1] == ["stranger"]
                assert lan.greeting(client, keepaliveds, 22, PATIENCE_SECONDS)[:1] == ["0"]
        assert (lan.answerers(strangers), lan.answerers(keepaliveds)) == ({"stranger"}, {0})
        assert "valid_lft forever" in lan.run(0, f"ip -oneline address show dev {DEVICE} to {keepaliveds}")

        lan.ip("stranger", f"address delete {strangers}/24 dev {DEVICE}")
        lan.wait_for_holder(address=strangers)
        keepalived.terminate()
        keepalived.wait(PATIENCE_SECONDS)
        holder = lan.wait_for_holder(address=keepaliveds)
        lan.assert_closed(22, keepaliveds)

        with lan.silenced(*([1, "twin1"] if holder == 1 else [0])):
            for address in (strangers, keepaliveds):
                lan.wait_for_holder(lan.others(holder), address)


def test_an_address_that_another_program_gives_up_is_guarded_before_it_is_taken(tmp_path: Path) -> None:
    with Lan(tmp_path, 1) as lan:
        lan.start(floating(lan.floating), lan.vip())
        lan.wait_for_holder()
        lan.ip(0, f"address add {lan.floating}/25 dev {DEVICE}")
        lan.wait_for_problem(0, f"no node takes {lan.floating}", "another program has given it to")
        with lan.serving([0], 22):
            lan.run(0, "nft add table inet other")  # any change of the packet filter makes the daemon look at its rules
            lan.until(lambda: lan.greeting("near", lan.floating, 22), "the other program's address is not guarded")
            time.sleep(3)  # the daemon's own change causes one more look, which must not be what brings the guard back
            lan.ip(0, f"address delete {lan.floating}/25 dev {DEVICE}")
            lan.until(lambda: lan.answerers() == {0}, "the node has taken the address")
            assert not lan.greeting("near", lan.floating, 22, seconds=0.5)
        lan.wait_for_holder()


def test_a_host_is_changed_only_with_the_key_and_doctor_undoes_it(tmp_path: Path) -> None:
    with Lan(tmp_path, 2) as lan:
        add_twin(lan, 0)
        lan.ip(0, "link add br0 up type bridge", "link add strict up type bridge")
        lan.sysctl(0, "ipv4/conf/strict/arp_ignore", 2)
        devices = DEVICE, "twin", "br0", "strict"
        lan.configure(0, floating(lan.floating))
        lan.configure(1, "")
        lan.say(lan.vip())
        lan.cluster.start(lan.nodes)
        lan.wait_for_holder([0])
        assert [lan.arp_settings(0, device) for device in devices] == [(3, 2), (3, 2), (1, 2), (2, 2)]
        container = lan.add_container(0, "10.9.0.2")
        lan.until(lambda: lan.arp_settings(0, container) == (3, 2), "a new device has the settings too")

        lan.until(lambda: lan.floating in str(lan.status(1)["problems"]), "the other node says that it refuses the VIP")
        assert lan.greeting(1, seconds=PATIENCE_SECONDS)[1] == lan.address(0)  # as an outside client
        assert lan.arp_settings(1) == (0, 0)
        assert lan.floating not in lan.run(1, "ip address; ip route show table local")
        assert lan.run(1, "tail -n +2 /proc/net/packet") == ""

        lan.stop(0)
        lan.run(0, f"{sys.executable} -m pyminuteman doctor --undo --config {lan.cluster.directory(0)}/config.toml")
        assert [lan.arp_settings(0, device) for device in devices] == [(0, 0), (0, 0), (0, 0), (2, 0)]
        assert lan.arp_settings(0, container) == (0, 0)
        assert lan.floating not in lan.run(0, "ip address; ip route show table local")
        assert lan.answerers() == set()


def test_network_manager_brings_the_holders_own_address_back_after_a_pulled_cable(tmp_path: Path) -> None:
    """NetworkManager gives a device up for good if it finds an address there that it has not configured."""
    with Lan(tmp_path, 2) as lan:
        manage_device(lan, 0, tmp_path / "network-manager")
        lan.say(lan.vip())
        for node in lan.nodes:
            lan.configure(node, floating(lan.floating))
            lan.cluster.start([node])
            lan.wait_for_holder([0])
        assert lan.wait_until_calm() == 0

        with lan.unplugged(0):
            lan.wait_for_holder([1])
            lan.until(lambda: lan.address(0) not in lan.lan_addresses(0), "NetworkManager stops waiting for the carrier")
            time.sleep(2)  # a holder would put its lease back in this time
        with lan.staying(1):
            lan.until(lambda: lan.lan_addresses(0) == {lan.address(0)}, "the host has its own address again")
            lan.wait_until_calm()
        with lan.drained(1):
            lan.wait_for_holder([0])


def test_patient_standbys_wait_out_a_pause_but_not_a_death(tmp_path: Path) -> None:
    with Lan(tmp_path, 2) as lan:
        lan.start(f"{floating(lan.floating)}\nhost.floating_wait_seconds = 4", lan.vip())
        holder = lan.wait_until_calm()
        with lan.staying(holder):
            with lan.frozen(holder), lan.silenced(holder):  # as when a virtual machine stands still for a snapshot
                time.sleep(1.5)
            lan.wait_until_calm()
        with lan.dead(holder):
            lan.wait_for_holder(lan.others(holder))


def test_the_lan_decides_while_gossip_and_backends_have_a_second_network(tmp_path: Path) -> None:
    with Lan(tmp_path, 2, second_network=True) as lan:
        lan.start(floating(lan.floating), lan.vip())
        first = lan.wait_until_calm()
        (second,) = lan.others(first)
        assert lan.greeting("far", seconds=PATIENCE_SECONDS)[1] == lan.second_address(first)

        with lan.silenced(first):
            lan.wait_for_holder([second])
            lan.wait_for_problem(second, f"{lan.floating} has 2 holders")
        assert lan.wait_until_calm() == second

        lan.sysctl(second, "ipv4/conf/eth0/forwarding", 0)  # the backends' replies arrive there
        lan.wait_for_holder([first])
        lan.wait_for_problem(second, "net.ipv4.conf.eth0.forwarding is 0. Type: ")


def test_the_drain_of_an_ipv6_holder_finishes_and_resets_its_clients(tmp_path):
    with Lan(tmp_path, 2, ipv6=True) as lan:
        lan.start(floating(lan.floating), lan.vip())
        holder = lan.wait_until_calm()
        with lan.connect("near") as client, DaemonClient(lan.cluster.socket(holder), timeout_seconds=PATIENCE_SECONDS) as api:
            backend = client.recv(100).decode().split()[0]
            api.drain(backend=place(backend, 8080))
            with lan.drained(holder):
                with pytest.raises(ConnectionResetError):
                    client.recv(100)
                api.wait_drained(backend=place(backend, 8080), timeout_seconds=30)
