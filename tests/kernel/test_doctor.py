"""``minuteman doctor`` on a kernel with IPVS.

Each prerequisite is broken, found, put right by --fix, and as it was by --undo.
"""

import json
import os
import socket
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from pyminuteman.cli.application import Application
from pyminuteman.cli.root import root
from pyminuteman.host.journal import Journal, namespace_id
from pyminuteman.host.setup import HostSettings, HostSetup
from pyminuteman.host.sysctls import read_sysctl, write_sysctl
from pyminuteman.ipvs import ServiceKey
from pyminuteman.membership import Key, save_key_file
from tests.support.host_namespaces import Inside
from tests.support.kernel import ip, ipvsadm
from tests.support.tools import tool

pytestmark = pytest.mark.kernel

CONNTRACK, NODEST, TEMPLATE = (
    f"net.ipv4.vs.{name}" for name in ("conntrack", "expire_nodest_conn", "expire_quiescent_template")
)


class Doctor:
    """Runs it in this process; findings by id."""

    def __init__(self, directory: Path) -> None:
        self.state = directory / "state"

    def __call__(self, *words: str, expect: int | None = None) -> Result:
        if not {"--config", "--no-config"} & set(words):
            words = ("--no-config", *words)  # this machine's own is none of the test's
        place = ("--state-directory", str(self.state), "--api-socket", str(self.state / "api.sock"))
        result = CliRunner().invoke(root, ["doctor", *place, *words], obj=Application())
        assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
        assert expect in {None, result.exit_code}, result.output
        return result

    def findings(self, *words: str) -> dict[str, dict[str, Any]]:
        document = json.loads(self("-o", "json", *words).stdout)
        assert document["version"] == 1
        return {found["id"]: found for found in document["findings"]}


@pytest.fixture
def doctor(tmp_path: Path) -> Doctor:
    return Doctor(tmp_path)


@pytest.fixture
def healthy(doctor: Doctor) -> Iterator[Doctor]:
    doctor("--fix", expect=0)
    yield doctor
    doctor("--undo", expect=0)


def device_state() -> str:
    shown = subprocess.run(["ip", "-br", "link"], capture_output=True, text=True, check=True).stdout
    flags = [line.split("<")[1] for line in shown.splitlines() if line.startswith("minuteman ")]
    return "absent" if not flags else "up" if "UP" in flags[0].rstrip(">").split(",") else "down"


def rules() -> int:
    shown = subprocess.run([tool("iptables-legacy-save", "iptables")], capture_output=True, text=True, check=True).stdout
    nft = subprocess.run(
        [tool("nft", "nftables"), "list", "table", "inet", "minuteman"], capture_output=True, text=True, check=False
    )
    return shown.count("MINUTEMAN") + nft.stdout.count("chain")


def test_doctor_fixes_a_fresh_host_and_undoes_it(doctor: Doctor) -> None:
    names = (CONNTRACK, NODEST, TEMPLATE)
    doctor.findings()  # has the kernel load what it is asked for
    before = [read_sysctl(name) for name in names], device_state(), rules()
    assert before == (["0", "0", "0"], "absent", 0)
    result = doctor(expect=3)
    assert "(--fix does it)" in result.stdout
    assert "error, " in result.stderr
    fixed = doctor("--fix", expect=0)
    assert "done: host.device: the device minuteman is there and up\n" in fixed.stderr
    assert ([read_sysctl(name) for name in names], device_state()) == (["1", "1", "1"], "up")
    assert rules() > 0
    again = doctor("--fix", expect=0)
    assert "done:" not in again.stderr
    undone = doctor("--undo", expect=0)
    assert "undone: firewall" in undone.stderr
    assert ([read_sysctl(name) for name in names], device_state(), rules()) == before
    assert doctor("--undo", expect=0).stderr == "there was nothing to undo\n"


def delete_rules() -> None:
    for command in ("iptables-legacy", "ip6tables-legacy"):
        for table in ("nat", "filter"):
            subprocess.run([tool(command, "iptables"), "-t", table, "-F"], check=True)
    subprocess.run([tool("nft", "nftables"), "delete", "table", "inet", "minuteman"], check=False, capture_output=True)


BREAKAGES: dict[str, tuple[str, str, Callable[[], object]]] = {
    "no device": ("host.device", "error", partial(ip, "link del minuteman")),
    "a device that is down": ("host.device", "error", partial(ip, "link set minuteman down")),
    "no rules": ("host.firewall", "error", delete_rules),
    "no conntrack of IPVS": (f"sysctl.{CONNTRACK}", "error", partial(write_sysctl, CONNTRACK, "0")),
    "hanging clients of removed backends": (f"sysctl.{NODEST}", "warning", partial(write_sysctl, NODEST, "0")),
    "templates that outlive a drain": (f"sysctl.{TEMPLATE}", "warning", partial(write_sysctl, TEMPLATE, "0")),
    "reuse of connections": (
        "sysctl.net.ipv4.vs.conn_reuse_mode",
        "warning",
        partial(write_sysctl, "net.ipv4.vs.conn_reuse_mode", "0"),
    ),
}


def test_doctor_finds_and_fixes_each_fault(healthy: Doctor) -> None:
    for what, (identity, severity, breaks) in BREAKAGES.items():
        breaks()
        found = healthy.findings()
        assert (found[identity]["severity"], found[identity]["fixable"]) == (severity, True), what
        assert found[identity]["why"]
        assert found[identity]["fix"]
        assert [key for key, value in found.items() if value["severity"] == "error" and key != identity] == [], what
        healthy("--fix", expect=0)
    found = healthy.findings()
    assert {found[identity]["severity"] for identity, _, _ in BREAKAGES.values()} == {"ok"}
    breaks()
    healthy(expect=3)


def test_vips_without_a_daemon(doctor: Doctor) -> None:
    """Who runs a daemon has it say which VIPs there are; otherwise they need no more than an address on the device."""
    doctor.state.mkdir(mode=0o700)
    with socket.socket(socket.AF_UNIX) as daemon:
        daemon.bind(str(doctor.state / "api.sock"))
        daemon.listen()
        assert "host.masquerade" not in doctor("--fix").stderr
    ip("addr add 11.0.0.1/32 dev minuteman")
    ipvsadm("-R", stdin="-A -t 11.0.0.1:80 -s rr\n-a -t 11.0.0.1:80 -r 10.0.0.2:80 -m\n-A -t 12.0.0.1:80 -s rr\n")
    found = doctor.findings()["host.masquerade"]
    assert (found["severity"], found["fixable"], "11.0.0.1 are" in found["what"]) == ("error", True, True)
    assert "done: host.masquerade" in doctor("--fix").stderr
    found = doctor.findings()["host.masquerade"]
    assert (found["severity"], "12.0.0.1 are" in found["what"]) == ("info", True)  # others'


def test_a_service_that_still_lacks_its_address_is_foreign_only_outside_the_usual_range(doctor: Doctor) -> None:
    ip("addr add 198.19.0.2/32 dev lo")
    ipvsadm("-R", stdin="".join(f"-A -t {address}:80 -s rr\n" for address in ("198.19.0.1", "198.19.0.2", "12.0.0.1")))
    doctor("--fix")
    assert "connections to 12.0.0.1, 198.19.0.2 are not masqueraded" in doctor.findings()["host.masquerade"]["what"]


def test_a_port_that_is_taken_needs_a_fix_only_without_a_daemon(doctor: Doctor) -> None:
    doctor.state.mkdir(mode=0o700)
    with socket.create_server(("127.0.0.1", 61420)), socket.socket(socket.AF_UNIX) as daemon:
        assert doctor.findings("--bind", "127.0.0.1")["gossip.port"]["fix"]
        daemon.bind(str(doctor.state / "api.sock"))
        daemon.listen()
        assert not doctor.findings("--bind", "127.0.0.1")["gossip.port"]["fix"]


def test_forwarding_is_written_only_when_that_is_asked_for(doctor: Doctor) -> None:
    write_sysctl("net.ipv4.ip_forward", "0")
    doctor("--fix", expect=0)
    assert doctor.findings()["sysctl.net.ipv4.ip_forward"]["severity"] == "info"
    assert "ip_forward" not in doctor().stdout, "nothing is known to need it"
    assert doctor.findings("--forward")["sysctl.net.ipv4.ip_forward"]["fixable"]
    doctor("--fix", "--forward", expect=0)
    assert read_sysctl("net.ipv4.ip_forward") == "1"
    doctor("--undo", "--forward", expect=0)
    assert read_sysctl("net.ipv4.ip_forward") == "0"


def test_doctor_takes_requirements_from_the_configuration(doctor: Doctor, tmp_path: Path) -> None:
    key = tmp_path / "key"
    save_key_file(key, [Key.generate()])
    file = tmp_path / "config.toml"
    file.write_text(
        f"""
node = {{bind = "127.0.0.1:61420", state_directory = "{tmp_path}"}}
cluster = {{name = "east", contacts = ["127.0.0.1:61420", "127.0.0.1:61999"], key_file = "{key}"}}
names = {{dns_bind = "127.0.0.1:53"}}
ipvs = {{managed = ["11.0.0.0/8", "fd01::/16"]}}
host = {{device = "vips0", masquerade = "none", guard = false, portmap_bypass = false}}
namespaces = {{directory = "{tmp_path}"}}
api = {{tcp = "127.0.0.1:61421", token_file = "{key}"}}
"""
    )
    with socket.create_server(("127.0.0.1", 61421)):
        found = doctor.findings("--config", str(file))
    assert (found["config"]["severity"], found["config"]["what"]) == ("ok", f"{file} is valid")
    assert found["host.device"]["what"] == "there is no device vips0"
    assert "host.firewall" not in found
    assert "sysctl.net.ipv6.conf.all.forwarding" in found
    assert "udp and tcp port 127.0.0.1:53 are free" in found["dns.port"]["what"]
    assert (found["api.port"]["severity"], "is taken" in found["api.port"]["what"]) == ("info", True)
    assert found["rights.net_bind_service"]["severity"] == "ok"
    assert found["rights.sys_admin"]["severity"] == "ok"
    assert found["files.key"]["severity"] == "ok"
    assert "127.0.0.1:61999 is unreachable" in found["gossip.tcp"]["what"]  # and this host itself is not asked
    # What is said here counts; the rest is as the file has it.
    other = doctor.findings("--config", str(file), "--device", "lo", "--contact", "127.0.0.2:7")
    assert other["host.device"]["severity"] == "ok"
    assert "127.0.0.2:7 is unreachable" in other["gossip.tcp"]["what"]
    doctor("--fix", "--config", str(file))
    assert "vips0" in subprocess.run(["ip", "-br", "link"], capture_output=True, text=True, check=True).stdout
    doctor("--undo", "--config", str(file), expect=0)
    assert "vips0" not in subprocess.run(["ip", "-br", "link"], capture_output=True, text=True, check=True).stdout


def test_a_scheduler_that_the_kernel_does_not_have(healthy: Doctor) -> None:
    found = healthy.findings("--scheduler", "wlc", "--scheduler", "nosuch", "--scheduler", "mh")
    assert {name: found[f"kernel.scheduler.{name}"]["severity"] for name in ("wlc", "nosuch", "mh")} == {
        "wlc": "ok",
        "nosuch": "error",
        "mh": "ok",
    }
    assert "modprobe ip_vs_nosuch" in found["kernel.scheduler.nosuch"]["fix"]
    assert ipvsadm("-Sn") == ""  # what it tried them with is gone
    healthy("--scheduler", "nosuch", expect=1)


def test_a_foreign_service_at_the_probe_address_is_left_alone(doctor: Doctor) -> None:
    ipvsadm("-A", "-t", "192.0.2.255:1", "-s", "sh")
    assert doctor.findings("--scheduler", "rr")["kernel.scheduler.rr"]["severity"] == "info"
    assert ipvsadm("-Sn") == "-A -t 192.0.2.255:1 -s sh\n"


def test_a_diagnosis_changes_nothing(healthy: Doctor) -> None:
    ipvsadm("-A", "-t", "11.0.0.1:80", "-s", "rr")
    before = ipvsadm("-Sn"), rules(), healthy.state.joinpath("host-undo.json").read_bytes()
    healthy()
    assert (ipvsadm("-Sn"), rules(), healthy.state.joinpath("host-undo.json").read_bytes()) == before


def test_doctor_fixes_file_permissions(healthy: Doctor, tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.touch()
    key.chmod(0o644)
    healthy.state.chmod(0o777)
    words = ("--key-file", str(key))
    found = healthy.findings(*words)
    assert (found["files.key"]["severity"], found["files.state_directory"]["severity"]) == ("error", "error")
    assert "done: files.key: fixed" in healthy("--fix", *words, expect=0).stderr
    assert (key.stat().st_mode & 0o777, healthy.state.stat().st_mode & 0o777) == (0o600, 0o755)


@pytest.mark.usefixtures("healthy")
def test_another_namespace(tmp_path: Path) -> None:
    with Inside() as there:
        other = Doctor(tmp_path)
        assert other.findings("--netns", there.path)["host.device"]["severity"] == "error"
        other("--fix", "--netns", there.path, expect=0)
        assert (device_state(), there.run(device_state)) == ("up", "up")
        other("--undo", "--netns", there.path, expect=0)
        assert (device_state(), there.run(device_state)) == ("up", "absent")


def test_an_unreadable_journal_is_reported_and_set_aside(doctor: Doctor) -> None:
    doctor.state.mkdir(mode=0o700)
    journal = doctor.state / "host-undo.json"
    journal.write_text("nonsense")
    found = doctor.findings()["files.journal"]
    assert (found["severity"], found["fixable"], journal.read_text()) == ("warning", True, "nonsense")
    assert "done: files.journal: fixed" in doctor("--fix", expect=0).stderr
    assert device_state() == "up"
    assert doctor.state.joinpath("host-undo.json.damaged").read_text() == "nonsense"
    assert doctor.findings()["files.journal"]["severity"] == "info"
    doctor("--undo", expect=0)
    assert device_state() == "absent"


NOBODY = 65534


@contextmanager
def nobody() -> Iterator[None]:
    """This process as a user without rights, as the daemon is; a program of theirs may not reach this Python."""
    os.setegid(NOBODY)
    os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


@pytest.fixture
def theirs(doctor: Doctor) -> Doctor:
    """A state directory that is the daemon's user's, where root has set the host up."""
    for parent in list(doctor.state.parents)[:3]:
        parent.chmod(parent.stat().st_mode | 0o055)
    doctor.state.mkdir(mode=0o700)
    os.chown(doctor.state, NOBODY, NOBODY)
    doctor("--fix", expect=0)
    return doctor


def test_files_written_by_root_belong_to_the_daemons_user(theirs: Doctor) -> None:
    def remembered() -> Mapping[str, str]:
        with nobody():
            return Journal(theirs.state).recall(namespace_id(None), "device")

    assert remembered() == {"minuteman": "absent"}
    write_sysctl(NODEST, "0")
    theirs("--fix", expect=0)
    assert remembered() == {"minuteman": "absent"}
    # Files that root has left there are found, and given back.
    (theirs.state / "identity.json").write_text("{}")
    os.chown(theirs.state / "host-undo.json", 0, 0)
    found = theirs.findings()["files.state_directory"]
    assert "host-undo.json, identity.json" in found["what"]
    assert found["fix"] == f"chown -R nobody: {theirs.state}"
    theirs("--fix", expect=0)
    assert {path.stat().st_uid for path in theirs.state.iterdir()} == {NOBODY}
    assert theirs.findings()["files.state_directory"]["severity"] == "ok"


def test_a_root_owned_journal_affects_only_undo(theirs: Doctor) -> None:
    os.chown(theirs.state / "host-undo.json", 0, 0)
    with nobody():
        journal = Journal(theirs.state)
        journal.remember("1", "device", {"minuteman": "absent"})
        assert Journal(theirs.state).steps("1") == ["device"]
    assert (
        f"Permission denied (files there must belong to the daemon's user: chown -R nobody: {theirs.state})" in journal.problem
    )
    assert "it is set aside as host-undo.json.damaged" in journal.problem


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--fix", "--undo"], "not both"),
        (["--bind", "nonsense:x"], "--bind"),
        (["--contact", "10.0.0.1:99999"], "--contact"),
        (["--insecure", "--key-file", "x"], "--key-file or --insecure, not both"),
        (["--announce", "loudly"], "--announce"),
        (["--timeout", "0"], "--timeout"),
    ],
)
def test_wrong_usage(doctor: Doctor, words: list[str], message: str) -> None:
    assert message in doctor(*words, expect=2).stderr


def test_bad_values_are_findings_or_errors_and_no_tracebacks(doctor: Doctor) -> None:
    assert "is not a valid device name" in doctor("--device", "no/name", "--fix", expect=1).stderr
    assert "cannot be opened" in doctor("--netns", "/no/such", "--fix", expect=1).stderr
    assert "could not be checked" in doctor("--netns", "/no/such").stdout


def test_many_vips_in_iptables_get_advice_and_no_error(doctor: Doctor) -> None:
    doctor("--fix", "--masquerade", "iptables", expect=0)
    with HostSetup(HostSettings(masquerade="iptables")) as setup:
        setup.before_ipvs([], [ServiceKey.tcp("11.0.0.1", port) for port in range(1, 101)])
    shown = doctor("--fix", "--masquerade", "iptables", expect=0).stdout
    advice, fix = shown[shown.index("info     iptables has rules for 100 VIPs") :].splitlines()[:2]
    assert advice.endswith("[limits.iptables]")
    assert "nftables" in fix
    doctor("--undo", "--masquerade", "iptables", expect=0)
