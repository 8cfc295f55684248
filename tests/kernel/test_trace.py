"""``minuteman trace`` names the step that a test has broken, and the line that it prints repairs it. So does ``doctor``."""

import contextlib
import http.server
import json
import socket
import socketserver
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyminuteman.host.tools import find
from tests.support.balanced_host import CONTAINER, FIRST, HOST, OUTSIDE, SECOND, SIZE, VIPS
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.containment import require_own_modules
from tests.support.packet_filters import with_iptables
from tests.support.patience import PATIENT_DAEMONS
from tests.support.traced_host import PLACES, PORT, TracedHost, host_without_daemon
from tests.support.waiting import until

pytestmark = [pytest.mark.kernel, pytest.mark.usefixtures("packet_filter")]

TOOLS = {4: "iptables", 6: "ip6tables"}
versions = pytest.mark.parametrize("version", [4, 6], ids=["ipv4", "ipv6"])


@pytest.fixture(scope="module")
def shared(packet_filter: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[TracedHost, str]]:
    """The host, and the commands that restore its rules and its IPVS table."""
    with host_without_daemon(tmp_path_factory.mktemp("trace"), packet_filter) as made:
        made.type(
            "; ".join(
                f"{tool} -t {table} -P OUTPUT ACCEPT" for tool in TOOLS.values() for table in ("raw", "mangle", "nat", "filter")
            )
        )
        saved = {f"{tool}-restore": made.run(HOST, f"{tool}-save") for tool in TOOLS.values()}
        if packet_filter == "nft":
            saved["nft -f /proc/self/fd/0"] = "delete table inet minuteman\n" + made.run(
                HOST, "nft", "list table inet minuteman"
            )
        saved["ipvsadm -R"] = "-C\n" + made.run(HOST, "ipvsadm", "-Sn")
        yield made, "".join(f"{command} <<END\n{text}END\n" for command, text in saved.items())


@pytest.fixture
def host(shared: tuple[TracedHost, str]) -> Iterator[TracedHost]:
    yield shared[0]
    shared[0].type(shared[1])


@pytest.fixture
def own_host(packet_filter: str, tmp_path: Path) -> Iterator[TracedHost]:
    """For a test that changes more than rules."""
    with host_without_daemon(tmp_path, packet_filter) as made:
        yield made


def flush(host: TracedHost, chain: str, with_iptables: str) -> None:
    """Remove some of our rules, as another program might."""
    host.type(f"nft flush chain inet minuteman {chain}" if find("nft") else with_iptables)


def steps(report: dict[str, list[dict[str, str]]]) -> list[tuple[str, str, str | None]]:
    return [(connection["kind"], connection["result"], connection["step"]) for connection in report["connections"]]


@versions
def test_a_healthy_host_loses_nothing_and_is_not_changed(host: TracedHost, version: int) -> None:
    look = f"{TOOLS[version]} -S; {TOOLS[version]} -t nat -S; ipvsadm -Sn; ip route show table all"
    look += " | grep -v fe80"  # the kernel adds link-local routes a moment after a device comes up
    before = host.run(HOST, "sh", "-c", look)
    assert steps(host.trace(VIPS[version])) == [("vip", "ok", None), ("backend", "ok", None)]
    report = host.trace(f"TCP://{PLACES[version]}/", CONTAINER)
    # The backend has no route to the container, which does not matter for the VIP.
    assert [(connection["result"], connection["needed"]) for connection in report["connections"]] == [
        ("ok", True),
        ("lost", False),
        ("ok", True),
    ]
    assert not report["lost"]
    assert report["connections"][0]["backend"] == host.backend(version)
    assert host.run(HOST, "sh", "-c", look) == before


@pytest.mark.parametrize(
    ("version", "client", "rules", "step", "owner"),
    [
        with_iptables(4, CONTAINER, "-P INPUT DROP", "firewall", "iptables"),
        (6, OUTSIDE, "-A INPUT -p tcp -j REJECT", "firewall", "iptables"),
        (4, HOST, "-P OUTPUT DROP", "firewall", "iptables"),
        (6, CONTAINER, "-A OUTPUT -p tcp --dport 8080 -j REJECT --reject-with tcp-reset", "firewall", "iptables"),
        (4, CONTAINER, "-t raw -A PREROUTING -d 11.0.0.0/8 -j DROP", "firewall", "iptables"),
        (4, CONTAINER, "-P INPUT DROP; -P OUTPUT DROP; -P FORWARD DROP", "firewall", "iptables"),
        (4, HOST, "-P INPUT DROP", "way back", "iptables"),
        with_iptables(6, CONTAINER, "-P FORWARD DROP", "way back", "iptables"),
        (4, OUTSIDE, "-N DOCKER-USER; -A FORWARD -j DOCKER-USER; -P FORWARD DROP", "way back", "Docker"),
    ],
)
def test_a_rule_that_drops(host: TracedHost, *, version: int, client: int, rules: str, step: str, owner: str) -> None:
    host.type("; ".join(f"{TOOLS[version]} {rule}" for rule in rules.split("; ")))
    host.assert_fixed(version, client, step, owner)


@pytest.mark.iptables
def test_counters_tell_apart_rules_that_we_cannot_read(host: TracedHost) -> None:
    host.type("iptables -A INPUT -m ttl --ttl-eq 7 -j DROP; iptables -A INPUT -m ttl --ttl-gt 9 -j DROP")
    assert "--ttl-gt 9" in host.assert_fixed(4, CONTAINER, "firewall", "iptables")["what"]


@pytest.mark.iptables
def test_the_line_keeps_the_hosts_own_ports_closed_at_the_vip(own_host: TracedHost) -> None:
    own_host.type("iptables -A INPUT -p tcp -j DROP")
    own_host.assert_fixed(4, CONTAINER, "firewall", "iptables")
    if not find("nft"):  # our table of nftables is separate, so no line can get in front of its guard
        assert "MINUTEMAN-GUARD" in own_host.run(HOST, "iptables", "-S", "INPUT", "1")


def test_routes_addresses_and_settings(own_host: TracedHost) -> None:
    host = own_host
    for version, gateway in ((4, "172.17.0.1"), (6, "fd17::1")):
        host.type(f"ip -{version} route del default", CONTAINER)
        assert gateway in host.assert_fixed(version, CONTAINER, "route")["fix"]
        host.type(f"ip address flush dev minuteman to {VIPS[version]}")
        host.assert_fixed(version, CONTAINER if version == 4 else HOST, "address")
    host.type("ip route replace 11.0.0.1 via 172.17.0.9", CONTAINER)
    host.assert_fixed(4, CONTAINER, "route")
    host.type("sysctl -w net.ipv4.ip_forward=0")
    host.assert_fixed(4, CONTAINER, "way back")
    host.type("iptables -P INPUT DROP", CONTAINER)
    host.assert_fixed(4, CONTAINER, "way back", "iptables")
    host.type("iptables -P OUTPUT DROP", CONTAINER)
    host.assert_fixed(4, CONTAINER, "firewall", "iptables")
    host.type("sysctl -w net.ipv4.vs.conntrack=0")
    host.assert_fixed(4, HOST, "masquerading")


@versions
@pytest.mark.iptables
def test_masquerading_is_missing(host: TracedHost, version: int) -> None:
    flush(host, "masquerading", f"{TOOLS[version]} -t nat -F POSTROUTING")
    host.assert_fixed(version, CONTAINER, "masquerading")


def test_masquerading_of_an_address_that_is_not_on_our_device(own_host: TracedHost) -> None:
    flush(own_host, "masquerading", "iptables -t nat -F POSTROUTING")
    own_host.type("ip link del minuteman; ip address add 11.0.0.1 dev lo")
    own_host.assert_fixed(4, CONTAINER, "masquerading")


@versions
def test_a_backend_on_this_host_needs_the_address_of_its_vip(own_host: TracedHost, version: int) -> None:
    host = own_host
    host.serve(HOST, version, PORT)
    host.type(f"ipvsadm -d -t {PLACES[version]} -r {host.backend(version)}")
    host.type(f"ipvsadm -a -t {PLACES[version]} -r {host.backend(version, HOST)} -m")
    host.type(f"ip address flush dev minuteman to {VIPS[version]}; ip -{version} route replace default dev eth0")
    assert "dev minuteman" in host.assert_fixed(version, HOST, "address")["fix"]


def test_a_host_is_not_told_to_take_an_address_that_another_machine_may_hold(own_host: TracedHost) -> None:
    host = own_host
    host.serve(HOST, 4, PORT)
    on_lan = host.address(SECOND, 4)
    host.type(f"ipvsadm -A -t {on_lan}:80; ipvsadm -a -t {on_lan}:80 -r {host.backend(4, HOST)} -m")
    reports = [host.trace(f"{on_lan}:80")]
    host.type(f"ipvsadm -d -t {PLACES[4]} -r {host.backend(4)}; ipvsadm -a -t {PLACES[4]} -r {host.backend(4, HOST)} -m")
    host.type("ip link del minuteman; ip route replace default dev eth0")
    reports.append(host.trace(PLACES[4]))
    for report in reports:
        lost = report["connections"][0]
        assert (lost["step"], "do not add it here" in lost["fix"]) == ("address", True), report


@versions
def test_a_director_cannot_try_its_own_routed_vip_and_still_finds_a_stopped_server(own_host: TracedHost, version: int) -> None:
    host = own_host
    server = host.serve(SECOND, version, 80, "0.0.0.0" if version == 4 else "::")  # noqa: S104 - inside a namespace
    host.type(f"ip address add {VIPS[version]} dev lo", SECOND)
    host.type(f"ipvsadm -d -t {PLACES[version]} -r {host.backend(version)}")
    host.type(f"ipvsadm -a -t {PLACES[version]} -r {host.backend(version, SECOND).removesuffix('80')} -g")
    until(lambda: host.is_served(version, OUTSIDE), "outside clients are served")
    report = host.trace(PLACES[version])
    assert steps(report) == [("vip", "unknown", None), ("backend", "ok", None)]
    assert "runs no node" in report["connections"][0]["fix"]
    server.close()
    assert steps(host.trace(PLACES[version]))[-1] == ("backend", "lost", "backend")


def test_ipvs_lacks_the_service_or_a_backend(host: TracedHost) -> None:
    assert steps(host.trace("11.0.0.1:81")) == [("vip", "lost", "ipvs")]
    host.type(f"ipvsadm -e -t {PLACES[4]} -r {host.backend(4)} -m -w 0")
    report = host.trace(PLACES[4])
    assert steps(report) == [("vip", "lost", "ipvs"), ("backend", "ok", None)]
    assert "weight 0" in report["connections"][0]["what"]


@pytest.mark.parametrize(("fault", "words"), [("closed", "refused"), ("silent", "no reply came"), ("dead", "does not answer")])
def test_one_of_two_backends_is_bad(host: TracedHost, fault: str, words: str) -> None:
    bad = host.address(SECOND, 4).rpartition(".")[0] + ".99:8080" if fault == "dead" else host.backend(4, SECOND)
    host.type(f"ipvsadm -a -t {PLACES[4]} -r {bad} -m")
    with host.firewall(SECOND, 4, "INPUT -p tcp -j DROP") if fault == "silent" else contextlib.nullcontext():
        report = host.trace(PLACES[4], CONTAINER)
    lost = [connection for connection in report["connections"] if connection["result"] == "lost" and connection["needed"]]
    assert [(connection["kind"], connection["backend"] or connection["to"], connection["step"]) for connection in lost] == [
        ("vip", bad, "backend"),
        ("backend", bad, "backend"),
    ]
    assert all(words in connection["what"] for connection in lost), lost


def test_a_backend_on_the_host_itself(own_host: TracedHost) -> None:
    host = own_host
    host.type(f"ipvsadm -d -t {PLACES[4]} -r {host.backend(4)}; ipvsadm -a -t {PLACES[4]} -r {host.backend(4, HOST)} -m")
    for client in (HOST, CONTAINER):
        assert steps(host.trace(PLACES[4], client))[0] == ("vip", "lost", "backend")
    host.serve(HOST, 4, PORT)
    assert not host.trace(PLACES[4], CONTAINER)["lost"]
    host.type("iptables -P OUTPUT DROP")
    host.assert_fixed(4, CONTAINER, "way back", "iptables")
    host.type("iptables -P INPUT DROP")
    host.assert_fixed(4, HOST, "firewall", "iptables")


def test_a_namespace_that_balances_by_itself(own_host: TracedHost) -> None:
    host = own_host
    host.type("ipvsadm -C; iptables -P FORWARD DROP")
    host.type(f"ipvsadm -A -t {PLACES[4]}; ipvsadm -a -t {PLACES[4]} -r {host.backend(4)} -m", CONTAINER)
    host.type(f"ip route add 172.17.0.0/24 via {host.address(HOST, 4)}", FIRST)
    host.assert_fixed(4, CONTAINER, "firewall", "iptables")


def test_masquerading_with_another_port_does_not_mislead(host: TracedHost) -> None:
    host.type("iptables -t nat -I POSTROUTING -p tcp -j MASQUERADE --to-ports 2000-2999; iptables -P FORWARD DROP")
    assert host.trace(PLACES[4], CONTAINER, "--timeout", "4")["connections"][0]["step"] == "way back"


def test_a_container_that_is_balanced_to_itself(own_host: TracedHost) -> None:
    require_own_modules()
    host, was_loaded = own_host, Path("/sys/module/br_netfilter").exists()
    host.serve(CONTAINER, 4, PORT, "172.17.0.2")
    host.type(
        "modprobe br_netfilter; ip address flush dev box; ip link add name dock up type bridge nf_call_iptables 1; "
        "ip link set box master dock; ip address add 172.17.0.1/24 dev dock; "
        f"ipvsadm -d -t {PLACES[4]} -r {host.backend(4)}; ipvsadm -a -t {PLACES[4]} -r 172.17.0.2:{PORT} -m"
    )
    try:
        host.type("ip neighbour flush all", CONTAINER)
        until(lambda: host.is_served(4, HOST), "the bridge works")
        assert "hairpin" in host.assert_fixed(4, CONTAINER, "way back")["fix"]
    finally:
        if not was_loaded:  # not with modprobe -r, which takes the module of bridges too, and with it every bridge
            host.type("rmmod br_netfilter")


@pytest.mark.iptables
def test_a_backend_with_a_larger_mtu(own_host: TracedHost) -> None:
    own_host.type("ip link set eth0 mtu 1400")
    flush(own_host, "clamp", "iptables -t mangle -F")
    assert "large answers may hang" in own_host.trace(PLACES[4])["connections"][0]["what"]


def test_udp_says_only_what_can_be_known(host: TracedHost) -> None:
    host.type(f"ipvsadm -A -u {PLACES[4]}; ipvsadm -a -u {PLACES[4]} -r {host.backend(4)} -m")
    vip = f"udp://{PLACES[4]}"
    assert steps(host.trace(vip)) == [("vip", "lost", "backend"), ("backend", "lost", "backend")]
    with host.socket(FIRST, 4, socket.SOCK_DGRAM) as server:
        server.bind(("", PORT))
        echo = threading.Thread(target=lambda: [server.sendto(*server.recvfrom(9)) for _ in range(2)])
        echo.start()
        assert steps(host.trace(vip, HOST, "--timeout", "30")) == [("vip", "ok", None), ("backend", "ok", None)]
        echo.join()
        report = host.trace(vip)
        assert (report["lost"], steps(report)) == (False, [("vip", "unknown", None), ("backend", "unknown", None)])
        host.type("iptables -P INPUT DROP")
        assert steps(host.trace(vip, CONTAINER))[0] == ("vip", "lost", "firewall")
    code, printed = host.minuteman("trace", PLACES[4])
    assert code == 2
    assert f"tcp://{PLACES[4]} or {vip}" in printed


def test_a_container_is_found_through_its_engine(host: TracedHost, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Engine(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            pid = {"/containers/web/json": process.pid, "/containers/ended/json": 0}.get(self.path)
            self.send_response_only(404 if pid is None else 200)
            self.end_headers()
            self.wfile.write(json.dumps({"State": {"Pid": pid}}).encode())

    host.type("iptables -A INPUT -i box -j REJECT")
    with host.cluster.namespaces.inside(CONTAINER):
        process = subprocess.Popen(["cat"], stdin=subprocess.PIPE)
    with process, socketserver.UnixStreamServer(f"{tmp_path}/d", Engine) as engine:
        monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/d")
        threading.Thread(target=engine.serve_forever, args=(0.05,)).start()
        try:
            said = {
                name: host.minuteman("trace", PLACES[4], "--from", name, "--timeout", "0.3") for name in ("web", "ended", "x")
            }
        finally:
            engine.shutdown()
    assert [code for code, _ in said.values()] == [1, 78, 78]
    assert said["web"][1].startswith(f"lost     VIP      web -> {PLACES[4]}\n         step: firewall\n")
    assert "is not running" in said["ended"][1]
    assert "no such container" in said["x"][1]


def test_with_a_daemon_it_takes_names_and_explains(tmp_path: Path) -> None:
    with (
        DaemonCluster(SIZE, tmp_path, settings=PATIENT_DAEMONS | {"health.check": ""}, ipv6=True) as cluster,
        contextlib.ExitStack() as stack,
    ):
        host = TracedHost(cluster, stack)
        host.serve(FIRST, 4, PORT)
        rows = f'backend = [{{ address = "{host.address(FIRST, 4)}", port = {PORT} }}'
        unused = f', {{ address = "{host.address(SECOND, 4)}", port = {PORT}, weight = 0 }}'
        cluster.say(
            HOST, f'[[vip]]\nname = "/web"\nport = 80\n{rows}{unused}]\n[[vip]]\nlisten = "tcp://10.200.0.1:80"\n{rows}]\n'
        )
        cluster.start([HOST])
        daemon = ("--socket", str(cluster.socket(HOST)))
        until(lambda: host.minuteman("trace", "web", "--timeout", "0.3", *daemon)[1].startswith("ok "), "the name is served")
        report = host.trace("tcp://web:80", HOST, *daemon)
        assert steps(report) == [("vip", "ok", None), ("backend", "ok", None), ("backend", "lost", "backend")]
        assert any(host.backend(4, SECOND) in note and "weight 0" in note for note in report["notes"])
        (refused,) = host.trace("10.200.0.1", HOST, *daemon)["connections"]
        assert refused["step"] == "ipvs"
        assert "refused" in refused["what"]
        assert "ipvs.managed" in refused["fix"]
        code, printed = host.minuteman("trace", "web", "--socket", str(tmp_path / "no.sock"))
        assert code == 1
        assert "names need the daemon" in printed


def test_doctor_names_each_policy_until_its_line_is_typed(host: TracedHost) -> None:
    assert host.firewall_findings() == []
    host.type("; ".join(f"iptables -P {chain} DROP" for chain in ("INPUT", "OUTPUT", "FORWARD")))
    host.type("ip6tables -A INPUT -p tcp --dport 22 -j DROP; ip6tables -A FORWARD -j REJECT")
    findings = host.firewall_findings()
    assert [finding["severity"] for finding in findings] == ["warning"] * 4
    for finding in findings:
        host.type(finding["fix"])
    assert host.firewall_findings() == []
    until(lambda: all(host.is_served(version, client) for version in VIPS for client in (HOST, CONTAINER)), "all are served")


def test_doctor_mentions_idle_connections_without_nagging(own_host: TracedHost) -> None:
    def idle(*words: str) -> tuple[str, str]:
        return next(
            (finding["severity"], finding["fix"]) for finding in own_host.doctor(*words) if finding["id"] == "limits.idle"
        )

    assert idle() == ("ok", ""), "the host's set-up has raised the timeout"
    own_host.type("ipvsadm --set 900 0 0")
    assert idle() == ("info", "")
    assert idle("--set", "ipvs.tcp_timeout_seconds=7500", "--set", "cluster.insecure=true") == ("ok", "")
    own_host.type("ipvsadm --set 60 0 0")
    severity, fix = idle()
    assert severity == "warning"
    own_host.type(fix.partition("or: ")[2])
    assert idle() == ("ok", "")
