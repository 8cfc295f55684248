"""Another program deletes our routes."""

import socket
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.cluster.owned_namespaces import run_command, run_lines
from tests.support.waiting import until

pytestmark = pytest.mark.kernel

ADDRESSES = "11.0.0.1", "fd18::1"
DELETIONS = [
    f"route delete {route} dev lo proto 77"
    for address in ADDRESSES
    for route in (f"local {address} table local", f"{address} table 77")
]


def test_they_return_at_once_but_slowly_during_a_fight(tmp_path: Path) -> None:
    def routes() -> list[str]:
        return sorted(run_command(["ip", "-n", namespace, "route", "show", "table", "all", "proto", "77"]).splitlines())

    def offer(*addresses: str) -> None:
        listens = (f"[{address}]" if ":" in address else address for address in addresses)
        backends = {False: cluster.address(1), True: f"[{cluster.namespaces.address6(1)}]"}
        entry = '[[vip]]\nlisten = "tcp://{}:80"\nbackend = ["{}:80"]\ndrain = 0\n'
        cluster.say(0, "".join(entry.format(listen, backends[":" in listen]) for listen in listens))

    settings = {"host.announce": "route", "host.export": ",".join(ADDRESSES), "ipvs.managed": "11.0.0.0/8,fd18::/64"}
    with DaemonCluster(2, tmp_path, settings=settings, ipv6=True) as cluster, ExitStack() as stack:
        namespace, config = cluster.namespaces.namespace(0), cluster.directory(0) / "config.toml"
        config.write_text(config.read_text().replace(f', "{cluster.address(1)}:61420"', ""))
        with cluster.namespaces.inside(0):
            run_command(["sysctl", "-w", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1"])
        with cluster.namespaces.inside(1):
            stack.enter_context(socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True, backlog=999))
        offer(*ADDRESSES, "11.0.0.2")
        cluster.start([0])
        until(lambda: sum("table 77" in route for route in routes()) == 2, lambda: cluster.log(0))
        offer(*ADDRESSES)
        until(lambda: "11.0.0.2" not in "".join(routes()))
        time.sleep(1)
        assert "deleted our routes" not in cluster.log(0), "it has taken its own deletion for another program's"

        whole, waits = routes(), []
        for _ in range(12):
            run_lines(DELETIONS, namespace=namespace)
            waits.append(until(lambda: routes() == whole, lambda: f"{routes()} {cluster.log(0)}", seconds=9))
        assert min(waits[:10]) < 2 < min(waits[10:]), waits
        assert any("keeps deleting our routes" in problem["text"] for problem in cluster.ask(0, "/v1/status")["problems"])
