"""Doctor's checks other than set-up: each fault is injected and must be found."""

import resource
import socket
import stat
import subprocess
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest
import trio

from pyminuteman._system.capabilities import Capability, Privileges
from pyminuteman.addresses import Endpoint, HostPort
from pyminuteman.doctor import clock, diagnosis, limits, network_settings, reach
from pyminuteman.doctor.clock import ClockWatch, check_synchronised
from pyminuteman.doctor.diagnosis import HostCheckOptions
from pyminuteman.doctor.limits import check_conntrack, check_descriptors, check_neighbours, check_ports, connection_rate
from pyminuteman.doctor.managers import check_managers
from pyminuteman.doctor.network_settings import (
    check_bridge,
    check_connection_reuse,
    check_counters,
    check_reverse_path,
    check_uplink_mtu,
    check_vip_networks,
)
from pyminuteman.doctor.reach import check_contact, check_gossip_port
from pyminuteman.doctor.rights import check_rights
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.files import check_api_socket, check_key_file, check_state_directory
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.sysctls import kernel_version, read_sysctl, settings, step_of, write_sysctl
from pyminuteman.membership import open_membership
from pyminuteman.membership.security.keyring import Key, Keyring, PlainRing, Ring
from tests.support.descriptors import nothing_left_open
from tests.support.host_namespaces import Inside, own_namespace
from tests.support.kernel import ip
from tests.support.tools import tool
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.concurrent

OK, INFO, WARNING, ERROR = Severity.OK, Severity.INFO, Severity.WARNING, Severity.ERROR


@pytest.fixture(autouse=True)
def namespace() -> Iterator[None]:
    with own_namespace():
        yield


# -- files -------------------------------------------------------------------------------------------------------------


def test_the_state_directory(tmp_path: Path) -> None:
    path = tmp_path / "state"
    (found,) = check_state_directory(path)
    assert (found.severity, found.fixable) == (ERROR, True)
    assert "No such file" in found.what
    path.touch()
    (found,) = check_state_directory(path)
    assert (found.severity, found.fixable) == (ERROR, False)
    path.unlink()
    path.mkdir(mode=0o700)
    path.chmod(0o777)
    (found,) = check_state_directory(path)
    assert (found.severity, found.fixable) == (ERROR, True)
    assert "0777" in found.what
    path.chmod(0o750)
    assert [found.severity for found in check_state_directory(path)] == [OK]


def test_the_key_file(tmp_path: Path) -> None:
    path, link = tmp_path / "key", tmp_path / "link"
    assert "minuteman keys generate" in check_key_file(path).fix
    path.touch()
    path.chmod(0o640)
    assert (check_key_file(path).severity, check_key_file(path).fixable) == (ERROR, True)
    link.symlink_to(path)
    assert "not a regular file" in check_key_file(link).what
    path.chmod(0o600)
    assert check_key_file(path).severity == OK


def test_the_api_socket(tmp_path: Path) -> None:
    path = tmp_path / "api.sock"
    assert (check_api_socket(path).severity, "does not run" in check_api_socket(path).what) == (INFO, True)
    path.touch()
    assert check_api_socket(path).severity == ERROR
    path.unlink()
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(path))
        path.chmod(0o660)
        assert (check_api_socket(path).severity, "no daemon answers" in check_api_socket(path).what) == (WARNING, True)
        server.listen()
        assert check_api_socket(path).severity == OK
        path.chmod(0o666)
        assert (check_api_socket(path).severity, check_api_socket(path).fixable) == (ERROR, True)
    assert stat.S_ISSOCK(path.stat().st_mode)


# -- other managers ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("name", "severity"), [("keepalived", WARNING), ("kube-proxy", WARNING), ("dockerd", INFO), ("ldirectord", WARNING)]
)
def test_another_manager_of_ipvs_that_runs(tmp_path: Path, name: str, severity: Severity) -> None:
    for pid, comm in (("1", "init"), ("77", name)):
        (tmp_path / "proc" / pid).mkdir(parents=True)
        (tmp_path / "proc" / pid / "comm").write_text(f"{comm}\n")
    (tmp_path / "proc" / "78").mkdir()  # one that ended meanwhile
    found = list(check_managers(tmp_path))
    assert (found[0].id, found[0].severity) == (f"managers.{name}", severity)
    assert (len(found) == 2) == (severity is INFO)


def test_a_manager_is_found_by_process_name(tmp_path: Path) -> None:
    program = tmp_path / "keepalived"
    program.symlink_to(tool("sleep"))
    with subprocess.Popen([program, "600"]) as process:
        try:
            until(lambda: Path(f"/proc/{process.pid}/comm").read_text() == "keepalived\n")
            assert "managers.keepalived" in [found.id for found in check_managers()]
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("text", "is_found"), [('AUTO="true"', True), (" auto=TRUE\n", True), ('AUTO="false"', False), ("# AUTO=true", False)]
)
def test_rules_that_ipvsadm_loads_at_boot(tmp_path: Path, text: str, is_found: bool) -> None:
    (tmp_path / "etc/default").mkdir(parents=True)
    (tmp_path / "etc/default/ipvsadm").write_text(f"# Debian\n{text}\n")
    assert [found.id for found in check_managers(tmp_path)] == ["managers"]
    (tmp_path / "etc/ipvsadm.rules").write_text("-A -t 11.0.0.1:80\n")
    assert [found.id for found in check_managers(tmp_path)] == (["managers.ipvsadm"] if is_found else ["managers"])


# -- limits ------------------------------------------------------------------------------------------------------------


def test_the_rate_that_ports_allow() -> None:
    """The 235 a second of the predecessor's README: ports by the two minutes that IPVS and conntrack remember."""
    assert int(connection_rate(32768, 60999, 120)) == 235
    assert int(connection_rate(32768, 60999, 60)) == 470
    write_sysctl("net.ipv4.ip_local_port_range", "32768 60999")
    assert check_ports().severity == OK
    assert "allow at least 235 new connections a second" in check_ports().what
    write_sysctl("net.ipv4.ip_local_port_range", "40000 49999")
    found = check_ports()
    assert (found.severity, "83 new" in found.what, "32768 60999" in found.fix) == (WARNING, True, True)


@pytest.mark.parametrize(("most", "count", "severity"), [(262144, 9, OK), (8192, 9, WARNING), (262144, 200_000, WARNING),
                                                         (100_000, 99_000, ERROR), (0, 9, OK)])  # fmt: skip
def test_the_conntrack_table(monkeypatch: pytest.MonkeyPatch, most: int, count: int, severity: Severity) -> None:
    values = {"net.netfilter.nf_conntrack_max": str(most), "net.netfilter.nf_conntrack_count": str(count)}
    monkeypatch.setattr(limits, "read_sysctl", lambda name, _netns: values[name])
    assert check_conntrack().severity == severity


def test_the_neighbour_table(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "read_sysctl", lambda _name, _netns: "1024")
    assert check_neighbours(0).severity == OK
    found = check_neighbours(800)
    assert (found.severity, "the cluster has 800 nodes" in found.what) == (WARNING, True)
    assert found.fix.startswith("sysctl -w net.ipv4.neigh.default.gc_thresh3=4096")
    monkeypatch.setattr(limits, "read_sysctl", lambda _name, _netns: None)
    assert check_neighbours(0).severity == INFO


@pytest.mark.parametrize(("most", "severity"), [(1024, WARNING), (4096, OK)])
def test_descriptors_of_a_daemon(monkeypatch, most: int, severity: Severity) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _resource: (256, most))
    found = check_descriptors()
    assert (found.severity, f"up to {most}" in found.what) == (severity, True), "a daemon takes all that it may"


# -- network settings --------------------------------------------------------------------------------------------------


def test_the_reverse_path_filter() -> None:
    write_sysctl("net.ipv4.conf.all.rp_filter", "1")
    assert [check_reverse_path(routed=routed).severity for routed in (True, False)] == [WARNING, INFO]
    write_sysctl("net.ipv4.conf.all.rp_filter", "2")
    assert check_reverse_path(routed=True).severity == OK
    ip("link add up0.7 type bridge")
    write_sysctl("net.ipv4.conf.up0/7.rp_filter", "1")
    assert check_reverse_path(routed=True).severity == OK
    write_sysctl("net.ipv4.conf.all.rp_filter", "0")
    assert "net.ipv4.conf.up0/7.rp_filter is 1" in check_reverse_path(routed=True).what


def test_the_bridge_filter(monkeypatch: pytest.MonkeyPatch) -> None:
    severities = []
    for value in (None, "0", "1"):
        monkeypatch.setattr("pyminuteman.doctor.network_settings.read_sysctl", lambda _name, value=value: value)
        severities.append(check_bridge().severity)
    assert severities == [OK, OK, INFO]


def test_vips_in_the_network_of_the_hosts() -> None:
    ip("link add up0 type bridge", "link set up0 up", "addr add 10.1.0.1/20 dev up0", "route add default via 10.1.0.2")
    assert check_vip_networks(["11.0.0.0/8", "fd01:c::/64", "10.1.16.0/24"]).severity == OK
    for network in ("10.1.15.7/32", "10.0.0.0/8"):
        found = check_vip_networks(["11.0.0.0/8", network])
        assert (found.severity, found.what) == (WARNING, "VIPs may be in 10.1.0.0/20, the network of up0")


def test_an_uplink_with_a_small_mtu() -> None:
    assert [found.severity for found in check_uplink_mtu()] == [INFO]
    ip("link add up0 type bridge", "link set up0 up mtu 1500", "addr add 10.0.0.1/24 dev up0", "route add default via 10.0.0.2")
    assert [found.severity for found in check_uplink_mtu()] == [OK]
    ip("link set up0 mtu 1000")
    (found,) = check_uplink_mtu()
    assert (found.severity, found.what) == (ERROR, "up0 has an MTU of 1000 bytes")


@pytest.mark.parametrize(
    ("release", "is_old"), [("5.8.0-63-generic", True), ("5.9.0", False), ("6.1.176", False), ("odd", True)]
)
def test_old_kernels_have_no_good_conn_reuse_mode(monkeypatch: pytest.MonkeyPatch, release: str, is_old: bool) -> None:
    monkeypatch.setattr("platform.release", lambda: release)
    assert (check_connection_reuse() is not None) == is_old
    assert ("net.ipv4.vs.conn_reuse_mode" in [setting.name for setting in settings()]) != is_old
    assert (kernel_version() < (5, 9)) == is_old


def test_settings_follow_from_what_is_wanted() -> None:
    least = {setting.name for setting in settings(conntrack=False, persistent=False)}
    most = {setting.name for setting in settings(forward=True, ipv6=True)}
    assert most - least == {"net.ipv4.vs.conntrack", "net.ipv4.vs.expire_quiescent_template", "net.ipv6.conf.all.forwarding"}
    assert [setting.is_written for setting in settings() if setting.name == "net.ipv4.ip_forward"] == [False]
    assert [setting.is_written for setting in settings(forward=True) if setting.name == "net.ipv4.ip_forward"] == [True]


@pytest.mark.parametrize("name", ["", "net..x", "../x", "net.//.x", "net.x\0"])
def test_an_invalid_sysctl_name_is_refused(name: str) -> None:
    with pytest.raises(HostSetupError, match="is not a valid sysctl name"):
        read_sysctl(name)


def test_missing_and_unwritable_sysctls() -> None:
    assert read_sysctl("net.ipv4.no_such_thing") is None
    with pytest.raises(HostSetupError, match="cannot be set to 1: No such file"):
        write_sysctl("net.ipv4.no_such_thing", "1")
    with pytest.raises(HostSetupError, match="cannot be set to much: Invalid argument"):
        write_sysctl("net.ipv4.ip_forward", "much")


@pytest.mark.parametrize(("value", "is_well"), [("0", False), ("1", True), ("3", True)])
def test_a_sysctl_enabled_with_another_value_is_kept(value: str, is_well: bool) -> None:
    """conn_reuse_mode has bits: 2 and 3 do more than 1."""
    (reuse,) = (setting for setting in settings() if setting.name == "net.ipv4.vs.conn_reuse_mode")
    assert reuse.suits(value) == is_well


def test_undo_ignores_unrelated_sysctls_in_the_journal() -> None:
    """The daemon's user may write it, and root carries it out."""
    (forward,) = (setting for setting in settings(forward=True) if setting.name == "net.ipv4.ip_forward")
    journal = Journal()
    step = step_of(journal, forward)
    write_sysctl(forward.name, "0")
    step.apply()
    journal.remember(namespace_id(None), step.name, {"net.ipv4.ip_default_ttl": "9", "net.ipv4.conf.lo.forwarding": "1"})
    assert step.undo()
    ttl, others = read_sysctl("net.ipv4.ip_default_ttl"), read_sysctl("net.ipv4.conf.lo.forwarding")
    assert (read_sysctl(forward.name), others, ttl) == ("0", "1", "64")


# -- rights and clock --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("held", "expected"),
    [
        (Capability.NET_ADMIN, {"rights.net_admin": OK, "rights.net_raw": ERROR, "rights.sys_admin": ERROR}),
        (Capability.SYS_ADMIN, {"rights.net_admin": ERROR, "rights.net_raw": ERROR, "rights.sys_admin": OK}),
    ],
)
def test_rights(monkeypatch: pytest.MonkeyPatch, held: Capability, expected: dict[str, Severity]) -> None:
    now = replace(Privileges.now(), effective=1 << held)
    monkeypatch.setattr(Privileges, "now", lambda: now)
    monkeypatch.setattr("pyminuteman.doctor.rights.first_free_port", lambda: 1024)
    for ports, severity in (([8080], WARNING), ([53], ERROR)):
        findings = check_rights(iptables=True, namespaces=True, ports=ports)
        assert {found.id: found.severity for found in findings} == expected | {"rights.net_bind_service": severity}
    monkeypatch.setattr("pyminuteman.doctor.rights.first_free_port", lambda: 0)
    least = {found.id: found.severity for found in check_rights()}
    assert least.keys() == {"rights.net_admin", "rights.sys_admin"}
    assert least["rights.sys_admin"] in {OK, INFO}


def test_a_clock_that_jumps(monkeypatch: pytest.MonkeyPatch) -> None:
    assert ClockWatch().check().severity == OK
    offset = clock._offset()
    monkeypatch.setattr(clock, "_offset", lambda: offset)  # two real readings differ if the process is stalled during one
    watch = ClockWatch()
    monkeypatch.setattr(clock, "_offset", lambda: offset - 3.5)
    assert (watch.check().severity, "-3.500 s" in watch.check().what) == (WARNING, True)


def test_clock_synchronisation_is_checked() -> None:
    found = check_synchronised()
    asked = subprocess.run(
        [tool("python3"), "-c", "import ctypes; print(ctypes.CDLL(None).adjtimex(bytes(400)))"],
        capture_output=True,
        text=True,
        check=True,
    )
    assert (found.severity is WARNING) == (asked.stdout.strip() == "5")


# -- gossip ------------------------------------------------------------------------------------------------------------


def test_the_gossip_port() -> None:
    def look(address: str, port: int) -> Finding:
        return check_gossip_port(Endpoint(address, port))

    assert (look("127.0.0.1", 61420).severity, look("::1", 61420).severity) == (OK, OK)
    for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
        with socket.socket(socket.AF_INET, kind) as taken:
            taken.bind(("127.0.0.1", 0))
            found = look(*taken.getsockname())
            assert (found.severity, "is taken" in found.what) == (INFO, True)
    assert (look("10.1.2.3", 61420).severity, "address of this host" in look("10.1.2.3", 61420).fix) == (ERROR, True)


KEY = Key(b"k" * 32)


def members(work: Callable[[Endpoint], object], *, ring: Ring, address: str = "127.0.0.1") -> None:
    """Do the work beside a member; it is told where the member listens."""

    async def main() -> None:
        async with open_membership(
            name="one", bind=Endpoint(address, 0), keyring=ring if isinstance(ring, Keyring) else None
        ) as one:
            over, token = trio.Event(), trio.lowlevel.current_trio_token()

            def go() -> None:
                try:
                    work(one.me.endpoint)
                finally:
                    token.run_sync_soon(over.set)

            # Not a worker of trio's: those are used again, and may be of another test's namespace.
            thread = threading.Thread(target=go)
            thread.start()
            await over.wait()
            thread.join()

    trio.run(main)


def asked(contact: Endpoint, ring: Ring | None, *, silent: str = "") -> dict[str, tuple[Severity, str]]:
    """Check a contact. Only the ``silent`` probe (tcp, udp or mtu), which the test expects to time out, has a short timeout."""
    tcp, udp = reach.probe_tcp, reach.probe_udp

    def seconds(probe: str) -> float:
        return 0.3 if probe == silent else PATIENCE_SECONDS

    def probe_udp(contact: Endpoint, ring: Ring, *, size: int, **_: float) -> reach.Reached:
        return udp(contact, ring, size=size, timeout_seconds=seconds("mtu" if size else "udp"))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(reach, "probe_tcp", lambda contact, _: tcp(contact, seconds("tcp")))
        patch.setattr(reach, "probe_udp", probe_udp)
        return {found.id: (found.severity, found.what) for found in check_contact(contact, ring)}


@pytest.mark.parametrize("ring", [Keyring([KEY], cluster="minuteman"), PlainRing(cluster="minuteman")], ids=["sealed", "plain"])
@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_a_member_answers(ring: Ring, address: str) -> None:
    found: dict[str, tuple[Severity, str]] = {}
    again = Keyring([KEY], cluster="minuteman") if isinstance(ring, Keyring) else PlainRing(cluster="minuteman")
    members(lambda contact: found.update(asked(contact, again)), ring=ring, address=address)
    assert {key: severity for key, (severity, _) in found.items()} == {"gossip.tcp": OK, "gossip.udp": OK, "gossip.mtu": OK}
    assert "with a datagram of 1200 bytes, in " in found["gossip.mtu"][1]


def test_a_member_ignores_probes_with_a_wrong_key_or_cluster() -> None:
    found: list[dict[str, tuple[Severity, str]]] = []

    def work(contact: Endpoint) -> None:
        found.append(asked(contact, Keyring([Key(b"x" * 32)], cluster="minuteman"), silent="udp"))
        found.append(asked(contact, Keyring([KEY], cluster="other"), silent="udp"))
        found.append(asked(contact, None))

    members(work, ring=Keyring([KEY], cluster="minuteman"))
    for finding in found:
        assert finding["gossip.tcp"][0] == OK
        assert "gossip.mtu" not in finding
    assert [item["gossip.udp"][0] for item in found] == [ERROR, ERROR, INFO]


def test_udp_and_tcp_failures_are_reported_separately() -> None:
    found: dict[str, dict[str, tuple[Severity, str]]] = {}

    def work(contact: Endpoint) -> None:
        for protocol in ("udp", "tcp"):
            rule = ["INPUT", "-p", protocol, "--dport", str(contact.port), "-j", "DROP"]
            subprocess.run([tool("iptables-legacy", "iptables"), "-A", *rule], check=True)
            found[protocol] = asked(contact, Keyring([KEY], cluster="minuteman"), silent=protocol)
            subprocess.run([tool("iptables-legacy", "iptables"), "-D", *rule], check=True)

    members(work, ring=Keyring([KEY], cluster="minuteman"))
    assert [found["udp"][key] for key in ("gossip.udp",)] == [(ERROR, found["udp"]["gossip.udp"][1])]
    assert (found["udp"]["gossip.tcp"][0], found["tcp"]["gossip.tcp"][0], found["tcp"]["gossip.udp"][0]) == (OK, ERROR, OK)
    assert "over TCP: no answer" in found["tcp"]["gossip.tcp"][1]


def test_a_refused_probe_is_distinguished_from_a_timeout() -> None:
    found = asked(Endpoint("127.0.0.1", 61420), Keyring([KEY], cluster="minuteman"))
    assert {key: ("refused" in what) for key, (_, what) in found.items()} == {"gossip.tcp": True, "gossip.udp": True}


def test_a_path_that_drops_full_datagrams_is_reported() -> None:
    """Small ones do: the member is alive, and hears no news."""
    found: dict[str, tuple[Severity, str]] = {}

    def work(contact: Endpoint) -> None:
        rule = ["INPUT", "-p", "udp", "--dport", str(contact.port), "-m", "length", "--length", "1000:65535", "-j", "DROP"]
        subprocess.run([tool("iptables-legacy", "iptables"), "-A", *rule], check=True)
        found.update(asked(contact, Keyring([KEY], cluster="minuteman"), silent="mtu"))

    members(work, ring=Keyring([KEY], cluster="minuteman"))
    assert {key: severity for key, (severity, _) in found.items()} == {"gossip.tcp": OK, "gossip.udp": OK, "gossip.mtu": ERROR}
    assert "with a datagram of 1200 bytes: no answer" in found["gossip.mtu"][1]


def test_a_path_that_fragments_datagrams_passes() -> None:
    """As the kernel cuts up those of the transport, which does not forbid it."""
    found: dict[str, tuple[Severity, str]] = {}
    with Inside() as there:
        ip(
            f"link add n0 type veth peer name n1 netns {there.path.split('/')[4]}",
            "link set n0 up mtu 1000",
            "addr add 10.3.0.1/24 dev n0",
        )
        there.run(lambda: ip("link set n1 up mtu 1000", "addr add 10.3.0.2/24 dev n1"))
        members(lambda contact: found.update(there.run(lambda: asked(contact, Keyring([KEY], cluster="minuteman")))),
                ring=Keyring([KEY], cluster="minuteman"), address="10.3.0.1")  # fmt: skip
    assert {key: severity for key, (severity, _) in found.items()} == {"gossip.tcp": OK, "gossip.udp": OK, "gossip.mtu": OK}


def test_a_probe_is_retried_after_path_mtu_discovery() -> None:
    """It says so once; then the kernel knows, and cuts them up."""
    found: dict[str, tuple[Severity, str]] = {}
    with Inside() as router, Inside() as there:
        ip(
            f"link add n0 type veth peer name n1 netns {router.path.split('/')[4]}",
            "link set n0 up mtu 1000",
            "addr add 10.3.0.1/24 dev n0",
            "route add 10.4.0.0/24 via 10.3.0.2",
        )
        router.run(
            lambda: ip(
                "link set n1 up mtu 1000",
                "addr add 10.3.0.2/24 dev n1",
                f"link add n2 type veth peer name n3 netns {there.path.split('/')[4]}",
                "link set n2 up",
                "addr add 10.4.0.1/24 dev n2",
            )
        )
        write_sysctl("net.ipv4.ip_forward", "1", router.path)
        there.run(lambda: ip("link set n3 up", "addr add 10.4.0.2/24 dev n3", "route add default via 10.4.0.1"))
        members(lambda contact: found.update(there.run(lambda: asked(contact, Keyring([KEY], cluster="minuteman")))),
                ring=Keyring([KEY], cluster="minuteman"), address="10.3.0.1")  # fmt: skip
    assert {key: severity for key, (severity, _) in found.items()} == {"gossip.tcp": OK, "gossip.udp": OK, "gossip.mtu": OK}


def test_probing_leaks_no_descriptor() -> None:
    with nothing_left_open():
        asked(Endpoint("127.0.0.1", 61420), PlainRing(cluster="minuteman"))
        check_gossip_port(Endpoint("127.0.0.1", 61420))


@pytest.mark.parametrize(("value", "severity"), [(None, None), ("1", OK), ("0", WARNING)])
def test_disabled_counter_estimation_is_reported(
    monkeypatch: pytest.MonkeyPatch, value: str | None, severity: Severity | None
) -> None:
    monkeypatch.setattr(network_settings, "read_sysctl", lambda *_: value)
    found = check_counters()
    assert (None if found is None else found.severity) == severity


def test_a_contact_that_is_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    known = {"gossip.example": (Endpoint("127.0.0.1", 7),)}

    def look_up(name: HostPort) -> tuple[Endpoint, ...]:
        if name.host in known:
            return known[name.host]
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")

    monkeypatch.setattr(diagnosis, "addresses_of", look_up)
    monkeypatch.setattr(diagnosis, "is_own", lambda _: False)
    monkeypatch.setattr(diagnosis, "check_contact", lambda endpoint, *_: [str(endpoint)])
    contacts = [HostPort("gossip.example", 7), HostPort("lost.example", 7), Endpoint("10.0.0.1", 7)]
    good, bad, fixed = diagnosis._contacts(HostCheckOptions(contacts=contacts))
    assert (good, fixed) == ("127.0.0.1:7", "10.0.0.1:7")
    assert (bad.id, bad.severity, bad.what) == ("gossip.name", ERROR, "lost.example:7: Name or service not known")
