"""Hosts of a `DaemonCluster` for the benchmarks with traffic: daemons with default settings, and a look at their kernels."""

import json
import re
import subprocess
from collections.abc import Iterable, Sequence

from tests.support.cluster.daemon_cluster import DaemonCluster

VIP_PORT = 80
_HEADING_LINES = 2


def configure(cluster: DaemonCluster, node: int, contacts: Iterable[int], *settings: str) -> None:
    """Replace the fixture's configuration by one that names only places, and `settings` as `section.key = value`."""
    directory = cluster.directory(node)
    lines = [
        f'node.name = "n{node}"',
        f'node.state_directory = "{directory}"',
        f'node.bind = "{cluster.address(node)}"',
        f"cluster.contacts = {json.dumps([cluster.address(contact) for contact in contacts])}",
        "cluster.insecure = true",
        f'api.socket = "{cluster.socket(node)}"',
        'api.group = ""',
        f'source = [{{ name = "files", place = "file:{directory}/vips.toml" }}]',
        *settings,
    ]
    (directory / "config.toml").write_text("\n".join(lines) + "\n")


def vip_document(address: str, backends: Iterable[str], port: int, *settings: str) -> str:
    lines = ["[[vip]]", f'listen = "tcp://{address}:{VIP_PORT}"', *settings]
    for backend in backends:
        lines += ["[[vip.backend]]", f'address = "{backend}"', f"port = {port}"]
    return "\n".join(lines) + "\n"


def run_on(cluster: DaemonCluster, node: int, words: Sequence[str], *, check: bool = True) -> str:
    """A program's output.

    Raises:
        RuntimeError: It failed, and `check` is set.
    """
    with cluster.namespaces.inside(node):
        done = subprocess.run(words, capture_output=True, text=True, check=False)
    if check and done.returncode:
        raise RuntimeError(f"{' '.join(words)} ended with {done.returncode} on n{node}: {done.stderr.strip()}")
    return done.stdout


def _service(cluster: DaemonCluster, node: int, address: str, port: int = VIP_PORT) -> tuple[str | None, list[str]]:
    """The scheduler of a VIP in a host's kernel, and the lines of its backends."""
    # A long listing of /proc/net/ip_vs can lack services while other namespaces have some too.
    lines = run_on(cluster, node, ["ipvsadm", "-Ln", "-t", f"{address}:{port}"], check=False).splitlines()
    service, *backends = lines[_HEADING_LINES:] or [""]
    return (service.split()[2] if service else None), backends


def serving(cluster: DaemonCluster, node: int, address: str, port: int = VIP_PORT) -> int:
    """How many backends of a VIP have a weight in a host's kernel."""
    return sum(int(row.split()[3]) > 0 for row in _service(cluster, node, address, port)[1])


def scheduler_of(cluster: DaemonCluster, node: int, address: str) -> str | None:
    """The scheduler of a VIP in a host's kernel; None if the kernel has no such service."""
    return _service(cluster, node, address)[0]


def second_chance_filter(cluster: DaemonCluster, node: int) -> str | None:
    """The packet filter that has the rules of the second chance on a host; None if it has no such rules."""
    for program in ("iptables-legacy", "iptables-nft"):
        # Without a table's name: asking for mangle would create it, and every packet would then pass through it.
        if "-A MINUTEMAN-RETRY" in run_on(cluster, node, [f"{program}-save"], check=False):
            return program
    return "nft" if "table inet minuteman_retry" in run_on(cluster, node, ["nft", "list", "tables"], check=False) else None


def version_of(program: str) -> str:
    """Of HAProxy or keepalived, which both answer to -v."""
    done = subprocess.run([program, "-v"], capture_output=True, text=True, check=False)
    found = re.search(r"\d+\.\d+\.\d+", done.stdout + done.stderr)
    return found[0] if found else "of unknown version"
