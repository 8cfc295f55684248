"""Real agents of Nomad, which ``tools/fetch_nomad.sh`` fetches. Run them only in network namespaces without a way out."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, closing, contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any

from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.tools import missing
from tests.support.waiting import PATIENCE_SECONDS, until

PROGRAM = Path(os.environ.get("PMM_NOMAD", Path(__file__).parents[3] / ".cache/nomad")) / "nomad"
PORT = 4646
CNI = Path("/usr/lib/cni")
UNPRIVILEGED = (
    "setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=+dac_override", "--ambient-caps=+dac_override",
)  # fmt: skip
"""As root, a client would set up cgroups. The capability lets it into the checkout and the test's directory."""
# It leaves out the probes of clouds, Consul and Vault.
_FINGERPRINTS = "arch,cpu,host,memory,network,nomad,signal,storage"


def require_nomad() -> None:
    if not PROGRAM.exists():
        missing(f"{PROGRAM} (tools/fetch_nomad.sh fetches it, or says why it cannot)")


def server_role() -> dict[str, Any]:
    """A client that a busy machine stalls is not given up."""
    patient = {"heartbeat_grace": "10m", "failover_heartbeat_ttl": "10m"}
    return {"server": {"enabled": True, "bootstrap_expect": 1, "num_schedulers": 1, **patient}}


def client_role(server: str, interface: str = "eth0", *, has_bridge: bool = False, driver: str = "raw_exec") -> dict[str, Any]:
    fingerprints = f"{_FINGERPRINTS},bridge,plugins_cni" if has_bridge else _FINGERPRINTS
    client = {
        "enabled": True,
        "servers": [server],
        "network_interface": interface,
        "cni_path": str(CNI),
        "options": {"fingerprint.allowlist": fingerprints, "driver.allowlist": driver},
        **dict.fromkeys(("cpu_total_compute", "memory_total_mb", "disk_total_mb"), 100_000),
        **dict.fromkeys(("gc_disk_usage_threshold", "gc_inode_usage_threshold"), 100),
    }
    return {"client": client, "plugin": {"raw_exec": {"config": {"enabled": True}}}}


def as_root(directory: Path, *, has_cgroups: bool = False) -> tuple[str, ...]:
    """A prefix for a client with bridge mode. What it and CNI write on the host stays in its own mounts, and ends with it."""
    if not (CNI / "portmap").exists():
        missing("the plug-ins of CNI (apt-get install containernetworking-plugins)")
    # Only in a guest may it make cgroups. It does without them if none are mounted.
    cgroups = "mount -t cgroup2 nomad /sys/fs/cgroup" if has_cgroups else "while umount --lazy /sys/fs/cgroup; do :; done"
    prepare = f"""set -e; mount -t tmpfs nomad /run; mount -t tmpfs nomad /var/lib; {cgroups}
        PATH={directory}:$PATH:/usr/sbin exec "$@" """
    return "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "sh", "-c", prepare, "sh"


def bridged_role(server: str, directory: Path, host: int) -> dict[str, Any]:
    """A client with IPv6 on its bridge, and with two networks of CNI. Only ``routed`` has other addresses on each host."""
    networks = directory / f"cni-{host}"
    networks.mkdir()
    for name, subnet in ("routed", f"10.200.{host}.0/24"), ("own", "172.30.0.0/24"):
        plugins = [{"type": "ptp", "ipam": {"type": "host-local", "subnet": subnet}}]
        (networks / f"{name}.conflist").write_text(json.dumps({"cniVersion": "0.4.0", "name": name, "plugins": plugins}))
    role = client_role(server, has_bridge=True)
    role["client"]["options"]["fingerprint.allowlist"] += ",cni"
    role["client"] |= {"cni_config_dir": str(networks), "bridge_network_subnet_ipv6": "fd00:a110:c8::/120"}
    return role


class Agent:
    """A server or a client, and its API. ``inside`` moves the calling thread to its host."""

    def __init__(
        self, address: str, directory: Path, role: dict[str, Any], inside: Callable[[], AbstractContextManager[object]]
    ) -> None:
        self.address, self.url, self.token = address, f"http://{address}:{PORT}", ""
        self.prefix: Sequence[str] = UNPRIVILEGED
        self._inside = inside
        self._file, self._log = directory / f"nomad-{address}.json", directory / f"nomad-{address}.log"
        config = {
            "name": address,
            "data_dir": str(directory / f"nomad-{address}"),
            "log_level": "warn",
            "disable_update_check": True,
            "advertise": dict.fromkeys(("http", "rpc", "serf"), address),
            "consul": dict.fromkeys(("auto_advertise", "server_auto_join", "client_auto_join"), False),
            "telemetry": {"collection_interval": "1h"},
        }
        self._file.write_text(json.dumps(config | role))

    def start(self) -> None:
        command = [*self.prefix, str(PROGRAM), "agent", f"-config={self._file}"]
        # Go's signals for preemption are very slow in a guest.
        environment = os.environ | {"GOMAXPROCS": "1", "GODEBUG": "asyncpreemptoff=1", "HOME": str(self._file.parent)}
        with self._inside(), self._log.open("a") as log:
            self._process = subprocess.Popen(command, stdout=log, stderr=log, env=environment, cwd="/")

    def configure(self, section: str, **settings: object) -> None:
        """For its next start."""
        config = json.loads(self._file.read_text())
        self._file.write_text(json.dumps(config | {section: config[section] | settings}))

    def kill(self) -> None:
        """Its tasks go on."""
        self._process.kill()
        self._process.wait()

    def ask(self, method: str, path: str, body: object = None) -> Any:
        headers = {"X-Nomad-Token": self.token} if self.token else {}
        with self._inside(), closing(HTTPConnection(self.address, PORT, timeout=PATIENCE_SECONDS)) as connection:
            connection.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read()
        if response.status != 200:
            raise HTTPException(f"{path}: {response.status} {text!r}")
        return json.loads(text or b"null")

    def wait_for(self, path: str, holds: Callable[[Any], object] = bool) -> None:
        def is_there() -> bool:
            assert self._process.poll() is None, self._log.read_text()
            try:
                return bool(holds(self.ask("GET", path)))
            except OSError, HTTPException:
                return False

        until(is_there, lambda: f"{path}\n{self._log.read_text()}", 3 * PATIENCE_SECONDS)

    def wait_for_clients(self, count: int) -> None:
        self.wait_for("nodes", lambda nodes: sum(node["Status"] == "ready" for node in nodes) == count)

    def node_of(self, client: Agent) -> str:
        return next(node["ID"] for node in self.ask("GET", "nodes") if node["Name"] == client.address)


@contextmanager
def running(*agents: Agent) -> Iterator[None]:
    """The first is the server."""
    started: list[Agent] = []
    try:
        for agent in agents:
            agent.start()
            started.append(agent)
            agents[0].wait_for("status/leader")  # a client that comes too early waits for 15 s
        for agent in agents:
            agent.wait_for("agent/health")  # this says at once why one has not started
        yield
    finally:
        for agent in started:
            agent.kill()


def agent_on(namespaces: ClusterNamespaces, host: int, directory: Path, role: dict[str, Any]) -> Agent:
    """Closing the namespaces ends its tasks."""
    return Agent(str(namespaces.address(host)), directory, role, lambda: namespaces.inside(host))


def sleeping_job(name: str, services: list[dict[str, Any]], *, namespace: str = "default", count: int = 1) -> dict[str, Any]:
    """A job with the port ``http``, at which nothing listens."""
    task = {"Name": "sleep", "Driver": "raw_exec", "Config": {"command": "/bin/sleep", "args": ["1d"]}}
    group = {
        "Name": "group",
        "Count": count,
        "Networks": [{"DynamicPorts": [{"Label": "http"}]}],
        "Services": [{"Provider": "nomad", "PortLabel": "http", **service} for service in services],
        "Tasks": [task | {"LogConfig": {"Disabled": True, "MaxFiles": 1, "MaxFileSizeMB": 1}}],
        "Update": {"MaxParallel": 0},  # all at once
        "EphemeralDisk": {"SizeMB": 10},
    }
    return {"Job": {"ID": name, "Name": name, "Namespace": namespace, "TaskGroups": [group]}}


class RealNomad:
    """The controls of :class:`tests.support.nomad.double.NomadDouble`, for a server with ACLs and its clients."""

    def __init__(self, server: Agent, *clients: Agent) -> None:
        self._server, self._clients, self._client = server, clients, clients[0]
        self._jobs: dict[str, dict[str, Any]] = {}
        self.url = server.url
        server.token = server.ask("POST", "acl/bootstrap")["SecretID"]
        self.allow("*")
        self.token = server.ask("POST", "acl/token", {"Type": "client", "Policies": ["reader"]})["SecretID"]
        server.wait_for_clients(len(clients))

    def allow(self, *namespaces: str) -> None:
        rules = "\n".join(f'namespace "{name}" {{ capabilities = ["read-job"] }}' for name in namespaces)
        self._server.ask("POST", "acl/policy/reader", {"Name": "reader", "Rules": rules or 'agent { policy = "read" }'})

    def run(self, job: str, services: dict[str, list[str]], *, namespace: str = "default", count: int = 1) -> None:
        self._server.ask("POST", f"namespace/{namespace}", {"Name": namespace})
        blocks = [{"Name": name, "Tags": tags} for name, tags in services.items()]
        self._submit(sleeping_job(job, blocks, namespace=namespace, count=count))
        name, tags = list(services.items())[-1]
        path = f"service/{name}?namespace={namespace}"
        self._server.wait_for(path, lambda rows: [row["Tags"] for row in rows if row["JobID"] == job] == [tags] * count)

    def _submit(self, job: dict[str, Any]) -> None:
        self._jobs[job["Job"]["ID"]] = job
        self._server.ask("POST", "jobs", job)

    def _group_of(self, job: str) -> dict[str, Any]:
        return self._jobs[job]["Job"]["TaskGroups"][0]

    def place(self, job: str, host: int = 0, network: str = "bridge", *, tags: list[str] | None = None, **block: str) -> None:
        tags = [f"minuteman.vip=tcp://{job}:80"] if tags is None else tags
        self._jobs[job] = sleeping_job(job, [{"Name": job, "Tags": tags, **block}])
        self._group_of(job).update(
            Networks=[{"Mode": network, "DynamicPorts": [{"Label": "http", "To": 8080}]}],
            Constraints=[{"LTarget": "${node.unique.name}", "Operand": "=", "RTarget": self._clients[host].address}],
            RestartPolicy={"Delay": 10**8},
        )
        self._submit(self._jobs[job])
        self._server.wait_for(f"service/{job}")
        self._server.wait_for(f"job/{job}/allocations", lambda rows: rows[0]["ClientStatus"] == "running")

    def _allocation_of(self, job: str) -> dict[str, Any]:
        return self._server.ask("GET", f"allocation/{self._server.ask('GET', f'job/{job}/allocations')[0]['ID']}")

    def mapped(self, job: str) -> str:
        (port,) = self._allocation_of(job)["AllocatedResources"]["Shared"]["Ports"]
        return f"{port['HostIP']}:{port['Value']}"

    def inside(self, job: str) -> str:
        return f"{self._allocation_of(job)['NetworkStatus']['Address']}:8080"

    def reboot(self) -> None:
        """The client's tasks, their namespaces and CNI's leases end with it."""
        self._client.kill()
        self._client.start()

    def restart_without_broker(self) -> None:
        with self.without_server():
            self._server.configure("server", enable_event_broker=False)

    def stall(self, job: str) -> None:
        node = self._server.node_of(self._client)
        self._server.ask("POST", f"node/{node}/eligibility", {"NodeID": node, "Eligibility": "ineligible"})
        self._server.ask("POST", f"allocation/{self._allocation_of(job)['ID']}/stop")
        self._server.wait_for(f"service/{job}", lambda rows: not rows)

    def fail(self, job: str) -> None:
        group = self._group_of(job)
        group["RestartPolicy"] = {"Attempts": 0, "Mode": "fail"}
        group["ReschedulePolicy"] = {"Attempts": 0, "Unlimited": False}
        group["Tasks"][0]["Config"] = {"command": "/bin/false"}
        self._submit(self._jobs[job])
        self._server.wait_for(f"job/{job}", lambda found: found["Status"] == "dead")

    def run_canary(self, job: str, tags: list[str]) -> None:
        group = self._group_of(job)
        group["Update"] = {"MaxParallel": 1, "Canary": 1, "HealthCheck": "task_states", "MinHealthyTime": 10**8}
        group["Services"][0]["CanaryTags"] = tags
        group["Tasks"][0]["Config"]["args"] = ["2d"]
        self._submit(self._jobs[job])
        self._server.wait_for(f"job/{job}/deployment", lambda last: last and last["TaskGroups"]["group"]["HealthyAllocs"])

    def promote(self, job: str) -> None:
        deployment = self._server.ask("GET", f"job/{job}/deployment")["ID"]
        self._server.ask("POST", f"deployment/promote/{deployment}", {"DeploymentID": deployment, "All": True})
        self._server.wait_for(f"service/{job}", lambda rows: len(rows) == 1)

    def stop(self, job: str, namespace: str = "default", *, purge: bool = False) -> None:
        self._server.ask("DELETE", f"job/{job}?namespace={namespace}&purge={str(purge).lower()}")

    def endpoints(self, service: str, namespace: str = "default") -> set[str]:
        return {
            f"{row['Address']}:{row['Port']}" for row in self._server.ask("GET", f"service/{service}?namespace={namespace}")
        }

    def lose_client(self) -> None:
        self._client.kill()
        self._server.ask("POST", f"node/{self._server.node_of(self._client)}/purge")
        self._server.wait_for("services?namespace=*", lambda listed: not listed)

    @contextmanager
    def without_server(self) -> Iterator[None]:
        self._server.kill()
        yield
        self._server.start()
        self._server.wait_for("nodes")


@contextmanager
def real_nomad(directory: Path, *, has_bridges: bool = False) -> Iterator[RealNomad]:
    """The calling thread is on the server's host meanwhile."""
    require_nomad()
    acl = {"acl": {"enabled": True}}
    with ClusterNamespaces(3, ipv6=has_bridges) as namespaces:
        server = agent_on(namespaces, 0, directory, server_role() | acl)
        roles = [client_role(server.address)]
        if has_bridges:
            roles = [bridged_role(server.address, directory, host) for host in (0, 1)]
        clients = [agent_on(namespaces, host, directory, role | acl) for host, role in enumerate(roles, 1)]
        for client in clients if has_bridges else ():
            client.prefix = as_root(directory)
        with running(server, *clients), namespaces.inside(0):
            yield RealNomad(server, *clients)
