"""Two nodes with a floating address, and a client outside. They are in a guest, whose end tidies up."""

import json
import shutil
import subprocess
import time
from pathlib import Path

from benchmarks.datapath.plan import FLOATING_LOADS, PORTS, SERVER_PORT, VIP
from benchmarks.hosts import VIP_PORT, configure, run_on, serving
from pyminuteman.testing.guest_init import FILES
from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import thread_inside

_HOLDER, _STANDBY, _PLAIN, _CLIENT = range(4)
_FLOATING, _ON_LOOPBACK = "10.61.0.100", "10.62.0.1"
"""A server on the standby is masqueraded if it is listed by an address outside the LAN."""
_CONNECTIONS = 200
_READY_SECONDS, _SETTLING_SECONDS = 120.0, 6.0


class FloatingPaths:
    """The servers of the floating address are on the standby, and those of the other VIP on a host without a node."""

    def __init__(self, directory: Path) -> None:
        self._traffic = shutil.copy(f"{FILES}/traffic", directory)
        self._cluster = cluster = DaemonCluster(4, directory)
        self._ports = iter(PORTS[::_CONNECTIONS])
        self._ways = {
            "kept": (_CLIENT, _FLOATING, VIP_PORT),
            "masqueraded": (_CLIENT, _FLOATING, VIP_PORT + 1),
            "other": (_HOLDER, VIP, VIP_PORT),
            "unrelated": (_HOLDER, cluster.address(_PLAIN), SERVER_PORT),
        }

    def start(self) -> None:
        cluster, nodes = self._cluster, (_HOLDER, _STANDBY)
        servers = {"kept": cluster.address(_STANDBY), "masqueraded": _ON_LOOPBACK, "other": cluster.address(_PLAIN)}
        document = ""
        for name, server in servers.items():
            _, address, port = self._ways[name]
            backends = json.dumps([f"{server}:{SERVER_PORT + more}" for more in (0, -1)])  # two, for the second chance
            document += f'[[vip]]\nlisten = "tcp://{address}:{port}"\nbackend = {backends}\n'
        run_on(cluster, _STANDBY, ["ip", "address", "add", _ON_LOOPBACK, "dev", "lo"])
        run_on(cluster, _HOLDER, ["ip", "route", "add", _ON_LOOPBACK, "via", cluster.address(_STANDBY)])
        run_on(cluster, _HOLDER, ["sysctl", "-w", "net.ipv4.ip_forward=1"])  # so the standby never takes the address
        for host in (_STANDBY, _PLAIN):
            for port in (SERVER_PORT, SERVER_PORT - 1):
                cluster.namespaces.start(host, [self._traffic, "serve", str(port)])
        for node in nodes:
            configure(cluster, node, nodes, f'host.floating = ["{_FLOATING}"]')
            cluster.say(node, document)
            cluster.start([node])
            cluster.wait_until(lambda node=node: self._is_ready(node), "it serves the VIPs", _READY_SECONDS)
        time.sleep(_SETTLING_SECONDS)

    def _is_ready(self, node: int) -> bool:
        time.sleep(1)  # an emulated processor takes long for each look
        is_held = f" {_FLOATING}/" in run_on(self._cluster, _HOLDER, ["ip", "address", "show", "eth0"])
        return is_held and serving(self._cluster, node, VIP) > 0

    def check_sources(self) -> None:
        """Raises RuntimeError unless the servers have seen what the loads' titles say."""
        flows = run_on(self._cluster, _STANDBY, ["cat", "/proc/net/nf_conntrack"])
        for client, server in (_CLIENT, self._cluster.address(_STANDBY)), (_HOLDER, _ON_LOOPBACK):
            if flows.count(f"src={self._cluster.address(client)} dst={server} ") < _CONNECTIONS:
                raise RuntimeError(f"the server at {server} has not seen the address of {self._cluster.address(client)}")

    def send(self) -> dict[str, int]:
        """One batch of each load. Returns the instructions for a connection, without the daemons'."""
        daemons, found = [self._cluster.pid(node) for node in (_HOLDER, _STANDBY)], {}
        for name in FLOATING_LOADS:
            client, address, port = self._ways[name]
            words = [self._traffic, "new", address, port, next(self._ports), _CONNECTIONS, 100, 0, *daemons]
            with thread_inside(self._cluster.namespaces.namespace(client)):
                done = subprocess.run(list(map(str, words)), capture_output=True, text=True, check=False)
            if done.returncode:
                raise RuntimeError(f"{FLOATING_LOADS[name]} has failed: {done.stderr.strip()}")
            found[name] = round(int(done.stdout) / _CONNECTIONS)
        return found
