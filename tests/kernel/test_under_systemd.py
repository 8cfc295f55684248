"""The unit as it is shipped, under a real systemd: it lets the daemon do what it does, and nothing else.

Of the unit, the command is another, and what hides the directories in which this Python lies.
"""

import json
import socket
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path

import pytest

from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.ipvs import IPVSTable, Scope
from tests.support.cluster import owned_namespaces
from tests.support.cluster.owned_namespaces import run_lines
from tests.support.kernel import ipvsadm
from tests.support.packet_filters import PACKET_FILTERS, host_with
from tests.support.systemd import ROOT, Systemd
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel

SERVICE = f"{sys.executable} -m tests.support.confined"
ALLOWED = {
    "low port",
    "drop",
    "converge",
    "device",
    "store",
    "listen",
    "read configuration",
    "watch",
    "seal",
    "certificates",
    "modules",
}
WITHOUT_CHECKS = """
node.bind = "10.0.0.1"
cluster.insecure = true
ipvs.managed = ["198.18.0.0/15"]
ipvs.drain_seconds = 0
health.check = ""
source = [{ name = "files", place = "file:/etc/minuteman/vips.d" }]
"""
TWO_BACKENDS = """
[[vip]]
listen = "tcp://198.18.0.1:80"
scheduler = "rr"
backend = [{{ address = "10.0.0.2", port = 8080 }}, {{ address = "10.0.0.2", port = {closed} }}]
"""
FORBIDDEN = {
    "sysctl": "EROFS",
    "configuration": "EACCES",
    "namespace": "EPERM",
    "priority": "EPERM",
    "code": "EPERM",
    "packets": "EAFNOSUPPORT",
    "raw": "EPERM",
    "root": "EPERM",
    "others": "EPERM",
    "setuid file": "EPERM",
    "iptables-legacy": "EPERM",
}


@contextmanager
def other_namespace() -> Iterator[str]:
    """A network namespace with a name, as ``ip netns`` makes them, and its loopback device up."""
    name = f"{owned_namespaces.unused_stem()}-blue"
    run_lines([f"netns add {name}"])
    run_lines(["link set lo up"], namespace=name)
    try:
        yield f"/run/netns/{name}"
    finally:
        owned_namespaces.delete([name])


def found(systemd: Systemd, directory: str = "minuteman") -> dict[str, str]:
    systemd_says: dict[str, str] = json.loads(systemd.read(f"/var/lib/{directory}/found.json"))
    return systemd_says


def confined(*words: str, settings: tuple[str, ...] = (), drop_ins: tuple[str, ...] = ()) -> Systemd:
    command = " ".join([SERVICE, *words])
    return Systemd(command, drop_ins=drop_ins, settings=(f"WorkingDirectory={ROOT}", *settings))


def test_the_daemons_work_is_permitted_and_nothing_else() -> None:
    with confined("NET_ADMIN,NET_BIND_SERVICE,LEASE", settings=("WatchdogSec=12",)) as systemd:
        systemd.control("start", "minuteman")
        answers = found(systemd)
        assert {name: answers[name] for name in ALLOWED} == dict.fromkeys(ALLOWED, "done")
        assert {name: answers[name] for name in FORBIDDEN} == FORBIDDEN
        # The sysctls are those that are shipped; "ip" and the Python itself are all the processes it ever sees.
        assert (answers["conntrack"], answers["umask"], answers["seen processes"]) == ("1", "0o77", "1")
        assert ipvsadm("-Sn") == "-A -t 11.0.0.1:80 -s wlc\n-a -t 11.0.0.1:80 -r 10.0.0.1:8080 -m -w 1\n"
        assert systemd.show("minuteman", "StatusText") == "1 service"
        _a_life(systemd)


def _a_life(systemd: Systemd) -> None:
    main = systemd.show("minuteman", "MainPID")
    systemd.control("reload", "minuteman")
    systemd.until(lambda: systemd.show("minuteman", "StatusText") == "reloaded", "it has reloaded")
    assert systemd.show("minuteman", "ActiveState") == "active"
    assert systemd.show("minuteman", "MainPID") == main

    # A loop that hangs is ended by the watchdog; the kernel's table stays, and the next one starts.
    before = ipvsadm("-Sn")
    systemd.control("kill", "--signal=USR2", "--kill-whom=main", "minuteman")
    systemd.until(lambda: systemd.show("minuteman", "NRestarts") == "1", "the watchdog has had it started again")
    assert ipvsadm("-Sn") == before
    systemd.until(lambda: systemd.show("minuteman", "ActiveState") == "active", "it runs again")
    assert systemd.show("minuteman", "MainPID") != main

    systemd.control("stop", "minuteman")
    assert (systemd.show("minuteman", "ActiveState"), systemd.show("minuteman", "Result")) == ("inactive", "success")
    assert ipvsadm("-Sn") == before


def test_other_namespaces_take_a_drop_in() -> None:
    with (
        other_namespace() as path,
        confined("NET_ADMIN,NET_BIND_SERVICE,LEASE,SYS_ADMIN", path, drop_ins=("namespaces.conf",)) as systemd,
    ):
        systemd.control("start", "minuteman")
        answers = found(systemd)
        assert answers[f"enter {path}"] == "done"
        assert {name: answers[name] for name in ALLOWED} == dict.fromkeys(ALLOWED, "done")
        # What comes with it, as the page about it says: sysctls, namespaces of networks, and all that CAP_SYS_ADMIN is.
        changed = {"sysctl": "done", "namespace": "done", "setuid file": "EPERM"}
        assert {name: answers[name] for name in FORBIDDEN} == FORBIDDEN | changed


def test_a_daemon_for_one_namespace_needs_no_extra_capability() -> None:
    with other_namespace() as path, confined("NET_ADMIN,NET_BIND_SERVICE,LEASE") as systemd:
        name = Path(path).name
        systemd.control("start", f"minuteman@{name}")
        answers = found(systemd, f"minuteman-{name}")
        assert {key: answers[key] for key in ALLOWED} == dict.fromkeys(ALLOWED, "done")
        assert {key: answers[key] for key in FORBIDDEN} == FORBIDDEN | {"sysctl": "done"}
        assert ipvsadm("-Sn") == ""
        with IPVSTable(scope=Scope.everything(), netns=path) as table:
            assert table.export() == "-A -t 11.0.0.1:80 -s wlc\n-a -t 11.0.0.1:80 -r 10.0.0.1:8080 -m -w 1\n"


def test_drop_ins_permit_what_they_are_for() -> None:
    purposes = {
        "iptables.conf": {"iptables-legacy", "raw"},
        "realtime.conf": {"priority"},
        "sysctls.conf": {"sysctl"},
    }
    permitted = set().union(*purposes.values())
    with confined("NET_ADMIN,NET_RAW,NET_BIND_SERVICE,LEASE", drop_ins=tuple(purposes)) as systemd:
        systemd.control("start", "minuteman")
        answers = found(systemd)
        assert (answers["drop"], answers["drop more"]) == ("done", "done")
        assert {name: answers[name] for name in FORBIDDEN} == FORBIDDEN | dict.fromkeys(permitted, "done")


def test_a_service_ends_for_a_restart_and_is_told_of_a_shutdown() -> None:
    # Like the daemon, it decides only when it has seen both signals, which may be handled in either order.
    traps = (
        "why() { echo to be back; }; runs() { true; }; trap 'runs() { false; }' TERM; trap 'why() { echo with its host; }' PWR"
    )
    command = f'/bin/sh -c "{traps}; echo up >&2; while runs; do sleep 0.1; done; why >&2"'
    with Systemd(command, settings=("Type=exec", "WatchdogSec=0")) as systemd:

        def has_said(*expected: str) -> None:
            systemd.until(
                lambda: [line for line in systemd.said().splitlines() if line != "Terminated"] == list(expected), str(expected)
            )

        systemd.control("start", "minuteman")
        has_said("up")
        systemd.control("restart", "minuteman")
        has_said("up", "to be back", "up")
        systemd.control("start", "--no-block", "shutdown.target")
        has_said("up", "to be back", "up", "with its host")
        systemd.until(lambda: systemd.show("minuteman", "ActiveState") == "inactive", "which is no failure")


@pytest.mark.parametrize(("code", "again"), [(78, False), (6, False), (1, True)])
def test_a_permanent_failure_is_not_restarted(code: int, again: bool) -> None:
    with Systemd(f"/bin/sh -c 'exit {code}'") as systemd:
        systemd.control("start", "minuteman", check=False)
        if again:
            systemd.until(lambda: int(systemd.show("minuteman", "NRestarts")) >= 1, "it is started again")
        else:
            systemd.until(lambda: systemd.show("minuteman", "ActiveState") in {"failed", "inactive"}, "it is given up")
            assert systemd.show("minuteman", "NRestarts") == "0"
        assert systemd.show("minuteman", "ExecMainStatus") in {str(code), "0"}


@pytest.mark.parametrize("kind", PACKET_FILTERS)
def test_clients_of_port_80_are_nudged_and_reset_under_the_unit(kind: str) -> None:
    drop_ins = ("iptables.conf",) if kind == "iptables-legacy" else ()
    listing, rule = (
        ("nft list table inet minuteman_retry", " . 80") if kind == "nft" else ("iptables-save", "--ctorigdstport 80")
    )
    command = f"{sys.executable} -m pyminuteman run --config /etc/minuteman/config.toml"
    with host_with(kind), other_namespace() as path, Systemd(command, drop_ins=drop_ins) as systemd:
        name = Path(path).name
        run_lines([f"link add lan type veth peer name lan netns {name}", "address add 10.0.0.1/24 dev lan", "link set lan up"])
        run_lines(["address add 10.0.0.2/24 dev lan", "link set lan up"], namespace=name)
        systemd.write("/etc/minuteman/config.toml", WITHOUT_CHECKS)
        systemd.write("/etc/minuteman/vips.d/web.toml", "vip = []")
        systemd.control("start", "minuteman")
        closed_ports = count(9000)

        def is_rescued_at_once() -> bool:
            """With a new backend that refuses. A busy machine can spoil any one try."""
            closed = next(closed_ports)
            systemd.write("/etc/minuteman/vips.d/web.toml", TWO_BACKENDS.format(closed=closed))
            systemd.until(lambda: f"10.0.0.2:{closed} -m -w 1" in ipvsadm("-Sn"), "the kernel has the backend")
            systemd.until(lambda: rule in systemd.run(*listing.split(), check=False), "refusals are reported")
            slowest = 0.0
            for _ in range(2):
                began = time.perf_counter()
                socket.create_connection(("198.18.0.1", 80), PATIENCE_SECONDS).close()
                slowest = max(slowest, time.perf_counter() - began)
            return f"10.0.0.2:{closed} -m -w 0" in ipvsadm("-Sn") and slowest < 0.99  # no timer repeats a SYN sooner

        with in_namespace(path, lambda: socket.create_server(("10.0.0.2", 8080))):
            systemd.until(is_rescued_at_once, "a client repeats its SYN early")
            with socket.create_connection(("198.18.0.1", 80), PATIENCE_SECONDS) as waiting:
                systemd.write("/etc/minuteman/vips.d/web.toml", TWO_BACKENDS.format(closed=9999).replace("8080", "8081"))
                with pytest.raises(ConnectionResetError):
                    waiting.recv(1)
