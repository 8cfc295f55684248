"""The Mesos source follows a cluster in every mode. A real Mesos and its double both pass these tests.

Each test reads in all modes at once, so that it waits for Mesos only once.
"""

import contextlib
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import trio

from pyminuteman.sources.base import SourceState
from pyminuteman.sources.options import parse_source
from pyminuteman.vips.model import Backend
from tests.support.cluster.cluster_namespaces import ClusterNamespaces, why_no_cluster_namespaces
from tests.support.mesos.background import in_background
from tests.support.mesos.double import DoubleCluster, double_cluster
from tests.support.mesos.real import RealCluster, real_cluster
from tests.support.mesos.tasks import FIRST, HOSTS, MASTER, SECOND, Task
from tests.support.tools import missing
from tests.support.waiting import until

pytestmark = pytest.mark.concurrent

Cluster = RealCluster | DoubleCluster

WEB_1 = Task("web.1", FIRST, (31001,), "/web:80")
WEB_2 = Task("web.2", SECOND, (31002,), "/web:80")
WEB_3 = Task("web.3", FIRST, (31003,), "/web:80")
DATABASE = Task("db.1", SECOND, (31004,), "1.2.3.4:5000")


class Reader:
    """A source that reads one host in one mode, and all the states that it has published."""

    def __init__(self, cluster: Cluster, host: int, mode: str) -> None:
        self.host = host
        self.name = f"mode={mode} on host {host}"
        self.source = parse_source(f"mesos:{cluster.url(host)}?mode={mode}&poll=0.1&retry-most=0.5")
        self.states: list[SourceState] = []
        self._cluster = cluster

    async def run(self) -> None:
        async with self.source.states() as states:
            async for state in states:
                self.states.append(state)

    def wait_for(self, vip_port: int, *tasks: Task) -> None:
        """Wait until exactly these tasks get the VIP's new connections. A reader of an agent knows only that agent's tasks."""
        known = [task for task in tasks if self.host in {MASTER, task.agent}]
        expected = {(self._cluster.address(task.agent), task.ports[0]) for task in known}
        until(
            lambda: self.states and in_use(self.states[-1], vip_port) == expected,
            lambda: f"{self.name} has {expected}; its state is {self.states[-1:]}, and its status {self.source.status}",
        )


def backends(state: SourceState, vip_port: int) -> list[Backend]:
    return [backend for vip in state.vips if vip.key.port == vip_port for backend in vip.backends]


def in_use(state: SourceState, vip_port: int) -> set[tuple[str, int]]:
    return {(backend.address, backend.port) for backend in backends(state, vip_port) if backend.weight}


@contextlib.asynccontextmanager
async def running(readers: list[Reader]) -> AsyncIterator[None]:
    async with trio.open_nursery() as nursery:
        for reader in readers:
            nursery.start_soon(reader.run)
        yield
        nursery.cancel_scope.cancel()


@pytest.fixture(params=["double", pytest.param("real", marks=pytest.mark.servers)])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Cluster]:
    if request.param == "double":
        with double_cluster() as double:
            yield double
        return
    if reason := why_no_cluster_namespaces():
        missing(f"network namespaces ({reason})")
    with ClusterNamespaces(len(HOSTS)) as namespaces, real_cluster(namespaces, tmp_path) as real, namespaces.inside(MASTER):
        yield real


@pytest.fixture
def readers(cluster: Cluster) -> Iterator[list[Reader]]:
    """They read the master in all three modes, and the first agent in the two that an agent has."""
    readers = [Reader(cluster, MASTER, mode) for mode in ("state", "operator", "subscribe")]
    readers += [Reader(cluster, FIRST, mode) for mode in ("state", "operator")]
    with in_background(running(readers)):
        yield readers


def wait_for_all(readers: list[Reader], vip_port: int, *tasks: Task) -> None:
    for reader in readers:
        reader.wait_for(vip_port, *tasks)


def test_labelled_tasks_become_backends_at_their_agents_addresses(cluster: Cluster, readers: list[Reader]) -> None:
    """The agents' hostname resolves to a loopback address, which no mode may use."""
    cluster.launch(WEB_1, WEB_2, DATABASE, Task("unlabelled.1", FIRST, (31005,)))
    wait_for_all(readers, 80, WEB_1, WEB_2)
    wait_for_all(readers, 5000, DATABASE)
    for reader in readers:
        state = reader.states[-1]
        assert not state.problems, reader.name
        assert len(state.vips) == (2 if reader.host == MASTER else 1), reader.name
        assert all(backend.agent == backend.address for backend in backends(state, 80)), reader.name


def test_a_label_of_the_task_counts_its_ports_in_their_own_order(cluster: Cluster, readers: list[Reader]) -> None:
    task = Task("old.1", FIRST, (31020, 31010), labels={"vip_PORT0": "tcp://1.2.3.4:5000"})
    cluster.launch(task)
    wait_for_all(readers, 5000, task)


def test_an_ended_task_is_halted_so_that_its_removal_is_not_held_back(cluster: Cluster, readers: list[Reader]) -> None:
    cluster.launch(WEB_1, WEB_3)
    wait_for_all(readers, 80, WEB_1, WEB_3)
    cluster.kill(WEB_3)
    wait_for_all(readers, 80, WEB_1)
    for reader in readers:
        halted = {backend.port for state in reader.states for backend in backends(state, 80) if backend.is_halted}
        assert halted == set(WEB_3.ports), reader.name


def test_an_unhealthy_task_is_halted_until_it_recovers(cluster: Cluster, readers: list[Reader]) -> None:
    checked = Task("web.3", FIRST, (31003,), "/web:80", has_health_check=True)
    cluster.launch(WEB_1, checked)
    cluster.set_health(checked, is_healthy=True)
    wait_for_all(readers, 80, WEB_1, checked)

    cluster.set_health(checked, is_healthy=False)
    wait_for_all(readers, 80, WEB_1)
    for reader in readers:
        halted = {backend.port for backend in backends(reader.states[-1], 80) if backend.is_halted}
        assert halted == set(checked.ports), reader.name

    cluster.set_health(checked, is_healthy=True)
    wait_for_all(readers, 80, WEB_1, checked)


def test_an_unreachable_task_leaves(cluster: Cluster, readers: list[Reader]) -> None:
    cluster.launch(WEB_1, WEB_2)
    wait_for_all(readers, 80, WEB_1, WEB_2)
    cluster.power_off(SECOND)
    cluster.wait_until_unreachable(WEB_2)
    wait_for_all(readers, 80, WEB_1)
    for reader in readers:  # the master may be the one that is cut off, so a node must be free to hold a large loss back
        assert not any(backend.is_halted for state in reader.states for vip in state.vips for backend in vip.backends)


def test_a_new_master_keeps_a_missing_agents_tasks_while_another_app_is_deployed(
    cluster: Cluster, readers: list[Reader]
) -> None:
    cluster.launch(WEB_1, DATABASE)
    wait_for_all(readers, 80, WEB_1)
    wait_for_all(readers, 5000, DATABASE)
    last_states = [len(reader.states) - 1 for reader in readers]

    cluster.power_off(SECOND)
    cluster.restart_master()
    cluster.launch(WEB_3)
    wait_for_all(readers, 80, WEB_1, WEB_3)
    cluster.kill(WEB_1)
    wait_for_all(readers, 80, WEB_3)

    for reader, last in zip(readers, last_states, strict=True):
        before, *since = reader.states[last:]
        for state in since:
            assert in_use(state, 80), reader.name
            assert in_use(state, 5000) == in_use(before, 5000), reader.name
