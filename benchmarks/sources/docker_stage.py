"""A cluster of daemons, on whose first hosts a real Docker runs.

Daemons, engines and containers are on this machine, each host in a network namespace of its own; containers' ports are
published at its address. The IPVS tables are in a guest kernel (:mod:`benchmarks.headline.relay`), and so are the clients, who
reach the containers through them.
"""

import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final

from benchmarks.headline.bench import MEMORY, RELAYED
from benchmarks.headline.experiment import PORT, VIP
from benchmarks.headline.kernels import Kernels, booted
from pyminuteman.host.announcing.announcements import DEVICE
from pyminuteman.host.interfaces.links import Links
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.servers.docker_engine import Dockerd, open_dockerd

LABELS: Final = {"minuteman.vip": f"tcp://{VIP}:{PORT}", "minuteman.scheduler": "wlc"}
_SECONDS: Final = 120.0
_SOURCE: Final = """
[[source]]
name = "docker"
place = "docker:unix:{}"
"""
_POLICY: Final = """
[[policy.rule]]
vip_networks = ["11.0.0.0/8"]
"""


class DockerStage:
    """See :func:`open_stage`."""

    def __init__(self, cluster: DaemonCluster, engines: list[Dockerd], kernels: Kernels) -> None:
        self.cluster = cluster
        self.engines = engines
        self.kernels = kernels

    def rows(self, node: int) -> dict[str, int]:
        """What this node's kernel has behind the VIP: weights by address and port."""
        table = self.kernels.table(node)
        return {
            f"{row.address}:{row.port}": row.weight
            for service, rows in table.items()
            if (service.key.address, service.key.port) == (VIP, PORT)
            for row in rows
        }

    def wait_for(self, weights: Mapping[str, int]) -> float:
        """Until the kernels of all nodes without an engine have this behind the VIP; the seconds it took.

        Raises:
            TimeoutError: One does not come to it.
        """
        nodes = range(len(self.engines), self.cluster.size)
        try:
            return self.cluster.wait_until(lambda: all(self.rows(node) == weights for node in nodes), f"{weights}", _SECONDS)
        except TimeoutError as error:
            raise TimeoutError(f"{error}; there are {[self.rows(node) for node in nodes]}") from None

    def at(self, name: str, engine: int = 0) -> str:
        """Where other hosts reach that container: ``10.61.0.1:32768``."""
        published = self.engines[engine].docker("port", name, "80").split()[0]
        return f"{self.cluster.address(engine)}:{published.rpartition(':')[2]}"

    def order(self, **words: Any) -> Any:
        """Have the guest do something: see :mod:`benchmarks.sources.docker_guest`."""
        self.kernels.tell(words)
        return self.kernels.hear()


def have_read(cluster: DaemonCluster, engines: Sequence[Dockerd]) -> None:
    """Have the first daemons read these engines, when they start."""
    for node in range(cluster.size):
        with (cluster.directory(node) / "config.toml").open("a") as file:
            file.write(_POLICY + (_SOURCE.format(engines[node].socket) if node < len(engines) else ""))


@contextmanager
def open_stage(size: int = 5, engines: int = 1, settings: Mapping[str, str] | None = None) -> Iterator[DockerStage]:
    """All daemons know each other, and no container runs.

    Raises:
        ClusterUnavailableError, GuestUnavailableError, DockerError: This machine cannot do it; the text has the cure.
    """
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="minuteman-", dir=MEMORY)))
        starter = (*RELAYED, "tests.support.cluster.warm_starter")
        logging_syncs = {"log.level": "debug", **(settings or {})}
        cluster = stack.enter_context(DaemonCluster(size, directory, settings=logging_syncs, starter=starter))
        running = [stack.enter_context(open_dockerd(cluster.netns(node))) for node in range(engines)]
        for node in range(size):
            with Links(cluster.netns(node)) as links:  # where daemons would make a dummy, which not every machine has
                links.add(DEVICE, "bridge")
        have_read(cluster, running)
        kernels = stack.enter_context(booted(cluster.namespaces, "benchmarks.sources.docker_guest", size))
        cluster.start(range(size))
        for node in range(size):
            cluster.wait_until(lambda node=node: _is_up(cluster, node), f"n{node} sees all", _SECONDS)
        yield DockerStage(cluster, running, kernels)


def _is_up(cluster: DaemonCluster, node: int) -> bool:
    status = cluster.ask(node, "/v1/status")
    return bool(status["members"]["alive"] == cluster.size and status["store"]["ready"])
