"""Three daemons, each in a network namespace of its own with its own IPVS.

What one says is in all kernels, and who dies is out of them.
"""

import contextlib
import json
import resource
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from pyminuteman.api.client_errors import DaemonUnreachable
from pyminuteman.cli import exit_codes
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.listeners import end_listener
from tests.support.sites.three_daemons import SIZE, Backend, all_have_everybody, announced, document, get, key, minuteman, rows
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.kernel


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[DaemonCluster]:
    with DaemonCluster(SIZE, tmp_path) as made, contextlib.ExitStack() as stack:
        for node in range(SIZE):
            stack.callback(end_listener, Backend(made, node).listener)
            made.say(node, document(made, node))
        made.start(range(SIZE))
        try:
            all_have_everybody(made)
            yield made
        except BaseException:
            for node in range(SIZE):
                sys.stderr.write(f"--- n{node}\n{made.log(node)[-3000:]}")
            raise


def told_of_marks(cluster: DaemonCluster, node: int) -> list[tuple[str, str]]:
    """The kind and the reason of each mark that it has told."""
    events = cluster.ask(node, "/v1/events?format=json&since=0")["events"]
    return [(event["kind"], event["data"]["reason"]) for event in events if event["kind"] in {"drained", "undrained", "weight"}]


def has_heard(cluster: DaemonCluster, node: int) -> bool:
    """Whether it answers, and knows a VIP."""
    try:
        return bool(cluster.ask(node, "/v1/backends")["vips"])
    except DaemonUnreachable:
        return False


def test_a_cluster_balances_repairs_itself_and_applies_commands(cluster: DaemonCluster) -> None:
    until = cluster.wait_until
    until(lambda: announced(cluster, 0), "the VIP's address is there, which it is a moment after IPVS")
    assert {get(cluster, 0) for _ in range(6)} == {"n0", "n1", "n2"}
    may, most = resource.prlimit(cluster.pid(0), resource.RLIMIT_NOFILE)
    assert may == most, "a daemon may open more files than a shell's default"

    # An operator drains a node from another one, and all obey.
    minuteman(cluster, 1, "drain", "node", "n2", "--reason", "disk", "--yes")
    third = key(cluster, 2)
    for node in range(SIZE):
        until(lambda node=node: rows(cluster, node)[third] == 0, f"n{node} obeys")  # type: ignore[misc]
    assert {get(cluster, 0) for _ in range(6)} == {"n0", "n1"}
    found = cluster.ask(0, "/v1/backends")["vips"]
    row = next(row for vip in found for row in vip["backends"] if row["port"] == 8002)
    assert (row["drain"]["reason"], row["effective_weight"]) == ("disk", 0)
    assert "disk" in minuteman(cluster, 0, "backends", "--out")
    until(lambda: json.loads(minuteman(cluster, 0, "status", "-o", "json"))["members"]["alive"] == SIZE, "all are alive")
    minuteman(cluster, 0, "undrain", "node", "n2", "--reason", "new disk", "--yes")
    all_have_everybody(cluster)
    told = [("drained", "disk"), ("undrained", "new disk")]
    for node in range(SIZE):
        until(lambda node=node: told_of_marks(cluster, node) == told, f"n{node} tells of it")  # type: ignore[misc]

    # A panic: its link goes, then its process.
    cluster.panic([2])
    suspected = until(lambda: all(rows(cluster, node).get(third, 0) == 0 for node in (0, 1)), "suspect is weight 0")
    gone = until(lambda: all(third not in rows(cluster, node) for node in (0, 1)), "a host that stays silent is removed")
    print(f"weight 0 after {suspected:.2f} s, removed after {suspected + gone:.2f} s")  # noqa: T201 - shown with -s
    assert {get(cluster, 0) for _ in range(6)} == {"n0", "n1"}
    expected = {"member_suspect", "member_down", "backend_out"}
    events = "/v1/events?format=json&since=0"
    until(
        lambda: expected <= {event["kind"] for event in cluster.ask(0, events)["events"]}, "it is told after the kernel has it"
    )

    # It comes back, and so do its backends.
    cluster.revive([2])
    all_have_everybody(cluster)
    assert {get(cluster, 0) for _ in range(6)} == {"n0", "n1", "n2"}
    until(lambda: has_heard(cluster, 2), "it has heard what is in the store")
    assert told_of_marks(cluster, 2) == []  # they are older than it is now

    # Who leaves for good keeps its own table.
    before = rows(cluster, 1)
    cluster.signal(1, signal.SIGUSR2)
    assert cluster.wait_ended(1) == exit_codes.LEFT
    assert rows(cluster, 1) == before
    until(lambda: key(cluster, 1) not in rows(cluster, 0), "who left is out", 60 + PATIENCE_SECONDS)  # after its drain
    until(lambda: cluster.ask(0, "/v1/status")["members"]["left"] == 1, "n0 knows that it has left")
