"""The lane of pyminuteman: a daemon on this machine, whose IPVS table is in a guest."""

import sys
from contextlib import ExitStack
from pathlib import Path

from benchmarks.headline import relay
from benchmarks.headline.kernels import TAP, Kernels, booted
from benchmarks.hosts import VIP_PORT, vip_document
from benchmarks.scale.backends import BALANCER
from benchmarks.scale.plan import POLICY, VIPS, WEB_NAME, WEB_PATH, Backend, Case, WebCheck
from benchmarks.scale.web import CERTIFICATE
from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.host.announcing.announcements import DEVICE
from pyminuteman.ipvs import NetlinkBackend, ServiceKey, Snapshot
from tests.support.cluster.cluster_namespaces import ClusterNamespaces
from tests.support.cluster.owned_namespaces import run_lines

STATUS_SECONDS = 5.0
# Both need IPVS in the daemon's own kernel. Without it the daemon would keep trying, and its status would never be good.
_NO_SECOND_CHANCE = "second_chance = false"
_NO_SYSCTLS = "host.sysctls = false"


def boot_guest(hosts: ClusterNamespaces, stack: ExitStack) -> Kernels:
    """Boot the guest that holds the balancer's IPVS table, and prepare the balancer's host for a node."""
    addresses = [str(hosts.address(host)) for host in range(hosts.size)]
    kernels = stack.enter_context(booted(hosts, "benchmarks.scale.guest", addresses))
    # The relay sends nothing twice, and a large table is a burst of packets.
    run_lines([f"link set {TAP} txqueuelen 10000"], namespace=hosts.hub)
    # The daemon would make a dummy device, which not every machine has.
    run_lines([f"link add {DEVICE} type bridge"], namespace=hosts.namespace(BALANCER))
    return kernels


class Daemon:
    def __init__(self, case: Case, hosts: ClusterNamespaces, directory: Path, stack: ExitStack) -> None:
        # Confirming and publishing each backend's first state is part of the start, and not of the idle cost.
        self.first_checks = POLICY.rise * case.size
        self._directory = directory
        self._backends = {backend for backends in case.table().values() for backend in backends}
        self._victims = set(case.victims())
        self._kernels = boot_guest(hosts, stack)
        with hosts.inside(BALANCER):
            self._reader = NetlinkBackend(opener=relay.open_in_guest)
        stack.callback(self._reader.close)

        check = "" if case.web_check is None else default_check(case.web_check, directory)
        (directory / "vips.toml").write_text(vips(case))
        (directory / "config.toml").write_text(configuration(directory, str(hosts.address(BALANCER))) + check)
        command = [sys.executable, "-m", relay.__name__, "pyminuteman", "run", "--config", str(directory / "config.toml")]
        with (directory / "log").open("w") as log:
            self.process = hosts.start(BALANCER, command, stdout=log, stderr=log)

    def out(self) -> set[Backend]:
        return self._backends - _in_use(self._kernels.table(BALANCER))

    def victims_out(self) -> set[Backend]:
        # The library reads only whole tables. At 10,000 backends that is too slow to poll, and would delay the daemon's writes.
        dump = self._reader._dump(0, ServiceKey.tcp(str(VIPS[1]), VIP_PORT))  # noqa: SLF001
        return self._victims - _in_use(Snapshot.of_flat(self._reader._flat(dump)))  # noqa: SLF001

    def status(self) -> dict[str, object]:
        try:
            with DaemonClient(self._directory / "api.sock", timeout_seconds=STATUS_SECONDS) as client:
                status = client.get("/v1/status")
        except DaemonError:
            return {"state": "no answer", "summary": "", "problems": []}
        return {"state": status["state"], "summary": status["summary"]["text"], "problems": status["problems"]}


def _in_use(table: Snapshot) -> set[Backend]:
    return {Backend(row.address, row.port) for rows in table.values() for row in rows if row.weight}


def vips(case: Case) -> str:
    parts = []
    for vip, backends in case.table().items():
        rows = [f'[[vip.backend]]\naddress = "{address}"\nport = {port}' for address, port in backends]
        parts.append(vip_document(vip, [], 0, _NO_SECOND_CHANCE, *rows))
    return "".join(parts)


def default_check(check: WebCheck, directory: Path) -> str:
    keys = {"kind": "http", "path": WEB_PATH, "host": WEB_NAME}
    if check.expect:
        keys["expect"] = check.expect
    if check.is_tls:
        keys |= {"kind": "https", "ca_file": str(directory / CERTIFICATE)}
    return "".join(f'health.check.{key} = "{value}"\n' for key, value in keys.items())


def configuration(directory: Path, address: str) -> str:
    return f"""
node.name = "balancer"
node.bind = "{address}"
node.state_directory = "{directory}"
cluster.insecure = true
api.socket = "{directory}/api.sock"
api.group = ""
{_NO_SYSCTLS}
source = [{{ name = "files", place = "file:{directory}/vips.toml" }}]
"""
