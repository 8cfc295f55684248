"""A daemon on a host that has other services, other MTUs and a firewall that is reloaded."""

import contextlib
import json
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.host.filter import clamp
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.ipvs import Destination, IPVSTable, Scope, Service, ServiceKey
from tests.support.balanced_host import CONTAINER, FIRST, HOST, OUTSIDE, REFUSED, SIZE, VIPS, BalancedHost
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.listeners import end_listener
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = [pytest.mark.kernel, pytest.mark.iptables]

HELD = {4: "11.0.0.2", 6: "fd01::2"}
"""Addresses that another program has put on the host's uplink."""


class Site(BalancedHost):
    """Node FIRST has the backends. They tell each client its address and the MSS that they may send to it."""

    engine = ""

    def ip(self, node: int, *lines: str) -> None:
        for line in lines:
            self.run(node, "ip", *line.split())

    def mirror(self, node: int, port: int) -> None:
        with self.cluster.namespaces.inside(node):
            server = socket.create_server(("::", port), family=socket.AF_INET6, dualstack_ipv6=True)

        def serve() -> None:
            with contextlib.suppress(OSError):
                while True:
                    connection, peer = server.accept()
                    with connection:
                        mss = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
                        connection.sendall(f"{peer[0].removeprefix('::ffff:')} {mss}".encode())

        threading.Thread(target=serve, daemon=True).start()
        self._stack.callback(end_listener, server)

    def ask(self, node: int, address: str, port: int, seconds: float = PATIENCE_SECONDS) -> tuple[str, int]:
        try:
            with self.socket(node, 6 if ":" in address else 4) as client:
                client.settimeout(seconds)
                client.connect((address, port))
                seen, mss = client.recv(99).decode().split()
        except OSError as error:
            return type(error).__name__, 0
        return seen, int(mss)

    def sees(self, address: str, port: int, expected: str) -> None:
        """Wait until the server of a connection from outside sees this address."""
        until(lambda: self.ask(OUTSIDE, address, port, 3)[0] == expected, lambda: f"{address} {port}\n{self.rules()}")

    def table(self) -> IPVSTable:
        return IPVSTable(scope=Scope.everything(), netns=self.cluster.netns(HOST))

    def add_service(self, address: str, port: int, mark: int = 0) -> None:
        service = Service.fwmark(mark) if mark else Service.tcp(address, port)
        with self.table() as table:
            table.set_service(service, [Destination(self.address(FIRST, 6 if ":" in address else 4), 8080)])

    def want(self, *places: tuple[str, int]) -> str:
        text = ""
        for address, port in places:
            row = f'{{ address = "{self.address(FIRST, 6 if ":" in address else 4)}", port = 8080 }}'
            text += f'[[vip]]\nlisten = "tcp://{f"[{address}]" if ":" in address else address}:{port}"\nbackend = [{row}]\n'
        self.cluster.say(HOST, text)
        return text

    def route_replies_through_host(self) -> None:
        for version, bits in ((4, 32), (6, 128)):
            via = f"via {self.address(HOST, version)}"
            self.ip(FIRST, f"route add {self.address(OUTSIDE, version)}/{bits} {via}")
            self.ip(OUTSIDE, f"route add {HELD[version]} {via}")
            self.ip(HOST, f"address add {HELD[version]}/{bits} dev eth0" + (" nodad preferred_lft 0" if version == 6 else ""))
        # Otherwise the host would tell the backends to take the short way.
        self.run(HOST, "sysctl", "-qw", "net.ipv4.conf.all.send_redirects=0", "net.ipv4.conf.eth0.send_redirects=0")
        self.run(FIRST, "sysctl", "-qw", "net.ipv6.conf.eth0.accept_redirects=0")

    def rules(self) -> str:
        return self.run(HOST, *(("nft", "list", "ruleset") if self.engine == "nft" else ("iptables-save",)))

    def load(self, text: str) -> None:
        """Replace the ruleset, as a firewall's reload does."""
        path = self.cluster.directory(HOST) / "ruleset"
        if self.engine == "nft":
            path.write_text(f"flush ruleset\n{text}")
            self.run(HOST, "nft", "-f", str(path))
        else:
            path.write_text(text or "*nat\nCOMMIT\n*filter\nCOMMIT\n*mangle\nCOMMIT\n")
            self.run(HOST, "iptables-restore", "-w", "60", str(path))

    def has_second_chance(self, port: int) -> bool:
        if self.engine == "nft":
            return f" . {port}" in self.rules().partition("table inet minuteman_retry")[2].partition("\n}")[0]
        return f"--ctorigdstport {port} -g" in self.rules()

    def start(self) -> None:
        self.cluster.start([HOST])
        self.cluster.wait_until(lambda: self.cluster.ask(HOST, "/v1/status"), "the daemon answers", 120)

    def stop(self) -> None:
        self.cluster.signal(HOST, signal.SIGTERM)
        self.cluster.wait_ended(HOST)

    def doctor(self, *words: str) -> dict[str, Any]:
        directory = self.cluster.directory(HOST)
        command = [sys.executable, "-m", "pyminuteman", "doctor", "--no-config", "-o", "json", "--masquerade", self.engine]
        command += ["--state-directory", str(directory), "--api-socket", str(directory / "none.sock"), *words]
        done = subprocess.run(self.cluster.namespaces.command_inside(HOST, command), capture_output=True, check=False)
        return {finding["id"]: finding for finding in json.loads(done.stdout)["findings"]}


@pytest.fixture
def new_site(packet_filter: str, tmp_path: Path) -> Iterator[Callable[..., Site]]:
    with contextlib.ExitStack() as stack:

        def make(more: dict[str, str] | None = None) -> Site:
            settings = {"health.check": "", "ipvs.managed": "11.0.0.0/8,fd01::/16", **(more or {})}
            settings["ipvs.audit_seconds"] = "3600"  # nothing here may have to wait for an audit
            site = Site(stack.enter_context(DaemonCluster(SIZE, tmp_path, settings=settings, ipv6=True)), stack)
            site.engine = packet_filter
            site.mirror(FIRST, 8080)
            site.mirror(HOST, 22)
            return site

        yield make


@pytest.mark.parametrize("announce", ["none", "address"])
def test_adoption_changes_nothing_at_an_address_of_others(new_site: Callable[..., Site], announce: str) -> None:
    site = new_site({"ipvs.adopt": "desired", "host.announce": announce})
    site.route_replies_through_host()
    for address in HELD.values():
        site.add_service(address, 80)
        site.add_service(address, 25)

    def check(new_port: int) -> None:
        site.want(*((address, port) for address in HELD.values() for port in (80, new_port)))
        until(partial(site.has_second_chance, new_port), lambda: site.cluster.log(HOST))
        for version, address in HELD.items():
            site.sees(address, new_port, site.address(HOST, version))  # a service that we create is masqueraded
            for port in (80, 25, 22):
                site.sees(address, port, site.address(OUTSIDE, version))

    site.start()
    check(81)
    site.stop()
    site.load("")
    with site.table() as table:  # as after a boot
        table.remove_service(ServiceKey.tcp(HELD[4], 80))
    (site.cluster.directory(HOST) / "ledger.json").unlink()
    site.start()
    check(82)
    until(lambda: "as before not masqueraded: tcp 11.0.0.2:80" in json.dumps(site.cluster.ask(HOST, "/v1/status")["host"]))


def test_a_standby_that_lacks_the_address_reaches_its_own_server(new_site: Callable[..., Site]) -> None:
    site = new_site({"host.announce": "none"})
    if site.engine != "nft":
        pytest.skip("iptables cannot route a packet again after IPVS has changed it")
    site.mirror(HOST, 8080)
    for version, address in VIPS.items():
        site.ip(HOST, f"route add {address} via {site.address(FIRST, version)}")
        site.claim(version, 8080, (HOST,))
    site.start()
    for address in VIPS.values():
        until(lambda address=address: site.ask(HOST, address, 8080, 3)[1], site.rules)
    site.load(site.rules())  # a saved ruleset loads again
    assert all(site.ask(HOST, address, 8080)[1] for address in VIPS.values())
    assert not any(address in site.run(HOST, "ip", "address") for address in VIPS.values())


def test_a_daemon_on_an_untidy_host(new_site: Callable[..., Site]) -> None:
    site = new_site({"ipvs.adopt": "desired"})
    # As an earlier release leaves them, with a service of `vips apply` and one of somebody else.
    site.ip(HOST, "link add minuteman up type dummy", f"address add {VIPS[4]}/32 dev minuteman")
    site.ip(HOST, f"address add {VIPS[6]}/128 dev minuteman nodad")
    site.add_service(VIPS[4], 80)
    site.add_service(VIPS[4], 25)
    site.ip(FIRST, "link set eth0 mtu 9000")
    site.ip(HOST, "link set box mtu 9000")
    site.ip(CONTAINER, "link set box mtu 9000")
    site.want((VIPS[4], 80), (VIPS[6], 80))
    site.start()
    until(partial(site.has_second_chance, 80), lambda: site.cluster.log(HOST))

    def check(port: int) -> None:
        site.sees(VIPS[4], 22, REFUSED)
        for version, vip in VIPS.items():
            site.sees(vip, port, site.address(HOST, version))
            for client in (HOST, CONTAINER):
                until(lambda: 1400 < site.ask(client, vip, port, 3)[1] <= 1460, site.rules)  # noqa: B023 - used at once

    check(80)
    assert site.ask(HOST, VIPS[4], 25)[0] == site.address(HOST, 4)
    site.add_service(VIPS[4], 26)
    site.sees(VIPS[4], 26, site.address(HOST, 4))
    if site.engine == "iptables":
        site.run(
            HOST,
            "iptables",
            *["-w", "-t", "mangle", "-A", "PREROUTING", "-p", "tcp", "--dport", "27", "-j", "MARK", "--set-mark", "7"],
        )
        site.add_service(VIPS[4], 0, mark=7)
        site.sees(VIPS[4], 27, site.address(HOST, 4))

    # Through a device without an address, the kernel takes the source from the first device that has one.
    site.ip(HOST, "link add bare up type dummy", "link add late up type dummy", "address add 10.77.0.1/32 dev late")
    site.ip(HOST, "route add 10.88.0.0/16 dev bare", "route add fd01::8000/113 dev bare")
    assert f"src {VIPS[6]} " not in site.run(HOST, "ip", "route", "get", "fd01::8001")
    assert VIPS[4] not in site.run(HOST, "ip", "address", "show", "scope", "global")

    saved = site.rules()
    assert "restored" not in site.cluster.log(HOST)
    site.load("")
    until(lambda: "restored those of" in site.cluster.log(HOST))
    until(partial(site.has_second_chance, 80))
    check(80)
    site.want((VIPS[4], 81), (VIPS[6], 81))  # as many rules as before
    until(partial(site.has_second_chance, 81))
    site.load(saved)
    until(partial(site.has_second_chance, 81))
    check(81)


def test_doctors_advice_holds_and_a_watch_keeps_its_rules(new_site: Callable[..., Site]) -> None:
    site = new_site()
    site.route_replies_through_host()
    site.ip(FIRST, "link set eth0 mtu 9000")
    site.add_service(HELD[4], 80)
    advice = site.doctor("--fix", "--announce", "none")["host.masquerade"]["fix"]
    site.sees(HELD[4], 80, site.address(OUTSIDE, 4))
    exempting = site.rules()
    commands = [part for part in advice.partition(": ")[2].split(", then ") if part.startswith("ip ")]
    site.ip(HOST, *(command.removeprefix("ip ").replace("ADDRESS", HELD[4]) for command in commands))
    assert site.doctor("--fix", "--announce", "none")["host.masquerade"]["severity"] == "ok"
    site.ip(HOST, f"address del {HELD[4]}/32 dev minuteman")
    site.sees(HELD[4], 80, site.address(HOST, 4))
    assert 1400 < site.ask(HOST, HELD[4], 80)[1] <= 1460

    site.want((HELD[4], 80))
    directory = site.cluster.directory(HOST)
    command = [sys.executable, "-m", "pyminuteman", "vips", "apply", "--watch", "--source", f"file:{directory / 'vips.toml'}"]
    with (directory / "watch.log").open("w") as log:
        watch = site.cluster.namespaces.start(HOST, command, stdout=log, stderr=subprocess.STDOUT)
    read_log = (directory / "watch.log").read_text
    try:
        until(lambda: f"{HELD[4]} . 80" in site.rules() or "--ctorigdstport 80" in site.rules(), seconds=120)
        # A watch keeps only rules that it has seen. It looks at those of the VIPs first, so this repair shows that it has.
        flush = "iptables -w 60 -t mangle -F MINUTEMAN-RETRY"
        site.run(HOST, *("nft flush table inet minuteman_retry" if site.engine == "nft" else flush).split())
        until(lambda: "restored those of the second chance" in read_log(), read_log)
        for times, ruleset in enumerate(("", exempting), 1):
            site.load(ruleset)
            until(lambda: read_log().count("restored those of the VIPs") >= times, read_log)  # noqa: B023
            site.sees(HELD[4], 80, site.address(HOST, 4))
    finally:
        watch.kill()
        watch.wait()


def test_the_mss_is_clamped_in_a_managed_namespace(new_site: Callable[..., Site]) -> None:
    site = new_site()
    site.ip(FIRST, "link set eth0 mtu 9000")
    site.ip(HOST, "link del box")  # like a container, it has one address, which backends can reach
    keys = [ServiceKey.tcp(vip, 80) for vip in VIPS.values()]
    with HostSetup(HostSettings(announce="inside", ipv6=True), netns=site.cluster.netns(HOST)) as setup:
        setup.set_up()
        setup.before_ipvs(VIPS.values(), keys)
        for vip in VIPS.values():
            site.add_service(vip, 80)
        setup.after_ipvs(VIPS.values(), keys)
        until(lambda: all(1400 < site.ask(HOST, vip, 80, 3)[1] <= 1460 for vip in VIPS.values()), site.rules)
        assert not setup.restore_rules()
        assert [step.step for step in setup.shortcomings()] == ([] if site.engine == "nft" else ["nftables"])
        site.load("")
        assert site.ask(HOST, VIPS[4], 80)[1] > 1460
        assert setup.restore_rules()
        assert site.ask(HOST, VIPS[4], 80)[1] <= 1460


@pytest.mark.usefixtures("packet_filter")
def test_without_the_clamps_module_all_else_works(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = [ServiceKey.tcp(VIPS[4], 80)]
    with HostSetup(HostSettings(masquerade="iptables")) as setup:
        with monkeypatch.context() as patch:
            patch.setattr(clamp, "_TARGET", "-j ABSENT")
            assert all(finding.ok for finding in setup.set_up())
            setup.after_ipvs([VIPS[4]], keys)
            assert all(step.ok for step in setup.status())
            assert [(step.ok, "xt_TCPMSS" in step.reason) for step in setup.shortcomings()] == [(False, True)]
            assert not setup.audit([VIPS[4]], keys)
        assert setup.audit([VIPS[4]], keys)
        assert setup.shortcomings() == []
