"""Floating addresses among other machines and programs, and on a LAN of IPv6. Each test has two nodes of its own."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from tests.support.lan import CLIENTS, DEVICE, Lan, mac_of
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


def arp_settings(lan: Lan, node: int, device: str = DEVICE) -> list[str]:
    return [lan.sysctl(node, f"ipv4/conf/{device}/{key}") for key in ("arp_ignore", "arp_announce")]


def add_twin(lan: Lan, node: int) -> None:
    """Give a node a second device on the LAN. By default, Linux answers ARP there for the node's VIPs too."""
    mac = "02:00:00:00:01:01"
    lan.hosts[mac] = node
    peer = f"peer name twin address {mac} netns {lan.namespace(node)}"
    lan.ip("switch", f"link add port-twin type veth {peer}", "link set port-twin master main up")
    lan.ip(node, "link set twin up", f"address add {lan.on_lan(50)}/24 dev twin")


def test_ipv6_from_a_stranger_to_a_death_and_a_split(tmp_path: Path) -> None:
    with Lan(tmp_path, 2, ipv6=True, gossip_on_lan=True) as lan:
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

        with lan.split_off(holder, "near"):
            lan.until(lambda: lan.cached("far") != holder, "the other side has a holder")
            lan.until(lambda: all(map(lan.greeting, CLIENTS)), "both clients are served")
        lan.wait_until_calm()


def test_addresses_of_others_are_left_alone_until_they_are_free(tmp_path: Path) -> None:
    with Lan(tmp_path, 2, gossip_on_lan=True) as lan:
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

        with lan.silenced(*([1, "twin"] if holder == 1 else [0])):
            for address in (strangers, keepaliveds):
                lan.wait_for_holder(lan.others(holder), address)


def test_a_host_is_changed_only_with_the_key_and_doctor_undoes_it(tmp_path: Path) -> None:
    with Lan(tmp_path, 2) as lan:
        add_twin(lan, 0)
        lan.configure(0, floating(lan.floating))
        lan.configure(1, "")
        lan.say(lan.vip())
        lan.cluster.start(lan.nodes)
        lan.wait_for_holder([0])
        assert [arp_settings(lan, 0, device) for device in (DEVICE, "twin", "eth0")] == [["3", "2"], ["3", "2"], ["0", "0"]]

        lan.until(lambda: lan.floating in str(lan.status(1)["problems"]), "the other node says that it refuses the VIP")
        assert lan.greeting(1, seconds=PATIENCE_SECONDS)[1] == lan.second_address(0)  # as an outside client
        assert arp_settings(lan, 1) == ["0", "0"]
        assert lan.floating not in lan.run(1, "ip address")
        assert lan.run(1, "tail -n +2 /proc/net/packet") == ""

        lan.stop(0)
        lan.run(0, f"{sys.executable} -m pyminuteman doctor --undo --config {lan.cluster.directory(0)}/config.toml")
        assert [arp_settings(lan, 0, device) for device in (DEVICE, "twin")] == [["0", "0"], ["0", "0"]]
        assert lan.answerers() == set()
