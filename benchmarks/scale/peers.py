"""The lanes of HAProxy and keepalived. Their checks are timed by the daemon's defaults, and their logs tell what is out."""

import os
import re
import subprocess
from collections.abc import Sequence
from pathlib import Path

from benchmarks.hosts import VIP_PORT
from benchmarks.scale.backends import BALANCER
from benchmarks.scale.plan import POLICY, WEB_NAME, WEB_PATH, Backend, Case, Table, WebCheck
from benchmarks.scale.web import CERTIFICATE
from tests.support.cluster.cluster_namespaces import ClusterNamespaces

HAPROXY_OUT = re.compile(r"Server \S+/([\d.]+)_(\d+) is DOWN")
KEEPALIVED_OUT = re.compile(r"Disabling service \[([\d.]+)\]:tcp:(\d+) ")


class Peer:
    first_checks = 1
    """A peer has started once it checks at all."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path, pattern: re.Pattern[str], case: Case) -> None:
        self.process = process
        self._log = log
        self._pattern = pattern
        self._victims = set(case.victims())
        self._bytes_read = 0
        self._out: set[Backend] = set()

    def out(self) -> set[Backend]:
        with self._log.open("rb") as log:
            log.seek(self._bytes_read)
            lines, newline, _unfinished = log.read().rpartition(b"\n")
        self._bytes_read += len(lines) + len(newline)
        self._out.update(Backend(address, int(port)) for address, port in self._pattern.findall(lines.decode()))
        return self._out

    def victims_out(self) -> set[Backend]:
        return self._victims & self.out()

    def status(self) -> None:
        return None


def start_haproxy(
    table: Table, hosts: ClusterNamespaces, directory: Path, *, checked: bool = True, web_check: WebCheck | None = None
) -> subprocess.Popen[bytes]:
    options = [] if web_check is None else _web_options(web_check, directory)
    (directory / "haproxy.cfg").write_text(haproxy(table, checked=checked, options=options))
    with (directory / "log").open("w") as log:
        return hosts.start(BALANCER, ["haproxy", "-db", "-f", str(directory / "haproxy.cfg")], stdout=log, stderr=log)


def start_keepalived(
    table: Table, hosts: ClusterNamespaces, directory: Path, *, checked: bool = True
) -> subprocess.Popen[bytes]:
    (directory / "keepalived.conf").write_text(keepalived(table, checked=checked))
    command = ["keepalived", "--dont-fork", "--dont-respawn", "--check", "--log-console", "--no-syslog"]
    command += [f"--use-file={directory}/keepalived.conf", f"--pid={directory}/pid", f"--checkers_pid={directory}/checkers.pid"]
    source = Path(__file__).with_name("ipvs_stand_in.c")
    library = directory / "ipvs_stand_in.so"
    subprocess.run(["cc", "-O2", "-shared", "-fPIC", "-o", library, source], check=True)
    (directory / "added").touch()
    environment = os.environ | {"LD_PRELOAD": str(library), "IPVS_STAND_IN_TALLY": str(directory / "added")}
    with (directory / "log").open("w") as log:
        return hosts.start(BALANCER, command, stdout=log, stderr=log, env=environment)


def added_by_keepalived(directory: Path) -> int:
    """How many destinations it has given to the stand-in for IPVS."""
    return (directory / "added").stat().st_size


def _web_options(check: WebCheck, directory: Path) -> list[str]:
    lines = [f"option httpchk GET {WEB_PATH}"]
    if check.expect:
        lines.append(f"http-check expect string {check.expect}")
    if check.is_tls:
        lines.append(f"default-server check-ssl verify required ca-file {directory / CERTIFICATE} verifyhost {WEB_NAME}")
    return lines


def haproxy(table: Table, *, checked: bool, options: Sequence[str] = ()) -> str:
    lines = [
        "global",
        "  nbthread 1",
        "  maxconn 1000",
        "defaults",
        "  mode tcp",
        "  balance leastconn",
        f"  timeout connect {_ms(POLICY.timeout_seconds)}",
        f"  timeout check {_ms(POLICY.timeout_seconds)}",
        "  timeout client 1h",
        "  timeout server 1h",
        *(f"  {option}" for option in options),
    ]
    if checked:
        lines += [
            f"  default-server check inter {_ms(POLICY.interval_seconds)} fastinter {_ms(POLICY.undecided_interval_seconds)}",
            f"  default-server rise {POLICY.rise} fall {POLICY.fall}",
        ]
    for vip, backends in table.items():
        lines += [f"listen {vip}", f"  bind {vip}:{VIP_PORT} transparent"]  # the host does not have the address
        lines += [f"  server {address}_{port} {address}:{port}" for address, port in backends]
    return "\n".join(lines) + "\n"


def keepalived(table: Table, *, checked: bool) -> str:
    check = [
        "    inhibit_on_failure",
        "    TCP_CHECK {",
        f"      connect_timeout {POLICY.timeout_seconds:g}",
        f"      retry {POLICY.fall - 1}",
        f"      delay_before_retry {POLICY.undecided_interval_seconds:g}",
        "    }",
    ]
    lines = []
    for vip, backends in table.items():
        lines += [f"virtual_server {vip} {VIP_PORT} {{", "  protocol TCP", "  lb_kind NAT", "  lb_algo wlc"]
        lines += [f"  delay_loop {POLICY.interval_seconds:g}"]
        for address, port in backends:
            lines += [f"  real_server {address} {port} {{", *(check if checked else []), "  }"]
        lines += ["}"]
    return "\n".join(lines) + "\n"


def _ms(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"
