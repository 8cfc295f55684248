"""One fault of a floating address's holder, in a guest.

`python -m benchmarks.failures.floating FAULT` prints its figures as JSON.
"""

import json
import multiprocessing
import platform
import sys
import tempfile
from dataclasses import replace
from pathlib import Path
from time import perf_counter, sleep
from typing import Any

from benchmarks.failures import backend, observer, peers
from benchmarks.failures.floating_faults import FAULTS, Fault, FloatingStage
from benchmarks.failures.inside import start_clients, stop_clients, wait_for_hosts
from benchmarks.failures.layout import FLOATING_LANES, HOLDER, HOSTS, OBSERVER, PATIENCE_SECONDS, STANDBYS
from benchmarks.failures.tally import holders, outage, survivors, tally
from benchmarks.hosts import VIP_PORT, configure, run_on, serving, version_of, vip_document
from tests.support.cluster.daemon_cluster import DaemonCluster

_NODES = (HOLDER, *STANDBYS)
_OURS = FLOATING_LANES["ours"]
_ADDRESSES = [lane.address for lane in FLOATING_LANES.values()]
_HELD = 10
_SETTLE_SECONDS = 5.0  # longer than a new keepalived waits for a master, so that all elections are over
_WARM_UP_SECONDS = 3.0


def has_all_addresses(cluster: DaemonCluster, host: int) -> bool:
    listing = run_on(cluster, host, ["ip", "address", "show", "dev", "eth0"])
    return all(f" {address}/" in listing for address in _ADDRESSES)


def prepare(stage: FloatingStage, fault: Fault) -> bool:
    """Start all but the clients. Returns whether our nodes have the rules of the second chance."""
    cluster = stage.cluster
    servers = [cluster.address(host) for host in _NODES]
    for rank, host in enumerate(_NODES):
        with cluster.namespaces.inside(host):
            Path("/proc/sys/net/ipv4/ip_forward").write_text("1")
        stage.start_backend(host, lambda _: backend.serve([VIP_PORT], work_seconds=0))
        configure(cluster, host, [HOLDER], f'host.floating = ["{_OURS.address}"]')
        cluster.say(host, vip_document(_OURS.address, servers, _OURS.backend_port, 'prefer = "host"'))
        (cluster.directory(host) / "keepalived.conf").write_text(peers.vrrp(rank, tracked=fault.tracked))
    # One node starts alone, so that it becomes the holder in all lanes.
    stage.start_keepalived(HOLDER)
    cluster.start([HOLDER])
    cluster.wait_until(lambda: has_all_addresses(cluster, HOLDER), "the first node holds the addresses")
    cluster.start(STANDBYS)
    cluster.wait_until(
        lambda: all(cluster.ask(host, "/v1/status")["members"]["alive"] == len(_NODES) for host in _NODES),
        "the nodes see each other",
    )
    cluster.wait_until(lambda: all(serving(cluster, host, _OURS.address) for host in _NODES), "every kernel has the VIP")
    second_chance = wait_for_hosts(cluster, [replace(_OURS, host=host) for host in _NODES])
    for host in STANDBYS:
        stage.start_keepalived(host)
    sleep(_SETTLE_SECONDS)
    return second_chance


def play(stage: FloatingStage, fault: Fault) -> dict[str, Any]:
    """The figures of each lane."""
    holders_mac = stage.mac(HOLDER)
    observing, theirs = multiprocessing.Pipe()
    stage.fork(OBSERVER, observer.observe, stage.cluster.address(OBSERVER), _ADDRESSES, theirs)
    theirs.close()
    controls = start_clients(stage, FLOATING_LANES, _HELD)
    sleep(_WARM_UP_SECONDS)
    began = perf_counter()
    fault.harm(stage)
    sleep(max(0.0, began + fault.seconds - perf_counter()))
    end = perf_counter()
    observing.send("stop")
    clients = stop_clients(controls)
    if not observing.poll(PATIENCE_SECONDS):
        raise TimeoutError("the observer does not end")
    rounds = observing.recv()
    stage.check_processes()
    return {
        name: {
            **tally(seen.requests, began, end),
            **holders(rounds[FLOATING_LANES[name].address], holders_mac, began),
            "outage_seconds": outage(seen.requests, began, end),
            "held_survived": survivors(seen.held_answered, end),
            "late_seconds": round(seen.late_seconds, 2),
        }
        for name, seen in clients.items()
    }


def main(name: str) -> None:
    fault = FAULTS[name]
    versions = {"Linux": platform.release(), "keepalived": version_of("keepalived")}
    stage = FloatingStage(DaemonCluster(HOSTS, Path(tempfile.mkdtemp())))  # never closed: the end of the guest is quicker
    second_chance = prepare(stage, fault)
    about = {"title": fault.title, "seconds": fault.seconds, "held": _HELD, "versions": versions}
    print(json.dumps(about | {"second_chance": second_chance, "lanes": play(stage, fault)}))


if __name__ == "__main__":
    main(*sys.argv[1:])
