"""Which tests `make quick` and `make test` leave out, and which also run with iptables. `make test-all` runs them all.

A test is marked ``long`` by what it needs, and never because it is slow or has failed. Paths are prefixes of test ids, without
``tests/``. A single test of a file can also carry the mark itself.
"""

from __future__ import annotations

import pytest

SLOW = (
    "api/test_openapi", "cli/test_keys_cluster", "cli/test_members", "cli/test_start", "cli/test_vips",
    "contracts/test_detectors", "csrc", "docs", "host/test_looks", "host/test_packet_filter",
    "ipvs/test_drain_of_ended_connections", "kv/test_persistence", "kv/test_trio_driver", "membership/test_trio_driver",
    "simulation", "sources/test_mesos_cluster", "_system/test_output",
)  # fmt: skip
"""Tests of `make test` that start programs, or simulate whole clusters."""
QUICK_LOOPS = (
    "controller/test_change_events.", "controller/test_claim_reader.", "controller/test_event_log.",
    "controller/test_host_follower.", "controller/test_publisher.", "controller/test_sources.",
    "controller/test_status_reader.", "health/test_checks.", "health/test_monitor.", "sources/test_base.",
    "sources/test_mesos_servers.", "sources/test_push", "vips/test_dns_",
)  # fmt: skip
"""Files whose tests with the mark ``trio`` hardly wait, and so count as quick."""

COMPACT_KERNEL_SET = ("contracts/", "kernel/test_ipvsadm_parity.", "kernel/test_traffic.", "kernel/test_daemon_cluster.")
"""The tests on a real kernel that `make test` runs. All others with the mark ``kernel`` are long."""
LONG = {
    "real servers": ("api/test_prometheus", "etcd/test_client", "etcd/test_mirror", "health/test_mariadb", "kv/test_etcd."),
    "Docker": ("kernel/test_docker_cluster",),
    "a browser": ("api/web/test_browser", "api/web/test_live_page"),
    "the documentation, as typed": ("docs/test_library", "docs/test_migration", "examples/"),
    "packaging": ("packaging/",),
    "other compilers, sanitizers and fuzzers": ("csrc/test_compile", "csrc/test_sanitizers", "membership/test_fuzz_wire"),
    "long simulations": (
        "simulation/test_balancing", "simulation/test_cold_start", "simulation/test_many_deaths", "simulation/test_scenarios",
        "simulation/test_definitions", "simulation/test_stores", "simulation/test_thousand",
    ),
    "failure detection in real time": ("membership/test_frozen_interpreter", "membership/test_pulse", "netns/"),
    "the tools that test and measure": ("benchmarks/", "soak/", "testing/"),
}  # fmt: skip
BATCH = ("benchmarks/", "csrc/", "membership/test_fuzz_wire", "packaging/", "simulation/")
"""Long tests that compute and hardly wait, unless they need a kernel."""
REAL_SERVERS = frozenset({"shared_etcd", "own_etcd", "running_dockerd", "real_consul"})
"""Fixtures that start a server."""
REAL_SIDES = {
    "contracts/test_store.": "etcd",
    "sources/test_docker.": "dockerd",
    "sources/test_kubernetes.": "real",
    "sources/test_mesos_cluster.": "real",
}
"""Suites that a double and a real server both pass, each with the parameter that stands for the server."""


def name_of(item: pytest.Item) -> str:
    return item.nodeid.removeprefix("tests/")


def is_long(item: pytest.Item) -> bool:
    name = name_of(item)
    if item.get_closest_marker("long"):
        return True
    if item.get_closest_marker("kernel"):
        return not name.startswith(COMPACT_KERNEL_SET)
    if any(name.startswith(paths) for paths in LONG.values()):
        return True
    if REAL_SERVERS.intersection(getattr(item, "fixturenames", ())):
        return True
    parameters = name.partition("[")[2].removesuffix("]").split("-")
    return any(name.startswith(path) and side in parameters for path, side in REAL_SIDES.items())


def is_slow(item: pytest.Item) -> bool:
    name = name_of(item)
    if is_long(item) or item.get_closest_marker("kernel"):
        return True
    if item.get_closest_marker("trio") and not name.startswith(QUICK_LOOPS):
        return True  # it waits in real time
    return name.startswith(SLOW)


def is_batch(item: pytest.Item) -> bool:
    return is_long(item) and name_of(item).startswith(BATCH) and not item.get_closest_marker("kernel")


def runs_with_its_packet_filter(item: pytest.Item) -> bool:
    """Every case of the fixture ``packet_filter`` runs with nftables, and those with the mark ``iptables`` with the others."""
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    return parameters.get("packet_filter", "nft") == "nft" or item.get_closest_marker("iptables") is not None
