"""A node follows its host's address, routes and clock."""

import contextlib
from pathlib import Path

import pytest

from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.owned_namespaces import run_lines
from tests.support.sites.embedded_nodes import Hosts

pytestmark = pytest.mark.kernel

# The guest has one clock for all its hosts, so a program's wrong clock is one that a file shifts.
PROGRAM = """
import pathlib, sys, time
name, address, contact, key_file, bind = sys.argv[1:]
directory = pathlib.Path(key_file).parent
real, shift = time.time, directory / f"shift-{name}"
time.time = lambda: real() + float(shift.read_text() if shift.exists() else 0)
from pyminuteman import VIP, Backend, open_node
with open_node(name=name, contacts=[contact], key_file=key_file, state_directory=directory / name, bind=bind) as node:
    node.set_vips([VIP.tcp("198.18.0.1", 80, [Backend(address, 8080)])])
    while True:
        problems = " ".join(f"[{problem.kind}: {problem.text}]" for problem in node.status().problems)
        print(node.endpoint, [(member.name, member.backends) for member in node.members()], problems, flush=True)
        time.sleep(0.5)
"""


@pytest.fixture
def hosts(tmp_path):
    with ClusterNamespaces(2) as spaces, contextlib.ExitStack() as stack:
        found = Hosts(spaces, tmp_path, stack)
        (tmp_path / "program.py").write_text(PROGRAM)
        found.serve(0)
        start(found, 0)
        yield found


def start(hosts, host, bind="0.0.0.0"):  # noqa: S104 - the default
    return hosts.start(
        host, hosts.directory / "program.py", f"n{host}", hosts.address(host), hosts.address(0), hosts.key_file, bind
    )


def last(hosts, host):
    return ["", *hosts.log(host).splitlines()][-1]


def ip(hosts, host, *lines):
    run_lines(lines, namespace=hosts.spaces.namespace(host))


def until_joined(hosts):
    """Each backend belongs to its node, both hosts reach both, and neither has a problem."""
    for host, members in enumerate(["[('n0', 1), ('n1', 1)]", "[('n1', 1), ('n0', 1)]"]):
        hosts.until(lambda host=host, members=members: last(hosts, host).strip() == f"{hosts.address(host)}:61420 {members}")
        hosts.until(lambda host=host: hosts.who(host) == f"n{1 - host}")


def test_a_node_joins_at_its_private_address_when_that_network_comes_late(hosts):
    private = f"{hosts.address(1)}/16 dev eth0"
    hosts.serve(1)
    public = ["link add wan type dummy", "link set wan up", "address add 203.0.113.2/32 dev wan", "route add default dev wan"]
    ip(hosts, 1, *public, f"address del {private}")
    start(hosts, 1)
    hosts.until(lambda: last(hosts, 1).startswith("203.0.113.2:61420") and "[isolated: " in last(hosts, 1))
    ip(hosts, 1, f"address add {private}")
    until_joined(hosts)


def test_an_address_that_the_host_no_longer_has_is_named(hosts):
    hosts.serve(1)
    start(hosts, 1, bind=hosts.address(1))
    until_joined(hosts)
    ip(hosts, 1, f"address del {hosts.address(1)}/16 dev eth0")
    hosts.until(lambda: f"[address: this host no longer has {hosts.address(1)}" in last(hosts, 1))
    ip(hosts, 1, f"address add {hosts.address(1)}/16 dev eth0")
    until_joined(hosts)


@pytest.mark.parametrize("days", [-3, 3])
def test_a_node_joins_when_its_clock_is_set_after_the_start(hosts, days):
    hosts.serve(1)
    shift = Path(hosts.directory / "shift-n1")
    shift.write_text(str(days * 86_400))
    start(hosts, 1)
    hosts.until(lambda: "[isolated: " in last(hosts, 1) and "clock" in last(hosts, 1))
    shift.with_suffix(".new").write_text("0")
    shift.with_suffix(".new").replace(shift)
    for host in range(2):
        hosts.until(lambda host=host: "('n0', 1)" in last(hosts, host) and "('n1', 1)" in last(hosts, host))
        hosts.until(lambda host=host: hosts.who(host) == f"n{1 - host}")
