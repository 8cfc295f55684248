"""The routes of host.export in a real kernel. The test of the page on BGP has them read by BIRD."""

import subprocess

import pytest

from pyminuteman.host.exported_routes import prune_exported, read_exported, write_exported
from tests.support.cluster.cluster_namespaces import ClusterNamespaces

pytestmark = pytest.mark.kernel

OURS = frozenset({"192.0.2.100", "2001:db8:100::1"})


def test_only_our_routes_come_and_go() -> None:
    with ClusterNamespaces(1, ipv6=True) as namespaces, namespaces.inside(0):
        assert not write_exported(frozenset()), "the table does not exist yet"
        for address in "192.0.2.7", "2001:db8::7":
            subprocess.run(["ip", "route", "add", address, "dev", "lo", "table", "77"], check=True)
        assert write_exported(OURS)
        assert not write_exported(OURS)
        assert prune_exported(["192.0.2.100", "192.0.2.101"]) == read_exported() == {"192.0.2.100"}
        assert prune_exported([]) == set()
        listed = subprocess.check_output(["ip", "route", "show", "table", "all"], text=True)
        assert {line.split()[0] for line in listed.splitlines() if "table 77" in line} == {"192.0.2.7", "2001:db8::7"}
