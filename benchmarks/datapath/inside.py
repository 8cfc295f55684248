"""The measurement, in a guest whose clock counts instructions.

`python -m benchmarks.datapath.inside ROUNDS LANE...` prints JSON.
"""

from __future__ import annotations

import json
import platform
import shutil
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.datapath.plan import LANES, LOADS, PORTS, Load
from benchmarks.hosts import VIP_PORT, configure, run_on, second_chance_filter, serving, version_of, vip_document
from pyminuteman.testing.daemon_cluster import DaemonCluster
from pyminuteman.testing.guest_init import FILES

_SERVERS = (0, 1)  # two, so that there is a backend for a second chance
_SERVER_PORT = 8000
_VIP = "11.0.0.1"
_ALL_SEGMENTS = 65535  # GSO_MAX_SEGS in <linux/netdevice.h>
_READY_SECONDS = 60.0
_RULES_SECONDS = 30.0


class Paths:
    """Two servers, and for each lane a host with its client."""

    def __init__(self, directory: Path, lanes: Sequence[str]) -> None:
        self._traffic = shutil.copy(f"{FILES}/traffic", directory)
        self._hosts = {name: host for host, name in enumerate(lanes, len(_SERVERS))}
        self._daemons = {name: host for name, host in self._hosts.items() if LANES[name].packet_filter}
        self._next_port = dict.fromkeys(lanes, PORTS.start)
        self._cluster = DaemonCluster(len(_SERVERS) + len(lanes), directory)  # never closed: the end of the guest is quicker
        self._backends = [self._cluster.address(host) for host in _SERVERS]

    def start(self) -> None:
        """Raises RuntimeError if a daemon does not bring about its lane."""
        cluster = self._cluster
        for host in _SERVERS:
            cluster.namespaces.start(host, [self._traffic, "serve", str(_SERVER_PORT)])
        if "haproxy" in self._hosts:
            self._start_haproxy(self._hosts["haproxy"])
        for name, host in self._daemons.items():
            configure(cluster, host, (), f'host.masquerade = "{LANES[name].packet_filter}"')
            switch = [] if LANES[name].second_chance else ["second_chance = false"]
            cluster.say(host, vip_document(_VIP, self._backends, _SERVER_PORT, *switch))
        cluster.start(self._daemons.values())
        for name, host in self._daemons.items():
            try:
                cluster.wait_until(lambda host=host: self._has_vip(host), "it has the VIP", _READY_SECONDS)
                if LANES[name].second_chance:
                    what = "it has the rules of the second chance"
                    cluster.wait_until(lambda host=host: second_chance_filter(cluster, host), what, _RULES_SECONDS)
            except TimeoutError as error:
                raise RuntimeError(f"lane {name}: {error}. Its daemon said:\n{cluster.log(host)[-1500:]}") from None

    def check_rules(self) -> dict[str, str | None]:
        """Where each lane has the rules of the second chance; RuntimeError if that is not what its title says."""
        found = {name: second_chance_filter(self._cluster, host) for name, host in self._hosts.items()}
        for name, program in found.items():
            wanted = LANES[name].packet_filter if LANES[name].second_chance else None
            if (program and program.partition("-")[0]) != wanted:
                raise RuntimeError(f"lane {name} has the rules of the second chance in {program}, and should in {wanted}")
        return found

    def set_offload(self, *, on: bool) -> None:
        for host in _SERVERS:
            run_on(self._cluster, host, ["ip", "link", "set", "eth0", "gso_max_segs", str(_ALL_SEGMENTS if on else 1)])

    def measure(self, name: str, load: Load) -> tuple[int, int]:
        """Instructions for a unit of the load: of everything but the daemons, and of the lane's own daemon."""
        others = {"direct": (self._backends[0], _SERVER_PORT), "haproxy": ("127.0.0.1", VIP_PORT)}
        words = [*others.get(name, (_VIP, VIP_PORT)), self._next_port[name], load.connections, load.bytes_each]
        words += [self._cluster.pid(host) for host in self._daemons.values()]
        self._next_port[name] += load.connections
        busy, *used = map(int, run_on(self._cluster, self._hosts[name], [self._traffic, "ask", *map(str, words)]).split())
        own = dict(zip(self._daemons, used, strict=True)).get(name, 0)
        return round((busy - sum(used)) / load.units), round(own / load.units)

    def _has_vip(self, host: int) -> bool:
        return serving(self._cluster, host, _VIP) == len(_SERVERS) and _VIP in run_on(self._cluster, host, ["ip", "address"])

    def _start_haproxy(self, host: int) -> None:
        lines = ["global", "nbthread 1", "maxconn 100", "listen lane", "mode tcp", f"bind 127.0.0.1:{VIP_PORT}"]
        lines += ["balance leastconn", "retries 3", "option redispatch 1"]
        lines += ["timeout connect 10s", "timeout client 1m", "timeout server 1m"]
        lines += [f"server b{at} {address}:{_SERVER_PORT}" for at, address in enumerate(self._backends)]
        path = self._cluster.directory(host) / "haproxy.cfg"
        path.write_text("\n".join(lines) + "\n")
        self._cluster.namespaces.start(host, ["haproxy", "-db", "-f", str(path)], stdout=sys.stderr)
        self._cluster.wait_until(lambda: run_on(self._cluster, host, ["ss", "-Hltn"]), "HAProxy listens")


def measure(rounds: int, lanes: list[str]) -> dict[str, Any]:
    print("setting up the hosts", file=sys.stderr)
    paths = Paths(Path(tempfile.mkdtemp()), lanes)
    paths.start()
    paths.check_rules()
    samples = {load: {lane: {"path": [], "daemon": []} for lane in lanes} for load in LOADS}
    for turn in range(rounds + 1):
        print(f"round {turn} of {rounds}" if turn else "warming up", file=sys.stderr)
        first = turn % len(lanes)
        for name, load in LOADS.items():
            paths.set_offload(on=load.offload)
            for lane in lanes[first:] + lanes[:first]:
                path, daemon = paths.measure(lane, load)
                if turn:
                    samples[name][lane]["path"].append(path)
                    samples[name][lane]["daemon"].append(daemon)
    versions = {"Linux": platform.release()} | ({"HAProxy": version_of("haproxy")} if "haproxy" in lanes else {})
    return {"rounds": rounds, "versions": versions, "rules": paths.check_rules(), "samples": samples}


if __name__ == "__main__":
    try:
        print(json.dumps(measure(int(sys.argv[1]), sys.argv[2:])))
    except RuntimeError as error:
        sys.exit(str(error))
