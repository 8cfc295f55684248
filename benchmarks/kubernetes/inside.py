"""On the kernel that is measured: an API server with many Services, and who fills IPVS from it, one after the other.

``python -m benchmarks.kubernetes.inside`` takes a :class:`Plan` as JSON in its one argument, prints a line of JSON for each
life of a program on standard output, and what it is doing on standard error.
"""

import http.client
import json
import os
import random
import ssl
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from itertools import product
from pathlib import Path
from typing import Any

from benchmarks.poller import Poller
from benchmarks.sources.inside import destinations, system_call_us
from pyminuteman.ipvs import IPVSTable, Scope
from tests.support.servers.kubernetes_server import ADMIN, KubernetesServer, programs

ROOT = Path(__file__).resolve().parents[2]
PATIENCE = 1800.0
"""Seconds until something must have happened."""
PAUSE = (0.0, 0.5)
"""Seconds before a change, at random: so that they fall on any phase of whoever does something regularly."""
WHO = ("ours", "kube-proxy")
SLICES = "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices"
IPTABLES = ("iptables", "iptables-save", "iptables-restore", "ip6tables", "ip6tables-save", "ip6tables-restore")


@dataclass(frozen=True, slots=True)
class Plan:
    """What is measured.

    Attributes:
        services: How many, with one port each.
        endpoints: Of each.
        rounds: In each of which everybody starts once, with an empty table.
        changes: In each life.
    """

    services: int
    endpoints: int
    rounds: int
    changes: int


class Api:
    """Writes objects over one connection, with nothing but Python's own client: so what is measured is not ours."""

    def __init__(self, server: KubernetesServer) -> None:
        context = ssl.create_default_context(cafile=server.ca_file)
        host, port = server.url.removeprefix("https://").split(":")
        self._connection = http.client.HTTPSConnection(host, int(port), context=context, timeout=PATIENCE)

    def connect(self) -> None:
        """Anew: the server ends a connection that was idle for 90 s, and kube-proxy may be busy with its start for longer."""
        self._connection.close()
        self._connection.connect()

    def write(self, method: str, path: str, body: dict[str, Any]) -> None:
        headers = {"authorization": f"Bearer {ADMIN}", "content-type": "application/json"}
        self._connection.request(method, path, json.dumps(body), headers)
        answer = self._connection.getresponse()
        said = answer.read()
        if answer.status >= 300:
            raise RuntimeError(f"{method} {path}: {answer.status}: {said[:500].decode(errors='replace')}")


def address(at: int) -> str:
    return f"10.96.{1 + at // 250}.{1 + at % 250}"


def service(at: int) -> dict[str, Any]:
    spec = {"clusterIP": address(at), "ports": [{"port": 80}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": f"s{at}"}, "spec": spec}


def slice_of(at: int, endpoints: int, *, is_ready: bool = True) -> dict[str, Any]:
    """The first endpoint is ready or not; the others are."""
    rows = [
        {"addresses": [f"10.{128 + number}.{at // 250}.{1 + at % 250}"], "conditions": {"ready": is_ready or number > 0}}
        for number in range(endpoints)
    ]
    return {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {"name": f"s{at}-1", "labels": {"kubernetes.io/service-name": f"s{at}"}},
        "addressType": "IPv4",
        "ports": [{"name": "", "port": 8080, "protocol": "TCP"}],
        "endpoints": rows,
    }


def command(who: str, server: KubernetesServer, directory: Path) -> list[str]:
    token = directory / "token"
    token.write_text(ADMIN)
    if who == "ours":
        place = f"kubernetes:{server.url}?ca={server.ca_file}&token-file={token}&scheduler=rr"
        return [sys.executable, "-m", "pyminuteman", "vips", "apply", "--watch", "--source", place]
    document = {
        "current-context": "it",
        "contexts": [{"name": "it", "context": {"cluster": "it", "user": "it"}}],
        "clusters": [{"name": "it", "cluster": {"server": server.url, "certificate-authority": str(server.ca_file)}}],
        "users": [{"name": "it", "user": {"token": ADMIN}}],
    }
    (directory / "kubeconfig").write_text(json.dumps(document))
    options = ["--proxy-mode=ipvs", f"--kubeconfig={directory}/kubeconfig", "--conntrack-max-per-core=0"]
    options += ["--hostname-override=node", "--healthz-bind-address=127.0.0.1:10256", "--metrics-bind-address=127.0.0.1:10249"]
    return [str(programs() / "kube-proxy"), *options]


def environment(directory: Path) -> dict[str, str]:
    """With the iptables that the guest's kernel has, for kube-proxy calls it by name."""
    shown = directory / "bin"
    shown.mkdir(exist_ok=True)
    for name in IPTABLES:
        (shown / name).unlink(missing_ok=True)
        (shown / name).symlink_to("/usr/sbin/xtables-legacy-multi")
    return os.environ | {"PATH": f"{shown}:{os.environ['PATH']}:/usr/sbin:/sbin"}


def started_processes() -> int:
    """Since the kernel began."""
    return int(Path("/proc/stat").read_text().partition("\nprocesses ")[2].split()[0])


def settle() -> None:
    """Return when nobody has started a process for a second: kube-proxy goes on for a while after the kernel has a change."""
    last = -1
    while (now := started_processes()) != last:
        last = now
        time.sleep(1.0)


def clear(directory: Path) -> None:
    """An empty table, and nothing of kube-proxy's.

    Its own ``--cleanup`` leaves sets that rules still name, and the next start is shorter by those.
    """
    # kube-proxy writes rules for both families, and a set that a rule names cannot be destroyed.
    places = product(("iptables", "ip6tables"), ("-F", "-X"), ("nat", "filter"))
    rules = [f"{program} -t {table} {word}" for program, word, table in places]
    words = ["set -e", *rules, "ipset destroy", "ip link delete kube-ipvs0 2>/dev/null || true"]
    subprocess.run(["sh", "-c", "; ".join(words)], env=environment(directory), check=True)
    with IPVSTable(scope=Scope.everything()) as table:
        table.converge({})


def measure(
    who: str, plan: Plan, server: KubernetesServer, directory: Path, *, api: Api, chance: random.Random
) -> dict[str, Any]:
    """One life: from its start until the table is whole, then changes."""
    clear(directory)
    api.connect()
    # kube-proxy leaves unready endpoints out, and the last life may have left one.
    api.write("PUT", f"{SLICES}/s0-1", slice_of(0, plan.endpoints))
    found: dict[str, Any] = {"who": who, "changes_ms": [], "written_ms": [], "processes": []}
    with ExitStack() as stack:
        talk = stack.enter_context((directory / "talk").open("w"))
        words, env = command(who, server, directory), environment(directory)
        began = time.perf_counter()
        process = subprocess.Popen(words, cwd=ROOT, stdout=talk, stderr=talk, env=env)
        stack.callback(process.wait)
        stack.callback(process.terminate)
        while destinations() < plan.services * plan.endpoints:
            if process.poll() is not None or time.perf_counter() - began > PATIENCE:
                said = (directory / "talk").read_text()[-2000:]
                raise RuntimeError(f"{who}: {destinations()} destinations are there, status {process.poll()}: {said}")
            time.sleep(0.05)
        found["start_s"] = round(time.perf_counter() - began, 3)
        time.sleep(4.0)  # what comes after a start
        poller = stack.enter_context(Poller(address(0), 80, "10.128.0.1"))
        poller.look(for_ready=True)
        poller.seen()
        for at in range(plan.changes):
            settle()
            time.sleep(chance.uniform(*PAUSE))
            api.connect()
            is_ready = at % 2 == 1
            body = slice_of(0, plan.endpoints, is_ready=is_ready)
            poller.look(for_ready=is_ready)
            processes, began = started_processes(), time.perf_counter()
            api.write("PUT", f"{SLICES}/s0-1", body)
            found["written_ms"].append(round((time.perf_counter() - began) * 1e3, 3))
            found["changes_ms"].append(round((poller.seen() - began) * 1e3, 3))
            found["processes"].append(started_processes() - processes)
    return found


def main(text: str) -> None:
    plan = Plan(**json.loads(text))
    for words in (  # kube-proxy wants a way out; there is none
        "link add out type dummy",
        "address add 192.0.2.2/24 dev out",
        "link set out up",
        "route add default via 192.0.2.3",
    ):
        subprocess.run(["ip", *words.split()], check=True)
    about = {"release": os.uname().release, "system_call_us": system_call_us()}
    with tempfile.TemporaryDirectory(prefix="minuteman-bench-") as name, KubernetesServer(Path(name)) as server:
        directory, api, chance = Path(name), Api(server), random.Random(1)
        about["kubernetes"] = server.ask("GET", "/version")["gitVersion"]
        print(json.dumps(about), flush=True)
        print("writing the Services", file=sys.stderr, flush=True)
        # kube-proxy looks for its node, and waits half a minute for one that is not there.
        api.write("POST", "/api/v1/nodes", {"metadata": {"name": "node"}})
        node = server.ask("GET", "/api/v1/nodes/node")
        node["status"] = {"addresses": [{"type": "InternalIP", "address": "192.0.2.2"}]}
        api.write("PUT", "/api/v1/nodes/node/status", node)
        for at in range(plan.services):
            api.write("POST", "/api/v1/namespaces/default/services", service(at))
            api.write("POST", SLICES, slice_of(at, plan.endpoints))
        for at in range(plan.rounds):
            for who in WHO if at % 2 == 0 else reversed(WHO):
                print(f"{who}, round {at + 1}", file=sys.stderr, flush=True)
                print(json.dumps(measure(who, plan, server, directory, api=api, chance=chance)), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
