"""A master and two agents of the real Mesos, each in a network namespace. ``tools/fetch_mesos.sh`` builds the program."""

import contextlib
import os
import platform
import socket
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.mesos.scheduler import Scheduler
from tests.support.mesos.tasks import AGENT_HOSTNAME, AGENTS, MASTER, Task
from tests.support.tools import missing
from tests.support.waiting import PATIENCE_SECONDS

PROGRAM = Path(os.environ.get("PMM_MESOS", Path(__file__).parents[3] / ".cache/mesos")) / "mesos"
_DESCRIPTORS = Path("/dev/fd")
_MASTER_PORT, _AGENT_PORT = 5050, 5051
_MASTER_FLAGS = {
    "allocation_interval": "200ms",
    # After 15 s of silence instead of 75 s, the master calls an agent unreachable, and an agent registers again.
    "agent_ping_timeout": "3secs",
    "max_agent_ping_timeouts": "5",
}


def require_mesos() -> None:
    if platform.machine() != "x86_64":
        missing("Mesos, whose package is only for x86-64")
    if not PROGRAM.exists():
        missing(f"{PROGRAM} (tools/fetch_mesos.sh builds it, or says why it cannot)")


class RealCluster:
    """Mesos on the first three hosts of these namespaces."""

    def __init__(self, namespaces: ClusterNamespaces, directory: Path) -> None:
        self._namespaces = namespaces
        self._directory = directory
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._scheduler = Scheduler(self._connect_to_master)

    def address(self, host: int) -> str:
        return str(self._namespaces.address(host))

    def url(self, host: int) -> str:
        return f"http://{self.address(host)}:{_port(host)}"

    def launch(self, *tasks: Task) -> None:
        for task in tasks:
            self._scheduler.launch(task, self.address(task.agent))

    def kill(self, task: Task) -> None:
        self._scheduler.kill(task)

    def set_health(self, task: Task, *, is_healthy: bool) -> None:
        self._scheduler.set_health(task, is_healthy=is_healthy)

    def power_off(self, agent: int) -> None:
        """The link goes first, so that other hosts notice only silence."""
        self._namespaces.take_down([agent])
        self._stop(agent)

    def wait_until_unreachable(self, task: Task) -> None:
        self._scheduler.wait_for(task, state="TASK_UNREACHABLE")

    def restart_master(self) -> None:
        with self.stopped(MASTER):
            pass

    @contextlib.contextmanager
    def stopped(self, host: int) -> Iterator[None]:
        """Kill the master or an agent, and start it again afterwards. Tasks go on running."""
        self._stop(host)
        yield
        if host == MASTER:
            self._start_master()
        else:
            self._start_agent(host)

    def start(self) -> None:
        if not _DESCRIPTORS.exists():  # Mesos's launcher reads it, and a guest has no udev to create it
            _DESCRIPTORS.symlink_to("/proc/self/fd")
        self._start_master()
        for agent in AGENTS:
            self._start_agent(agent)

    def close(self) -> None:
        """End Mesos, and print the end of its logs, which pytest shows if the test has failed."""
        for host in self._processes:
            self._stop(host)
            for log in (self._home(host) / "log", *self._home(host).glob("work/**/stderr")):
                print(f"{log}:\n{log.read_text()[-3000:]}")  # noqa: T201
        self._scheduler.wait_until_disconnected()

    def _home(self, host: int) -> Path:
        return self._directory / f"mesos{host}"

    def _connect_to_master(self) -> socket.socket:
        with self._namespaces.inside(MASTER):
            return socket.create_connection((self.address(MASTER), _MASTER_PORT), PATIENCE_SECONDS)

    def _start_master(self) -> None:
        self._start(MASTER, ["master"], _MASTER_FLAGS | {"hostname": self.address(MASTER)})
        self._scheduler.subscribe()

    def _start_agent(self, agent: int) -> None:
        flags = {
            "hostname": AGENT_HOSTNAME,
            "launcher": "posix",  # the default one would create cgroups
            "executor_reregistration_timeout": "6secs",  # a restarted agent kills slower executors, by default after 2 s
            "launcher_dir": str(PROGRAM.parent),
            "runtime_dir": str(self._home(agent) / "run"),
            "fetcher_cache_dir": str(self._home(agent) / "fetched"),
            "resources": "cpus:1;mem:1000;disk:1000;ports:[31000-32000]",
        }
        self._start(agent, ["agent", f"{self.address(MASTER)}:{_MASTER_PORT}"], flags)

    def _start(self, host: int, words: list[str], flags: Mapping[str, str]) -> None:
        home = self._home(host)
        home.mkdir(exist_ok=True)
        environment = {
            "PATH": os.environ["PATH"],
            "GLOG_logtostderr": "1",
            "LIBPROCESS_IP": self.address(host),  # as with --ip, Mesos listens only there
            "LIBPROCESS_PORT": str(_port(host)),
            "LIBPROCESS_NUM_WORKER_THREADS": "4",
            "MESOS_WORK_DIR": str(home / "work"),
        }
        environment |= {f"MESOS_{name.upper()}": value for name, value in flags.items()}
        with (home / "log").open("ab") as log:
            self._processes[host] = self._namespaces.start(
                host, [str(PROGRAM), *words], env=environment, stdout=log, stderr=log
            )

    def _stop(self, host: int) -> None:
        self._processes[host].kill()
        self._processes[host].wait(PATIENCE_SECONDS)


def _port(host: int) -> int:
    return _MASTER_PORT if host == MASTER else _AGENT_PORT


@contextlib.contextmanager
def real_cluster(namespaces: ClusterNamespaces, directory: Path) -> Iterator[RealCluster]:
    require_mesos()
    with contextlib.closing(RealCluster(namespaces, directory)) as cluster:
        cluster.start()
        yield cluster
