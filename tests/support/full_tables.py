"""Fills the kernel's tables, and checks what becomes of health checks. It changes global limits: run it only in a guest."""

import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import trio

from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.faults import host_tables
from pyminuteman.health.faults.host_faults import CONNTRACK, NEIGHBOURS_IPV4
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import attempt

SET_UP = """
ip link set lo up
ip link add lan type veth peer name far; ip link set far up; ip link set lan up; ip address add 10.9.0.1/24 dev lan
iptables -A OUTPUT -m conntrack --ctstate NEW -j ACCEPT
"""


def limit(name: str, value: int) -> None:
    Path("/proc/sys/net", name).write_text(str(value))


def check(address: str, port: int) -> tuple[Result | None, str]:
    return trio.run(attempt, TCPCheck(address, port), 0.8)[:2]


def main() -> None:
    subprocess.run(["/bin/sh", "-ec", SET_UP], check=True)
    with ExitStack() as stack:
        place = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=200)).getsockname()
        for _ in range(64):
            stack.enter_context(socket.create_connection(place))
        limit("netfilter/nf_conntrack_max", 68)
        assert check("10.9.0.2", 80)[0] is Result.SILENT, "a busy table does not excuse a dead backend"

        limit("netfilter/nf_conntrack_max", 32)
        for _ in range(2):  # the first may evict the entry of the last check
            result, reason = check(*place)
        assert (result, CONNTRACK.what in reason) == (None, True), reason
        assert host_tables._conntrack_by_netlink()["drop"] == host_tables.read_tables()[CONNTRACK].drops

        limit("netfilter/nf_conntrack_max", 1000)
        assert check(*place)[0] is Result.PASSED
        limit("ipv4/neigh/default/gc_thresh3", 4)
        datagrams = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        for number in range(10, 20):
            with suppress(OSError):
                datagrams.sendto(b"", (f"10.9.0.{number}", 9))
        result, reason = check("10.9.0.3", 80)
        assert (result, NEIGHBOURS_IPV4.what in reason) == (None, True), reason


if __name__ == "__main__":
    main()
