"""The other ways to give a host a VIP: plain IPVS, DNAT with nftables, and HAProxy."""

import sys
from collections.abc import Sequence
from pathlib import Path

from benchmarks.datapath.plan import SERVER_PORT, VIP
from benchmarks.hosts import VIP_PORT, run_on
from tests.support.cluster.daemon_cluster import DaemonCluster


def set_up_ipvs(cluster: DaemonCluster, host: int, backends: Sequence[str]) -> None:
    """The least with which a client on the balancer's own host gets its replies: conntrack and one masquerade rule."""
    _add_address(cluster, host)
    for protocol in ("tcp", "udp"):
        service = f"--{protocol}-service {VIP}:{VIP_PORT}"
        run_on(cluster, host, f"ipvsadm --add-service {service} --scheduler wlc".split())
        for address in backends:
            server = f"--real-server {address}:{SERVER_PORT} --masquerading"
            run_on(cluster, host, f"ipvsadm --add-server {service} {server}".split())
    with cluster.namespaces.inside(host):
        Path("/proc/sys/net/ipv4/vs/conntrack").write_text("1")
    _add_table(cluster, host, [_nat_chain("postrouting", 100, f"ct original ip daddr {VIP} masquerade")])


def set_up_dnat(cluster: DaemonCluster, host: int, backends: Sequence[str]) -> None:
    """A map of services and a random backend, as under NUMGEN EXPRESSION in nft(8). It filters nothing."""
    # A client needs some route to the VIP before the rules see its packet.
    run_on(cluster, host, ["ip", "route", "add", VIP, "dev", "eth0"])
    choices = ", ".join(f"{number} : {address} . {SERVER_PORT}" for number, address in enumerate(backends))
    services = ", ".join(f"{VIP} . {protocol} . {VIP_PORT} : goto service" for protocol in ("tcp", "udp"))
    look_up = f"ip daddr . meta l4proto . th dport vmap {{ {services} }}"
    chains = [
        f"chain service {{ meta l4proto {{ tcp, udp }} dnat ip to numgen random mod {len(backends)} map {{ {choices} }}; }}",
        _nat_chain("prerouting", -100, look_up),
        _nat_chain("output", -100, look_up),
        _nat_chain("postrouting", 100, "ct status dnat masquerade"),
    ]
    _add_table(cluster, host, chains)


def start_haproxy(cluster: DaemonCluster, host: int, backends: Sequence[str]) -> None:
    _add_address(cluster, host)
    lines = ["global", "nbthread 1", "maxconn 100", "listen lane", "mode tcp", f"bind {VIP}:{VIP_PORT}"]
    lines += ["balance leastconn", "retries 3", "option redispatch 1"]
    lines += ["timeout connect 10s", "timeout client 1m", "timeout server 1m"]
    lines += [f"server b{at} {address}:{SERVER_PORT}" for at, address in enumerate(backends)]
    path = cluster.directory(host) / "haproxy.cfg"
    path.write_text("\n".join(lines) + "\n")
    cluster.namespaces.start(host, ["haproxy", "-db", "-f", str(path)], stdout=sys.stderr)
    cluster.wait_until(lambda: VIP in run_on(cluster, host, ["ss", "-Hltn"]), "HAProxy listens")


PEERS = {"ipvs": set_up_ipvs, "dnat": set_up_dnat, "haproxy": start_haproxy}


def _add_address(cluster: DaemonCluster, host: int) -> None:
    run_on(cluster, host, ["ip", "address", "add", f"{VIP}/32", "dev", "lo"])


def _nat_chain(hook: str, priority: int, rule: str) -> str:
    return f"chain {hook} {{ type nat hook {hook} priority {priority}; {rule}; }}"


def _add_table(cluster: DaemonCluster, host: int, chains: Sequence[str]) -> None:
    path = cluster.directory(host) / "peer.nft"
    path.write_text("\n".join(["table ip peer {", *chains, "}", ""]))
    run_on(cluster, host, ["nft", "--file", str(path)])
