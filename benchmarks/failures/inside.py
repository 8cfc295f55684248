"""One scenario in a guest: `python -m benchmarks.failures.inside SCENARIO LANE...` prints its figures as JSON."""

import contextlib
import json
import multiprocessing
import platform
import sys
import tempfile
from collections.abc import Mapping, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from time import perf_counter, sleep
from typing import Any

from benchmarks.failures import client, peers
from benchmarks.failures.layout import BACKENDS, DAEMONS, HOSTS, LANES, OURS, PATIENCE_SECONDS, Lane
from benchmarks.failures.scenarios import SCENARIOS, Scenario
from benchmarks.failures.stage import Stage
from benchmarks.failures.tally import tally
from benchmarks.hosts import VIP_PORT, configure, run_on, second_chance_filter, serving, version_of, vip_document
from tests.support.cluster.daemon_cluster import DaemonCluster

_WARM_UP_SECONDS = 3.0  # longer than the time between two checks, so that each backend has had one
_RULES_SECONDS = 30.0  # all daemons start at once, on one processor


def start_daemons(cluster: DaemonCluster, scenario: Scenario, backends: Sequence[str]) -> list[int]:
    used = "".join(
        vip_document(LANES[lane].address, backends, LANES[lane].backend_port, f'scheduler = "{lane}"') for lane in OURS
    )
    unused = "".join(
        vip_document(f"11.0.1.{at + 1}", backends, LANES["keepalived"].backend_port) for at in range(scenario.other_vips)
    )
    hosts = sorted({*DAEMONS, *scenario.claimants})
    for host in hosts:
        configure(cluster, host, BACKENDS[:3], *([] if scenario.checked else ['health.check = ""']))
        if document := (used if host in scenario.claimants else "") + unused:
            cluster.say(host, document)
    cluster.start(hosts, at_a_time=len(hosts))
    return hosts


def start_haproxy(cluster: DaemonCluster, lane: Lane, backends: Sequence[str], *, checked: bool) -> None:
    host = lane.host
    path = cluster.directory(host) / "haproxy.cfg"
    path.write_text(peers.haproxy(lane, backends, checked=checked))
    with (cluster.directory(host) / "log").open("w") as log:
        cluster.namespaces.start(host, ["haproxy", "-db", "-f", str(path)], stdout=log, stderr=log)


def set_up_host(cluster: DaemonCluster, lane: Lane) -> None:
    """The set-up that a client on the balancer itself needs, and that the daemon does on its own hosts."""
    run_on(cluster, lane.host, ["ip", "address", "add", f"{lane.address}/32", "dev", "lo"])
    run_on(cluster, lane.host, f"iptables-nft --wait -t nat -A POSTROUTING -o eth0 -s {lane.address} -j MASQUERADE".split())
    with cluster.namespaces.inside(lane.host):
        for name in ("conntrack", "expire_nodest_conn"):
            Path("/proc/sys/net/ipv4/vs", name).write_text("1")


def start_keepalived(stage: Stage, configuration: str) -> None:
    cluster, lane = stage.cluster, LANES["keepalived"]
    path = cluster.directory(lane.host) / "keepalived.conf"
    path.write_text(configuration)
    set_up_host(cluster, lane)
    command = ["keepalived", "--dont-fork", "--check", f"--use-file={path}"]
    stage.keepaliveds[lane.host] = cluster.namespaces.start(lane.host, command)


def prepare(stage: Stage, scenario: Scenario, lanes: Sequence[str]) -> bool:
    """Start all but the clients, and wait until it is ready. Returns whether our hosts have the rules of the second chance."""
    cluster = stage.cluster
    backends = [cluster.address(host) for host in BACKENDS]
    for host in scenario.running:
        stage.start_backend(host)
    if "haproxy" in lanes:
        start_haproxy(cluster, LANES["haproxy"], backends, checked=scenario.checked)
    if "keepalived" in lanes:
        start_keepalived(stage, peers.keepalived(backends, checked=scenario.checked))
    daemons = start_daemons(cluster, scenario, backends)
    tables = [(host, LANES[name].address) for host in daemons for name in OURS]
    if "keepalived" in lanes:
        tables.append((LANES["keepalived"].host, LANES["keepalived"].address))
    cluster.wait_until(
        lambda: all(serving(cluster, host, address) == len(scenario.running) for host, address in tables),
        "every kernel has the backends that run",
    )
    return wait_for_hosts(cluster, [LANES[name] for name in OURS])


def wait_for_hosts(cluster: DaemonCluster, ours: Sequence[Lane]) -> bool:
    """Wait until our hosts have their VIPs. Returns whether they have the rules of the second chance."""
    for lane in ours:
        routes = ["ip", "route", "show", "table", "local", lane.address]  # a floating address is not on a standby's devices
        cluster.wait_until(lambda lane=lane, routes=routes: run_on(cluster, lane.host, routes), "the VIP is local")
    with contextlib.suppress(TimeoutError):
        cluster.wait_until(lambda: all(second_chance_filter(cluster, lane.host) for lane in ours), "rules", _RULES_SECONDS)
        if any(second_chance_filter(cluster, lane.host) != "nft" for lane in ours):
            raise RuntimeError("a daemon has fallen back to iptables, although the guest has nftables")
        return True
    return False


def start_clients(stage: Stage, lanes: Mapping[str, Lane], held: int) -> dict[str, Connection]:
    controls = {}
    for name, lane in lanes.items():
        controls[name], theirs = multiprocessing.Pipe()
        stage.fork(lane.host, client.ask, (lane.address, VIP_PORT), held, theirs)
        theirs.close()
    return controls


def stop_clients(controls: Mapping[str, Connection]) -> dict[str, client.Seen]:
    for control in controls.values():
        control.send("stop")
    seen = {}
    for name, control in controls.items():
        if not control.poll(3 * PATIENCE_SECONDS):
            raise TimeoutError(f"the client of {name} does not end")
        seen[name] = control.recv()
    return seen


def play(stage: Stage, scenario: Scenario, lanes: Mapping[str, Lane]) -> dict[str, Any]:
    """The figures of each lane."""
    controls = start_clients(stage, lanes, scenario.held)
    sleep(_WARM_UP_SECONDS)
    fault = perf_counter()
    scenario.harm(stage)
    sleep(max(0.0, fault + scenario.seconds - perf_counter()))
    end = perf_counter()
    figures = {}
    for name, seen in stop_clients(controls).items():
        if name == "haproxy":
            reached = peers.reached_a_backend(stage.cluster.log(lanes[name].host))
            for request in seen.requests:
                request.accepted = request.port in reached
        more = {"held_cut": seen.held_cut, "late_seconds": round(seen.late_seconds, 2)}
        figures[name] = tally(seen.requests, fault, end) | more
    stage.check_processes()
    return figures


def main(name: str, *lanes: str) -> None:
    scenario = SCENARIOS[name]
    versions = {"Linux": platform.release()} | {LANES[lane].title: version_of(lane) for lane in lanes if lane not in OURS}
    stage = Stage(DaemonCluster(HOSTS, Path(tempfile.mkdtemp())))  # never closed: the end of the guest is quicker
    second_chance = prepare(stage, scenario, lanes)
    figures = play(stage, scenario, {lane: LANES[lane] for lane in lanes})
    about = {"title": scenario.title, "seconds": scenario.seconds, "held": scenario.held}
    print(json.dumps(about | {"versions": versions, "second_chance": second_chance, "lanes": figures}))


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    finally:
        for child in multiprocessing.active_children():
            child.kill()  # Python would wait for ever for one that is frozen
