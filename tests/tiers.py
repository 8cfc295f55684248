"""Gives tests the marks by which the make targets choose them. `make test-all` runs them all.

A test is ``long`` by what it needs, and ``heavy`` by its processor time, but never because it has failed. Paths are prefixes of
test ids, without ``tests/``. A single test of a file can also carry either mark itself.
"""

from __future__ import annotations

import pytest

from tests.support.forwarding import FORWARDS, MASQUERADE

SLOW = (
    "server/test_openapi", "cli/test_keys_cluster", "cli/test_members", "cli/test_start", "cli/test_vips",
    "contracts/test_detectors", "csrc", "docs", "doctor/test_looks", "host/filter/test_packet_filter",
    "ipvs/test_drain_of_ended_connections", "kv/gossip/test_persistence", "kv/gossip/test_trio_driver",
    "membership/driver/test_trio_driver", "simulation", "sources/mesos/test_mesos_cluster", "_system/test_output",
    "sources/nomad/test_nomad.",
)  # fmt: skip
"""Tests that start programs, or simulate whole clusters."""
QUICK_LOOPS = (
    "controller/events/test_change_events.", "controller/claims/test_claim_reader.", "controller/test_event_log.",
    "controller/kernel/test_host_follower.", "controller/claims/test_publisher.", "controller/claims/test_sources.",
    "controller/status/test_status_reader.", "health/test_checks.", "health/test_monitor.", "sources/test_base.",
    "sources/mesos/test_mesos_servers.", "sources/test_push", "dns_server/", "controller/events/test_story.",
)  # fmt: skip
"""Files whose tests with the mark ``trio`` hardly wait, and so count as quick."""

HEAVY = ("server/test_openapi.", "docs/test_site.")
"""Files that also need Python packages which `make test` does not install."""
FOR_COVERAGE = (
    "views/test_second_day.", "controller/floating/test_election.", "controller/floating/test_histories.",
    "controller/second_chance/test_chances.", "controller/backends/checks/test_checks_after_returns.",
    "controller/test_departures.", "controller/operators/test_drains_of_absent_hosts.", "controller/kernel/test_held_backends.",
    "controller/claims/test_kept_addresses.", "controller/kernel/test_kernel_sync.",
    "controller/backends/watchers/test_outliers.", "controller/backends/test_large_tables.", "controller/test_moving_names.",
    "controller/operators/test_removals.", "controller/test_retirement.", "controller/backends/grading/test_suspects.",
    "controller/kernel/test_sync_schedule.", "controller/claims/test_work_of_absences.", "controller/test_store_outages.",
    "controller/claims/test_yielding.", "controller/claims/test_caps.", "membership/test_restarts.",
    "controller/test_holds.",
)  # fmt: skip
"""Costly files that coverage needs. Those of their tests that `make coverage` runs are left to `make test-heavy`."""

COMPACT_KERNEL_SET = ("contracts/", "kernel/test_ipvsadm_parity.", "kernel/test_traffic.")
"""The tests on a real kernel that `make test` runs, unless they are heavy. All others with the mark ``kernel`` are long."""
LONG = {
    "real servers": (
        "server/metrics/test_prometheus", "etcd/test_client", "etcd/test_mirror", "health/test_mariadb", "kv/etcd/test_etcd.",
    ),
    "Docker": ("kernel/test_docker_cluster",),
    "a browser": ("server/web/test_browser", "server/web/test_live_page", "server/web/test_real_node"),
    "the documentation, as typed": ("docs/test_library", "docs/test_migration", "examples/"),
    "packaging": ("packaging/",),
    "other compilers, sanitizers and fuzzers": ("csrc/test_compile", "csrc/test_sanitizers", "membership/test_fuzz_wire"),
    "long simulations": (
        "simulation/test_balancing", "simulation/test_cold_start", "simulation/test_many_deaths", "simulation/test_scenarios",
        "simulation/test_definitions", "simulation/test_stores", "simulation/test_thousand",
    ),
    "failure detection in real time": ("membership/driver/test_frozen_interpreter", "membership/driver/test_pulse", "netns/"),
    "the tools that test and measure": ("benchmarks/", "soak/", "testing/"),
}  # fmt: skip
LENGTHY = (
    "server/web/test_live_page.", "docs/test_compose.", "docs/test_deploy.", "docs/test_migration.", "docs/test_untidy_host.",
    "examples/test_docker_example.", "kernel/test_deploy_beside_daemon.", "kernel/test_held_backends.",
    "kernel/test_ports_behind_haproxy.", "kernel/test_redis_failover.", "kernel/test_registry_restarts.", "kernel/test_soak.",
    "kernel/test_trace.", "docs/test_nomad_page.", "docs/test_bgp.", "docs/test_how_to.", "docs/test_postgresql.",
    "kernel/test_alerts.", "kernel/test_floating_neighbours.", "kernel/test_floating_under_systemd.",
    "kernel/test_mesos_traffic.", "kernel/test_provider_address.", "simulation/test_thousand.",
    "docs/test_prometheus_page.", "kernel/test_valgrind.",
)  # fmt: skip
"""Files whose long tests take about a minute or more. A single test can also carry the mark itself."""
BATCH = ("benchmarks/", "csrc/", "membership/test_fuzz_wire", "packaging/", "simulation/")
"""Long tests that compute and hardly wait, unless they need a kernel."""
DETERMINISTIC = (
    "server/metrics/test_prometheus", "examples/test_library.", "doctor/test_iptables_advice.", "kernel/test_refusals.",
    "kernel/test_sysctls_shipped.", "kernel/test_valgrind.", "soak/", "testing/test_containment.", "testing/test_missing.",
    "testing/test_pytest_twice.", "testing/test_qemu_kernel.",
)  # fmt: skip
"""Other long tests whose result does not depend on the machine's speed."""
REAL_SERVERS = frozenset({"shared_etcd", "own_etcd", "running_dockerd", "real_consul"})
"""Fixtures that start a server."""
REAL_SIDES = {
    "contracts/test_store.": "etcd",
    "sources/docker/test_docker.": "dockerd",
    "sources/kubernetes/test_kubernetes.": "real",
    "sources/mesos/test_mesos_cluster.": "real",
    "sources/nomad/test_nomad.": "real",
}
"""Suites that a double and a real server both pass, each with the parameter that stands for the server."""


def name_of(item: pytest.Item) -> str:
    return item.nodeid.removeprefix("tests/")


def parameters_of(item: pytest.Item) -> dict[str, object]:
    return item.callspec.params if hasattr(item, "callspec") else {}


def is_long(item: pytest.Item) -> bool:
    name = name_of(item)
    if item.get_closest_marker("long") or is_routed_variant(item):  # only the long tier leaves variants out
        return True
    if item.get_closest_marker("kernel"):
        return is_heavy(item) or not name.startswith(COMPACT_KERNEL_SET)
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


def is_heavy(item: pytest.Item) -> bool:
    return name_of(item).startswith(HEAVY) or item.get_closest_marker("heavy") is not None


def is_simulation(item: pytest.Item) -> bool:
    return name_of(item).startswith("simulation/") and (is_long(item) or is_heavy(item))


def is_real_time(item: pytest.Item) -> bool:
    """Whether it waits for real daemons, servers or packets, which a busy machine can starve."""
    if not is_long(item) or is_batch(item):
        return False
    if getattr(item.obj, "is_hypothesis_test", False):
        return False
    if is_routed_variant(item) and not item.get_closest_marker("kernel"):  # it runs on a virtual clock
        return False
    return not name_of(item).startswith(DETERMINISTIC)


def is_routed_variant(item: pytest.Item) -> bool:
    """Whether it has direct routing or a tunnel, and is not one of the few such cases that CI runs."""
    mark = item.get_closest_marker("forwards")
    return mark is not None and parameters_of(item)["forward"] not in {MASQUERADE, mark.kwargs.get("in_ci")}


def is_variant(item: pytest.Item) -> bool:
    """Whether it repeats a test of nftables with iptables, or one of masquerading with direct routing or a tunnel."""
    if is_routed_variant(item):
        return True
    parameters = parameters_of(item)
    return parameters.get("packet_filter", parameters.get("kind")) in ("iptables-nft", "iptables-legacy")


MARKS = {
    "long": is_long,
    "slow": is_slow,
    "heavy": is_heavy,
    "for_coverage": lambda item: name_of(item).startswith(FOR_COVERAGE),
    "lengthy": lambda item: is_long(item) and name_of(item).startswith(LENGTHY),
    "batch": is_batch,
    "simulation": is_simulation,
    "real_time": is_real_time,
    "variant": is_variant,
}


def has_no_light_test(path: str) -> bool:
    return any(path.startswith(paths) for paths in (HEAVY, *LONG.values()))


def runs_with_its_packet_filter(item: pytest.Item) -> bool:
    """Every case of the fixture ``packet_filter`` runs with nftables, and those with the mark ``iptables`` with the others."""
    return parameters_of(item).get("packet_filter", "nft") == "nft" or item.get_closest_marker("iptables") is not None


def runs_with_its_forward(item: pytest.Item) -> bool:
    """A case of the fixture ``forward`` runs if the mark ``forwards`` names it. Without the mark, only masquerading runs."""
    forward, mark = parameters_of(item).get("forward"), item.get_closest_marker("forwards")
    return forward not in FORWARDS or forward in (mark.args if mark else [MASQUERADE])
