"""Host set-up with the kernel's IPVS behind it: real connections from this host and from another, before, during and after."""

import os
import socket
import struct
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.firewall import IPTablesEngine
from pyminuteman.host.filter.sets import Parts
from pyminuteman.host.journal import Journal
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.host.sysctls import read_sysctl, write_sysctl
from pyminuteman.ipvs import Destination, ForwardingMethod, IPVSTable, Scope, Service
from tests.conftest import ROOT
from tests.support.host_namespaces import Greeter, Inside, greeting
from tests.support.kernel import ip
from tests.support.packet_filters import PACKET_FILTERS, host_with, require_nftables
from tests.support.sites.wired_hosts import serve, wire
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.kernel

VIP, VIP6 = "11.0.0.1", "fd01::1"
WEB, WEB6 = Service.tcp(VIP, 80, scheduler="rr"), Service.tcp(VIP6, 80, scheduler="rr")
DESIRED = {WEB: [Destination("10.5.0.2", 8080)], WEB6: [Destination("fd05::2", 8080)]}
KEYS = [WEB.key, WEB6.key]
SETTINGS = HostSettings(ipv6=True, forward=True)


@pytest.fixture
def client() -> Iterator[Inside]:
    """A client's host, that reaches this one, which reaches a backend's; the backend knows no way to the client."""
    with ExitStack() as stack:
        backend, client = stack.enter_context(Inside()), stack.enter_context(Inside())
        wire(backend, "b", 5)
        wire(client, "c", 6)
        client.run(partial(ip, "route add default via 10.6.0.1", "route add default via fd06::1"))
        for address in ("10.5.0.2", "fd05::2"):
            stack.enter_context(backend.run(partial(Greeter, address, 8080, b"backend")))
        yield client


@pytest.fixture
def table() -> Iterator[IPVSTable]:
    with IPVSTable(scope=Scope.everything()) as made:
        yield made


@pytest.mark.parametrize("announce", ["address", "route"])
def test_vips_work_for_this_host_and_for_others_and_host_ports_do_not(
    client: Inside, table: IPVSTable, tmp_path: Path, announce: Any
) -> None:
    with HostSetup(replace(SETTINGS, announce=announce), journal=Journal(tmp_path)) as setup:
        assert [found for found in setup.set_up() if not found.ok] == []
        serve(setup, table, DESIRED)
        with Greeter("0.0.0.0", 22, b"ssh"), Greeter("::", 222, b"ssh"):  # noqa: S104 - that is the point
            for ask in (greeting, lambda address, port: client.run(lambda: greeting(address, port))):
                assert [ask(address, 80) for address in (VIP, VIP6, VIP, VIP6)] == ["backend"] * 4
                assert (ask(VIP, 22), ask(VIP6, 222)) == ("ConnectionRefusedError", "ConnectionRefusedError")
                assert (ask("10.6.0.1", 22), ask("fd06::1", 222)) == ("ssh", "ssh")
            serve(setup, table, {WEB6: DESIRED[WEB6]})
            assert client.run(lambda: greeting(VIP6, 80)) == "backend"
            assert greeting(VIP, 22, 0.3) != "ssh"
            assert setup.addresses is not None
            assert setup.addresses.present() == {VIP6}
            serve(setup, table, {})
            assert setup.addresses.present() == frozenset()


@pytest.mark.usefixtures("client")
def test_an_ipv6_vip_works_as_soon_as_it_is_announced(table: IPVSTable) -> None:
    """The kernel makes its local route later, in a worker.

    A thread of real-time priority keeps that worker waiting on one processor.
    """
    with HostSetup(SETTINGS) as setup:
        setup.set_up()
        serve(setup, table, DESIRED)
        assert setup.addresses is not None
        setup.addresses.withdraw([VIP6])
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        try:
            setup.addresses.announce([VIP6])
            assert greeting(VIP6, 80, 0.8) == "backend"
        finally:
            os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))


def test_a_host_port_of_others_does_not_capture_a_vip(client: Inside, table: IPVSTable) -> None:
    """As CNI portmap writes it, for local clients and for others; the bypass passes VIPs over."""
    for chain in ("PREROUTING", "OUTPUT"):
        rule = f"-t nat -A {chain} -m addrtype --dst-type LOCAL -p tcp --dport 80 -j DNAT --to-destination 10.6.0.1:8081"
        subprocess.run([tool("iptables-legacy", "iptables"), *rule.split()], check=True)
    remote = lambda: client.run(lambda: greeting(VIP, 80))  # noqa: E731 - said twice
    with Greeter("10.6.0.1", 8081, b"container"):
        with HostSetup(replace(SETTINGS, portmap_bypass=False)) as setup:
            setup.set_up()
            serve(setup, table, DESIRED)
            assert (greeting(VIP, 80), remote()) == ("container", "container")
        with HostSetup(SETTINGS) as setup:
            setup.set_up()
            serve(setup, table, DESIRED)
            assert (greeting(VIP, 80), remote()) == ("backend", "backend")
            assert client.run(lambda: greeting("10.6.0.1", 80)) == "container"


def test_traffic_routed_to_a_backend_keeps_its_source_address(table: IPVSTable) -> None:
    dns = Service.udp(VIP, 53, scheduler="rr")
    with Inside() as backend, Inside() as client, HostSetup(SETTINGS) as setup:
        wire(backend, "b", 5)
        wire(client, "c", 6)
        client.run(partial(ip, "route add default via 10.6.0.1"))
        backend.run(partial(ip, f"addr add {VIP}/32 dev lo", "route add default via 10.5.0.1"))
        setup.set_up()
        serve(setup, table, {dns: [Destination("10.5.0.2", 53, forward=ForwardingMethod.ROUTE)]})

        def listen() -> socket.socket:
            made = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
            made.bind((VIP, 53))
            made.settimeout(PATIENCE_SECONDS)
            return made

        with backend.run(listen) as server, client.run(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as asker:
            asker.sendto(b"who is it?", (VIP, 53))
            assert server.recvfrom(99)[1] == ("10.6.0.2", asker.getsockname()[1])


def test_behind_ipvs_the_guard_needs_no_list(client: Inside, table: IPVSTable) -> None:
    """With nftables a set that is late, or lost, rejects nothing that IPVS serves; iptables has to stand in front of IPVS."""
    require_nftables()
    with HostSetup(SETTINGS) as setup, Greeter("0.0.0.0", 22, b"ssh"):  # noqa: S104 - that is the point
        setup.set_up()
        setup.before_ipvs([VIP], [])
        table.converge({WEB: DESIRED[WEB]})
        setup.after_ipvs([VIP], [])
        assert (greeting(VIP, 80), client.run(lambda: greeting(VIP, 80))) == ("backend", "backend")
        assert (greeting(VIP, 22), client.run(lambda: greeting(VIP, 22))) == ("ConnectionRefusedError",) * 2


class Mirror:
    """A TCP server that tells each client the address it sees of it."""

    def __init__(self, address: str) -> None:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self._server = socket.create_server((address, 8080), family=family)
        self._thread = threading.Thread(target=self._serve)

    def __enter__(self) -> None:
        self._thread.start()

    def __exit__(self, *_: object) -> None:
        self._server.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        self._server.close()

    def _serve(self) -> None:
        with suppress(OSError):
            while True:
                connection, peer = self._server.accept()
                with connection:
                    connection.sendall(peer[0].encode())


SEEN, SEEN6 = "10.5.0.1", "fd05::1"  # this host, by a backend
CLIENT, CLIENT6 = "10.6.0.2", "fd06::2"
OTHER, OTHER6 = "12.0.0.1", "fd02::1"
THEIRS = {Service.tcp(OTHER, 80): DESIRED[WEB], Service.tcp(OTHER6, 80): DESIRED[WEB6]}

Ask = Callable[..., list[str]]


@pytest.fixture
def ask(table: IPVSTable) -> Iterator[Ask]:
    """How a client is seen by way of these VIPs, by backends that know the way to it; beside services of somebody else."""
    with ExitStack() as stack:
        backend, client = stack.enter_context(Inside()), stack.enter_context(Inside())
        for place, name, net in ((backend, "b", 5), (client, "c", 6)):
            wire(place, name, net)
            place.run(partial(ip, f"route add default via 10.{net}.0.1", f"route add default via fd0{net}::1"))
        for address in ("10.5.0.2", "fd05::2"):
            stack.enter_context(backend.run(partial(Mirror, address)))
        ip(f"addr add {OTHER}/32 dev lo", f"addr add {OTHER6}/128 dev lo nodad")
        for name in ("net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding", "net.ipv4.vs.conntrack"):
            write_sysctl(name, "1")
        table.converge(THEIRS)
        yield lambda *vips: [client.run(partial(greeting, vip, 80)) for vip in vips]


@pytest.fixture(params=PACKET_FILTERS)
def masquerading(request: pytest.FixtureRequest) -> Iterator[HostSettings]:
    with host_with(request.param):
        yield SETTINGS


def test_services_of_others_keep_the_clients_address(ask: Ask, table: IPVSTable, masquerading: HostSettings) -> None:
    assert ask(OTHER, OTHER6) == [CLIENT, CLIENT6]
    with HostSetup(masquerading) as setup:
        setup.set_up()
        assert ask(OTHER, OTHER6) == [CLIENT, CLIENT6]
        serve(setup, table, DESIRED | THEIRS, theirs=THEIRS)
        assert ask(VIP, OTHER, VIP6, OTHER6) == [SEEN, CLIENT, SEEN6, CLIENT6]
        serve(setup, table, {WEB6: DESIRED[WEB6], **THEIRS}, theirs=THEIRS)
        ip(f"addr add {VIP}/32 dev lo")  # somebody else's from now on
        table.converge(DESIRED | THEIRS)
        assert ask(VIP, OTHER, VIP6, OTHER6) == [CLIENT, CLIENT, SEEN6, CLIENT6]
        assert not setup.audit([VIP6], [WEB6.key])
        setup.undo()
    assert ask(OTHER, OTHER6) == [CLIENT, CLIENT6]


def test_rules_for_all_services_are_replaced_without_a_gap(ask: Ask, table: IPVSTable) -> None:
    """Those that were written before masquerade was by VIP."""
    every = "-m ipvs --ipvs --vdir ORIGINAL --vmethod MASQ -j MASQUERADE"
    settings = replace(SETTINGS, masquerade="iptables")
    with HostSetup(settings) as earlier:
        earlier.set_up()
        serve(earlier, table, DESIRED | THEIRS, theirs=THEIRS)
    iptables = IPTablesEngine()
    assert not iptables.probe(Parts())
    for kind in ("iptables", "ip6tables"):
        text = f"*nat\n-F MINUTEMAN-MASQUERADE\n-A MINUTEMAN-MASQUERADE {every}\nCOMMIT\n"
        subprocess.run([f"{kind}{iptables._tools[0].variant}-restore", "--noflush"], input=text, text=True, check=True)
    assert ask(VIP, OTHER, VIP6, OTHER6) == [SEEN, SEEN, SEEN6, SEEN6]
    with HostSetup(settings) as setup:
        setup.set_up()
        assert ask(VIP, VIP6) == [SEEN, SEEN6]
        serve(setup, table, DESIRED | THEIRS, theirs=THEIRS)
        assert ask(VIP, OTHER, VIP6, OTHER6) == [SEEN, CLIENT, SEEN6, CLIENT6]


def test_without_a_daemon_vips_that_come_later_are_masqueraded(ask: Ask, table: IPVSTable, masquerading: HostSettings) -> None:
    with HostSetup(masquerading) as setup:
        setup.set_up()
        assert setup.masquerade_unlisted()
        assert not setup.masquerade_unlisted()
        ip(f"addr add {VIP}/32 dev minuteman", f"addr add {VIP6}/128 dev minuteman nodad")
        table.converge(DESIRED | THEIRS)
        assert ask(VIP, OTHER, VIP6, OTHER6) == [SEEN, CLIENT, SEEN6, CLIENT6]
        assert (greeting(VIP, 80), greeting(VIP6, 80)) == (SEEN, SEEN6)
        found = setup.check_masquerade()
        assert found is not None
        assert (found.severity, f"{OTHER}, {OTHER6}" in found.what) == ("info", True)
        # What is on our device is ours; and the daemon's word counts more than all of this.
        ip(f"addr del {OTHER}/32 dev lo", f"addr add {OTHER}/32 dev minuteman")
        assert setup.masquerade_unlisted()
        assert ask(OTHER, OTHER6) == [SEEN, CLIENT6]
        setup.before_ipvs([VIP], [WEB.key])
        assert ask(VIP) == [SEEN]
        found = setup.check_masquerade()
        assert found is not None
        assert found.severity == "info"  # its address has gone from our device


def test_vips_need_masquerade_and_its_sysctl(client: Inside, table: IPVSTable) -> None:
    with HostSetup(SETTINGS) as setup:
        setup.set_up()
        serve(setup, table, DESIRED)
        write_sysctl("net.ipv4.vs.conntrack", "0")
        assert client.run(lambda: greeting(VIP, 80, 0.5)) == "timeout"
        assert setup.audit([VIP, VIP6], KEYS)
        assert client.run(lambda: greeting(VIP, 80)) == "backend"
    with HostSetup(replace(SETTINGS, masquerade="none")) as without:
        without.set_up()
        without.after_ipvs([VIP, VIP6], KEYS)
        assert client.run(lambda: greeting(VIP, 80, 0.5)) == "timeout"


def test_a_second_start_writes_nothing_and_an_audit_repairs(table: IPVSTable, tmp_path: Path) -> None:
    with HostSetup(SETTINGS, journal=Journal(tmp_path)) as first:
        first.set_up()
        serve(first, table, DESIRED)
        before = rules(), links(), (tmp_path / "host-undo.json").read_bytes()
        with HostSetup(SETTINGS, journal=Journal(tmp_path)) as second:
            second.set_up()
            serve(second, table, DESIRED)
            assert not second.audit([VIP, VIP6], KEYS)
            assert (rules(), links(), (tmp_path / "host-undo.json").read_bytes()) == before
            ip("link del minuteman")
            subprocess.run([tool("nft"), "flush chain inet minuteman guard"], check=True)
            write_sysctl("net.ipv4.vs.expire_nodest_conn", "0")
            assert second.audit([VIP, VIP6], KEYS)
            assert rules() == before[0]
            assert second.addresses is not None
            assert second.addresses.present() == {VIP, VIP6}
            assert read_sysctl("net.ipv4.vs.expire_nodest_conn") == "1"
            assert not second.audit([VIP, VIP6], KEYS)
        assert {status.step for status in first.status() if not status.ok} == set()


def test_undo_leaves_the_host_as_it_was(table: IPVSTable, tmp_path: Path) -> None:
    write_sysctl("net.ipv4.vs.expire_nodest_conn", "1")
    names = ["net.ipv4.vs.conntrack", "net.ipv4.vs.expire_nodest_conn", "net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding"]
    subprocess.run([tool("iptables-legacy"), "-A", "INPUT", "-p", "tcp", "--dport", "7", "-j", "DROP"], check=True)
    subprocess.run(
        [tool("ip6tables-legacy"), "-t", "nat", "-A", "OUTPUT", "-p", "tcp", "--dport", "7", "-j", "ACCEPT"], check=True
    )
    subprocess.run(["iptables-legacy", "-t", "nat", "-S"], check=True, stdout=subprocess.DEVNULL)
    before = rules(), links(), [read_sysctl(name) for name in names]
    with HostSetup(SETTINGS, journal=Journal(tmp_path)) as setup:
        setup.set_up()
        serve(setup, table, DESIRED)
        assert (rules(), links()) != before[:2]
    with HostSetup(SETTINGS, journal=Journal(tmp_path)) as later:
        assert {"device", "firewall", "addresses"} < set(later.undo())
        assert (rules(), links(), [read_sysctl(name) for name in names]) == before
        assert later.undo() == []


def test_undo_leaves_what_was_there_before_us(tmp_path: Path) -> None:
    ip("link add minuteman type dummy", "link set minuteman up", "addr add 11.0.0.7/32 dev minuteman")
    with HostSetup(SETTINGS, journal=Journal(tmp_path)) as setup:
        setup.set_up()
        setup.before_ipvs([VIP], [WEB.key])
        setup.after_ipvs([VIP], [WEB.key])
        assert setup.addresses is not None
        assert setup.addresses.present() == {VIP}
        write_sysctl("net.ipv4.vs.conntrack", "0")  # somebody else's word, after ours
        setup.undo()
        assert setup.addresses.present() == {"11.0.0.7"}
        assert read_sysctl("net.ipv4.vs.conntrack") == "0"


def advertise(device: str) -> None:
    """As an IPv6 router (RFC 4861, 4.2): it is a default router for half an hour, and fd0a::/64 is here."""
    header = struct.pack("!BBHBBHII", 134, 0, 0, 64, 0, 1800, 0, 0)
    prefix = struct.pack("!BBBBIII", 3, 4, 64, 0xC0, 86400, 14400, 0) + socket.inet_pton(socket.AF_INET6, "fd0a::")
    with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6) as router:
        router.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_MULTICAST_HOPS, 255)
        router.sendto(header + prefix, ("ff02::1", 0, 0, socket.if_nametoindex(device)))


def taught(device: str) -> list[str]:
    """The routes that a router's advertisements have made, by their destinations."""
    done = subprocess.run(["ip", "-6", "route", "show", "dev", device], capture_output=True, text=True, check=True).stdout
    return [line.split()[0] for line in done.splitlines() if line.startswith(("default", "fd0a:"))]


def hear(router: Inside, device: str) -> None:
    """Until an advertisement has come over: a new link does not carry them at once."""

    def is_heard() -> bool:
        with suppress(OSError):
            router.run(lambda: advertise("r1"))
        return "default" in taught(device)

    until(is_heard, "an advertisement is heard")


@pytest.mark.parametrize("device", ["up0", "Up0.5"])
def test_a_forwarding_host_keeps_router_advertisements_and_undo_restores_the_rest(tmp_path: Path, device: str) -> None:
    conf = f"net.ipv6.conf.{device.replace('.', '/')}"
    with Inside() as router:
        ip(f"link add {device} type veth peer name r1 netns {router.path.split('/')[4]}", f"link set {device} up")
        ip("link add other type dummy", "link set other up")
        router.run(partial(ip, "link set r1 up"))
        hear(router, device)
        assert taught(device) == ["fd0a::/64", "default"]
        before = {
            f"{conf}.accept_ra": "1",
            "net.ipv4.conf.all.accept_redirects": "0",
            "net.ipv4.conf.other.forwarding": "1",
            "net.ipv6.conf.other.forwarding": "1",
            "net.ipv4.ip_forward": "0",
            "net.ipv6.conf.all.forwarding": "0",
        }
        write_sysctl("net.ipv4.conf.all.accept_redirects", "0")
        write_sysctl("net.ipv4.conf.other.forwarding", "1")
        write_sysctl(f"{conf}.accept_ra", "2")  # or this would remove them already
        write_sysctl("net.ipv6.conf.other.forwarding", "1")
        write_sysctl(f"{conf}.accept_ra", "1")
        assert {name: read_sysctl(name) for name in before} == before
        with HostSetup(SETTINGS, journal=Journal(tmp_path)) as setup:
            fix = {found.id: found.fix for found in setup.check()}["sysctl.net.ipv6.conf.all.forwarding"]
            assert f"sysctl -w {conf}.accept_ra=2 net.ipv6.conf.all.forwarding=1" in fix
            setup.set_up()
        assert (read_sysctl("net.ipv6.conf.all.forwarding"), taught(device)) == ("1", ["fd0a::/64", "default"])
        ip(f"route del ::/0 dev {device}")
        hear(router, device)  # as before
        with HostSetup(SETTINGS, journal=Journal(tmp_path)) as later:
            later.undo()
        assert {name: read_sysctl(name) for name in before} == before
        assert taught(device) == ["fd0a::/64", "default"]


def test_a_step_that_fails_leaves_the_host_as_it_was(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before = rules(), links(), read_sysctl("net.ipv4.vs.conntrack")

    def refuse(*_: object) -> None:
        raise HostSetupError("firewall", "no")

    monkeypatch.setattr("pyminuteman.host.filter.firewall.IPTablesEngine.install", refuse)
    monkeypatch.setattr("pyminuteman.host.filter.firewall.NftEngine.install", refuse)
    with HostSetup(SETTINGS, journal=Journal(tmp_path)) as setup:
        with pytest.raises(HostSetupError, match="firewall: no"):
            setup.set_up()
        assert (rules(), links(), read_sysctl("net.ipv4.vs.conntrack")) == before
        assert [status.reason for status in setup.status() if not status.ok] == ["firewall: no"]


def test_another_namespace_is_set_up_from_outside(tmp_path: Path) -> None:
    mine = rules(), links()
    with Inside() as there, HostSetup(SETTINGS, netns=there.path, journal=Journal(tmp_path)) as setup:
        setup.set_up()
        with IPVSTable(scope=Scope.everything(), netns=there.path) as table:
            there.run(lambda: ip("addr add 10.5.0.2/32 dev lo"))
            serve(setup, table, {WEB: DESIRED[WEB]})
        with there.run(lambda: Greeter("10.5.0.2", 8080, b"inside")):
            assert there.run(lambda: greeting(VIP, 80)) == "inside"
        assert (rules(), links()) == mine
        assert there.run(lambda: read_sysctl("net.ipv4.vs.conntrack")) == "1"
        setup.undo()
        assert "minuteman" not in there.run(links)
        assert "MINUTEMAN" not in there.run(rules)


WORK = """
from pathlib import Path
from typing import Any
from pyminuteman.host.journal import Journal
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import ServiceKey
import os, sys
with HostSetup(HostSettings(ipv6=True, forward=True), netns=sys.argv[2] or None, journal=Journal(Path(sys.argv[1]))) as setup:
    print([found.what.rpartition(": ")[2] for found in setup.set_up() if not found.ok])
    setup.before_ipvs(["11.0.0.1"], [ServiceKey.tcp("11.0.0.1", 80)])
    setup.after_ipvs(["11.0.0.1"], [ServiceKey.tcp("11.0.0.1", 80)])
    print(sorted(setup.addresses.present()), setup.audit(["11.0.0.1"], [ServiceKey.tcp("11.0.0.1", 80)]), os.getuid())
    print(len(setup.undo()) > 3)
"""


def unprivileged(directory: Path, capabilities: str, netns: str = "") -> subprocess.CompletedProcess[str]:
    directory.chmod(0o777)
    for parent in directory.parents[:3]:
        parent.chmod(parent.stat().st_mode | 0o055)
    command = [
        tool("setpriv", "util-linux"),
        "--reuid=65534",
        "--regid=65534",
        "--clear-groups",
        f"--inh-caps={capabilities}",
        f"--ambient-caps={capabilities}",
        f"--bounding-set={capabilities}",
        sys.executable,
        "-c",
        WORK,
        str(directory),
        netns,
    ]
    return subprocess.run(command, capture_output=True, text=True, check=False, cwd=ROOT)


@pytest.mark.parametrize("kind", PACKET_FILTERS)
def test_one_capability_is_enough(kind: str, tmp_path: Path) -> None:
    """CAP_NET_ADMIN; and CAP_NET_RAW where only iptables-legacy works."""
    needed = "+net_admin,+net_raw" if kind == "iptables-legacy" else "+net_admin"
    with host_with(kind):
        done = unprivileged(tmp_path, f"-all,{needed}")
    warnings = [] if kind == "nft" else ["there is no nft on this machine"]
    assert (done.stdout, done.stderr) == (f"{warnings}\n['{VIP}'] False 65534\nTrue\n", "")


def test_the_error_names_the_missing_capability(tmp_path: Path) -> None:
    done = unprivileged(tmp_path, "-all")
    assert "HostSetupError" in done.stderr
    assert "CAP_NET_ADMIN" in done.stderr


def test_entering_another_namespace_names_the_extra_capability(tmp_path: Path) -> None:
    with Inside() as there:
        path = tmp_path / "netns"
        path.touch()
        subprocess.run([tool("mount"), "--bind", there.path, str(path)], check=True)
        try:
            done = unprivileged(tmp_path, "-all,+net_admin,+net_raw", str(path))
        finally:
            subprocess.run([tool("umount"), str(path)], check=True)
    assert "entering another namespace needs CAP_SYS_ADMIN, not only CAP_NET_ADMIN" in done.stderr


def rules() -> str:
    """All rules, of iptables and of nft, without counters."""
    texts = []
    for command in ("iptables-legacy-save", "ip6tables-legacy-save"):
        for table in ("nat", "filter"):
            done = subprocess.run([tool(command, "iptables"), "-t", table], capture_output=True, text=True, check=True)
            texts += [line.split(" [")[0] for line in done.stdout.splitlines() if not line.startswith("#")]
    nft = subprocess.run(
        [tool("nft", "nftables"), "list", "table", "inet", "minuteman"], capture_output=True, text=True, check=False
    )
    return "\n".join([*texts, nft.stdout])


def links() -> str:
    """All devices and their IPv4 addresses."""
    done = subprocess.run(["ip", "-o", "-4", "addr"], capture_output=True, text=True, check=True).stdout
    names = subprocess.run(["ip", "-br", "link"], capture_output=True, text=True, check=True).stdout
    kept = [line.split()[0] for line in names.splitlines() if line.split()[1] != "DOWN"]
    return "\n".join([*kept, *(" ".join(line.split()[1:4]) for line in done.splitlines())])
