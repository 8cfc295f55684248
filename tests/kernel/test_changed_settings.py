"""After a change of its settings, a host is like one that has always had the new ones."""

import re
import socket
import subprocess
from collections.abc import Collection, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from pyminuteman.host.floating.arp import ARPKeeper, wrong_arp_settings
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.second_chance.filter import RetryFilter
from pyminuteman.host.second_chance.listener import Listener
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.host.sysctls import read_sysctl, settings
from pyminuteman.ipvs import Destination, IPVSTable, Scope, Service
from tests.support.host_namespaces import Inside
from tests.support.kernel import ip
from tests.support.packet_filters import require_nftables
from tests.support.sites.wired_hosts import serve, wire
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel

STAYING = ("11.0.0.1", "11.0.0.2", "fd01::1", "fd01::2")
DELETED = ("11.0.0.3", "fd01::3")
STICKY = frozenset({"11.0.0.2", "fd01::2", *DELETED})
USUAL = HostSettings()
SETTINGS = {
    "address": USUAL,
    "route": replace(USUAL, announce="route"),
    "renamed": replace(USUAL, device="vips"),
    "renamed route": replace(USUAL, device="vips", announce="route"),
    "none": replace(USUAL, announce="none"),
    "no rules": replace(USUAL, masquerade="none", guard=False, portmap_bypass=False),
    "off": replace(USUAL, announce="none", masquerade="none", portmap_bypass=False, sysctls=False),
}


@pytest.fixture(autouse=True)
def server() -> Iterator[socket.socket]:
    require_nftables()
    with Inside() as backend:
        wire(backend, "b", 5)
        with backend.run(partial(socket.create_server, ("::", 8080), family=socket.AF_INET6, dualstack_ipv6=True)) as door:
            door.settimeout(PATIENCE_SECONDS)
            yield door


def start(host: HostSettings, directory: Path, vips: Collection[str] = STAYING) -> HostSetup:
    desired = {Service.tcp(vip, 80): [Destination("fd05::2" if ":" in vip else "10.5.0.2", 8080)] for vip in vips}
    with HostSetup(host, journal=Journal(directory)) as setup, IPVSTable(scope=Scope.everything()) as table:
        setup.hashed = STICKY
        setup.set_up()
        serve(setup, table, desired)
    return setup


def undo(host: HostSettings, directory: Path) -> None:
    with HostSetup(host, journal=Journal(directory)) as setup:
        setup.undo()


def network() -> set[str]:
    text = subprocess.check_output(["ip", "-o", "-batch", "-"], input="address\nroute show table all\n", text=True)
    lines = {re.sub(r"^\d+: | linkdown", "", line) for line in text.splitlines() if not re.search("fe80:|ff00:", line)}
    return lines | {name for _, name in socket.if_nameindex()}


def rules() -> str:
    return subprocess.check_output([tool("nft"), "list ruleset"], text=True)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("address", "route"),
        ("route", "address"),
        ("address", "renamed"),
        ("route", "renamed route"),
        ("address", "renamed route"),
        ("address", "none"),
        ("route", "none"),
    ],
)
def test_vips_move_with_their_connections_and_leave_nothing(old: str, new: str, server: socket.socket, tmp_path: Path) -> None:
    start(SETTINGS[old], tmp_path, STAYING + DELETED)
    with ExitStack() as stack:
        pairs = []
        for vip in STAYING:
            client = stack.enter_context(socket.create_connection((vip, 80), PATIENCE_SECONDS))
            pairs.append((client, stack.enter_context(server.accept()[0])))
        if new == "none":  # as keepalived would
            ip(*(f"address add {vip} dev lo" for vip in STAYING))
        setup = start(SETTINGS[new], tmp_path)
        guarded = rules()
        for client, accepted in pairs:
            accepted.settimeout(PATIENCE_SECONDS)
            client.sendall(b"?")
            accepted.sendall(accepted.recv(1))
            assert client.recv(1) == b"?"
            if new != "none":
                assert client.getsockname()[0] in f"{guarded} fd05::1"
    with setup:
        setup.audit(STAYING, [Service.tcp(vip, 80) for vip in STAYING])
    changed = network(), rules()
    undo(SETTINGS[new], tmp_path)
    assert not [line for line in network() if re.search("proto 77|minuteman|vips", line)]
    start(SETTINGS[new], tmp_path)
    assert changed[0] == network()
    assert changed[1] == rules()


@pytest.mark.parametrize(("old", "new"), [("route", "address"), ("route", "renamed"), ("address", "off")])
def test_the_undo_does_not_depend_on_the_present_settings(old: str, new: str, tmp_path: Path) -> None:
    def state() -> object:
        return network(), rules(), [read_sysctl(setting.name) for setting in settings(ipv6=True)]

    before = state()
    start(replace(SETTINGS[old], forward=True, ipv6=True), tmp_path)
    undo(SETTINGS[new], tmp_path)
    assert state() == before


@pytest.mark.parametrize("new", ["route", "renamed", "none"])
def test_an_address_of_another_program_stays_on_the_old_device(new: str, tmp_path: Path) -> None:
    start(USUAL, tmp_path)
    ip("address add 11.0.0.9/32 dev minuteman")
    start(SETTINGS[new], tmp_path)
    assert [line.split()[2] for line in network() if line.startswith("minuteman ")] == ["11.0.0.9/32"]


def test_addresses_that_were_added_by_hand_after_doctor_stay_with_announce_none(tmp_path: Path) -> None:
    with HostSetup(USUAL, journal=Journal(tmp_path)) as setup:
        setup.set_up()
    ip(f"address add {STAYING[0]}/32 dev minuteman scope host")
    before = network()
    start(SETTINGS["none"], tmp_path)
    assert network() == before


def test_devices_of_the_operator_get_their_own_addresses_back(tmp_path: Path) -> None:
    for device, address in ("minuteman", "11.0.0.8"), ("vips", "11.0.0.9"):
        ip(f"link add {device} up type dummy", f"address add {address}/32 dev {device} scope host")
    before = network()
    start(SETTINGS["route"], tmp_path)
    assert before <= network()
    for name in ("address", "renamed"):
        start(SETTINGS[name], tmp_path)
    undo(SETTINGS["renamed"], tmp_path)
    assert network() == before


def test_the_journal_of_an_older_release_is_enough(tmp_path: Path) -> None:
    start(USUAL, tmp_path)
    for step in ("places in use", "found in places", "places are managed"):
        Journal(tmp_path).forget(namespace_id(None), step)
    start(SETTINGS["renamed route"], tmp_path)
    assert "minuteman" not in network()


def test_the_rules_and_the_use_of_sources_end_with_masquerading(tmp_path: Path) -> None:
    start(USUAL, tmp_path)
    start(SETTINGS["no rules"], tmp_path)
    assert "minuteman" not in rules()
    for vip in STICKY.intersection(STAYING):
        assert f"src {vip} " in subprocess.check_output(["ip", "route", "get", vip], text=True)


def test_arp_settings_return_once_no_vip_may_float(tmp_path: Path) -> None:
    ARPKeeper(Journal(tmp_path), may_write=True).keep([], ["b0"])
    start(SETTINGS["no rules"], tmp_path, ["10.5.0.100"])
    assert wrong_arp_settings("b0") == []
    start(SETTINGS["no rules"], tmp_path)
    assert wrong_arp_settings("b0") == ["arp_ignore", "arp_announce"]


def test_a_new_tool_removes_the_second_chance_of_killed_processes_only(tmp_path: Path) -> None:
    start(USUAL, tmp_path, [])
    for slot, vip in enumerate(STAYING[:2]):
        RetryFilter("nft", slot).set_to(frozenset({(vip, 80)}))
    with closing(Listener(slots=[1])):
        start(replace(USUAL, masquerade="iptables"), tmp_path, [])
    assert [vip in rules() for vip in STAYING[:2]] == [False, True]


def test_a_new_guard_of_iptables_admits_clients_before_the_first_sync(tmp_path: Path) -> None:
    guarded = replace(USUAL, masquerade="iptables")
    start(replace(guarded, guard=False), tmp_path)
    with HostSetup(guarded, journal=Journal(tmp_path)) as setup, Inside() as client:
        wire(client, "c", 6)
        client.run(partial(ip, "route add default via 10.6.0.1"))
        Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        setup.set_up()
        client.run(partial(socket.create_connection, (STAYING[0], 80), PATIENCE_SECONDS)).close()


def test_sticky_vips_get_their_old_sources_back_with_masquerading(tmp_path: Path) -> None:
    def sources() -> list[str]:
        routes = [subprocess.check_output(["ip", "route", "get", vip], text=True) for vip in STAYING]
        return re.findall(r"src (\S+)", "".join(routes))

    before = network()
    start(USUAL, tmp_path)
    first = sources()
    for _ in range(2):
        start(SETTINGS["no rules"], tmp_path)
        start(USUAL, tmp_path)
        assert sources() == first
    start(USUAL, tmp_path, set(STAYING) - STICKY)
    start(USUAL, tmp_path)
    assert sources() == first
    for vip in STAYING:
        socket.create_connection((vip, 80), PATIENCE_SECONDS).close()
    undo(USUAL, tmp_path)
    assert network() == before


@pytest.mark.parametrize(("old", "new"), [("iptables", "nft"), ("nft", "iptables")])
def test_the_second_chance_changes_its_tool_also_beside_settings_without_rules(old: str, new: str, tmp_path: Path) -> None:
    by_tool = {"iptables": replace(USUAL, masquerade="iptables"), "nft": SETTINGS["no rules"]}
    start(by_tool[old], tmp_path, [])
    RetryFilter(old, 0).set_to(frozenset({(STAYING[0], 80)}))
    assert "retry" in rules().lower()
    start(by_tool[new], tmp_path, [])
    assert "retry" not in rules().lower()
