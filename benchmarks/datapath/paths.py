"""The hosts of the measurement. They are in a guest, whose end tidies up."""

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from benchmarks.datapath.peers import PEERS
from benchmarks.datapath.plan import LANES, PORTS, SERVER_PORT, VIP, Lane, Load
from benchmarks.hosts import VIP_PORT, configure, run_on, second_chance_filter, serving
from pyminuteman.testing.guest_init import FILES
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_lines, thread_inside

_SERVERS = (0, 1)  # two, so that there is a backend for a second chance
_CONTAINER, _GATEWAY = "172.17.0.2", "172.17.0.1"
_ALL_SEGMENTS = 65535  # GSO_MAX_SEGS in <linux/netdevice.h>
_READY_SECONDS = 60.0
_POLL_SECONDS = 1.0  # an emulated processor takes long for each look


def lane_port(lane: Lane) -> int:
    """That of its VIPs. With further ports, it must be the servers' own."""
    return SERVER_PORT if lane.has_ranges else VIP_PORT


def document(lane: Lane, backends: Sequence[str]) -> str:
    """A daemon's VIPs. Each unused one has its own backends, which do not run and are not checked."""

    def vip(listen: str, port: int, *settings: str) -> str:
        places = json.dumps([f"{address}:{SERVER_PORT if lane.has_ranges else port}" for address in backends])
        switch = [] if lane.second_chance else ["second_chance = false"]
        switch += ['more_ports = ["40000-49999"]'] if lane.has_ranges else []
        return "\n".join(["[[vip]]", f'listen = "{listen}:{lane_port(lane)}"', f"backend = {places}", *switch, *settings, ""])

    text = vip(f"tcp://{VIP}", SERVER_PORT) + vip(f"udp://{VIP}", SERVER_PORT)
    for port, address in enumerate(lane.vips, SERVER_PORT - len(lane.vips)):
        if address != VIP:
            text += vip(f"tcp://{address}", port, 'check = ""')
    return text


class Paths:
    """Two servers, and for each lane a host with a container."""

    def __init__(self, directory: Path, lanes: Sequence[str]) -> None:
        self._traffic = shutil.copy(f"{FILES}/traffic", directory)
        self._hosts = {name: host for host, name in enumerate(lanes, len(_SERVERS))}
        self._daemons = {name: host for name, host in self._hosts.items() if LANES[name].packet_filter}
        self._next_port = dict.fromkeys(lanes, PORTS.start)
        self._cluster = DaemonCluster(len(_SERVERS) + len(lanes), directory)
        self._backends = [self._cluster.address(host) for host in _SERVERS]

    def start(self) -> None:
        """Raises RuntimeError if a daemon does not bring about its lane."""
        cluster = self._cluster
        for host in range(cluster.size):
            cluster.namespaces.start(host, [self._traffic, "serve", str(SERVER_PORT)])
        for name, host in self._hosts.items():
            self._add_container(name)
            if name in PEERS:
                PEERS[name](cluster, host, self._backends)
        for name in self._daemons:
            print(f"starting the daemon of {name}", file=sys.stderr)
            self._start_daemon(name)

    def check_rules(self) -> dict[str, str | None]:
        """Where each daemon has the rules of the second chance; RuntimeError if that is not what its lane's title says."""
        found = {name: second_chance_filter(self._cluster, host) for name, host in self._daemons.items()}
        for name, program in found.items():
            wanted = LANES[name].packet_filter if LANES[name].second_chance else None
            if (program and program.partition("-")[0]) != wanted:
                raise RuntimeError(f"lane {name} has the rules of the second chance in {program}, and should in {wanted}")
        return found

    def set_offload(self, *, on: bool) -> None:
        for host in _SERVERS:
            run_on(self._cluster, host, ["ip", "link", "set", "eth0", "gso_max_segs", str(_ALL_SEGMENTS if on else 1)])

    def daemon_pid(self, name: str) -> int:
        return self._cluster.pid(self._daemons[name])

    def send(self, name: str, load: Load) -> int:
        """Returns the instructions for a unit of the load, without the daemons'. RuntimeError if a request fails."""
        words = [self._traffic, load.mode, *self._target(name, load), self._next_port[name]]
        words += [load.requests, load.bytes_each, load.per_second, *map(self.daemon_pid, self._daemons)]
        self._next_port[name] += load.ports
        with thread_inside(self._namespace(name, load.client)):
            done = subprocess.run(list(map(str, words)), capture_output=True, text=True, check=False)
        if done.returncode:
            raise RuntimeError(f"lane {name} has stopped serving {load.title}: {done.stderr.strip()}")
        return round(int(done.stdout) / load.units)

    def _namespace(self, name: str, client: str) -> str:
        if client == "container":
            return f"container-{name}"
        return self._cluster.namespaces.namespace(_SERVERS[0] if client == "server" else self._hosts[name])

    def _target(self, name: str, load: Load) -> tuple[str, int]:
        if load.target == "loopback":
            return "127.0.0.1", SERVER_PORT
        if load.target == "host":
            return self._cluster.address(self._hosts[name]), SERVER_PORT
        if load.target == "server" or name == "direct":
            return self._backends[0], SERVER_PORT
        return VIP, lane_port(LANES[name])

    def _add_container(self, name: str) -> None:
        host, container = self._namespace(name, "host"), self._namespace(name, "container")
        run_lines([f"netns add {container}"])
        link = f"link add container type veth peer name eth0 netns {container}"
        run_lines([link, f"address add {_GATEWAY}/24 dev container", "link set container up"], namespace=host)
        route = f"route add default via {_GATEWAY}"
        run_lines([f"address add {_CONTAINER}/24 dev eth0", "link set eth0 up", route], namespace=container)
        with thread_inside(host):
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        if name == "direct":  # in all other lanes, the servers see the host's address
            way_back = f"route add {_CONTAINER} via {self._cluster.address(self._hosts[name])}"
            run_lines([way_back], namespace=self._namespace(name, "server"))

    def _start_daemon(self, name: str) -> None:
        cluster, host, lane = self._cluster, self._hosts[name], LANES[name]
        configure(cluster, host, (), f'host.masquerade = "{lane.packet_filter}"')
        cluster.say(host, document(lane, self._backends))
        cluster.start([host])
        try:
            cluster.wait_until(lambda: self._is_ready(name), "it has its VIPs and its rules", _READY_SECONDS)
        except TimeoutError as error:
            raise RuntimeError(f"lane {name}: {error}. Its daemon said:\n{cluster.log(host)[-1500:]}") from None

    def _is_ready(self, name: str) -> bool:
        cluster, host, lane = self._cluster, self._hosts[name], LANES[name]
        time.sleep(_POLL_SECONDS)
        if serving(cluster, host, VIP, lane_port(lane)) != len(_SERVERS):
            return False
        routes = run_on(cluster, host, ["ip", "route", "show", "table", "local"])
        if not set(lane.vips).issubset(routes.split()):
            return False
        return not lane.second_chance or second_chance_filter(cluster, host) is not None
