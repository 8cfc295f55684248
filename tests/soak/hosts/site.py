"""Does to the hosts what the schedule says. A twin is a second site, made from the same world."""

import signal
import sys
import time
from collections.abc import Collection
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Final

from tests.soak.hosts.files import config_text, vips_text
from tests.soak.hosts.layout import MANAGED
from tests.soak.hosts.network import Network
from tests.soak.hosts.servers import Servers
from tests.soak.hosts.world import HostWorld
from tests.soak.steps import Kind, Step
from tests.support.cluster.daemon_cluster import DaemonCluster

_START_SECONDS: Final = 120.0
_ASK_SECONDS: Final = 0.3
_FORK_SECONDS: Final = 0.05
_SYSCTLS: Final = {
    "ipv4/vs/conntrack": 1,
    "ipv4/vs/expire_nodest_conn": 1,
    "ipv4/vs/expire_quiescent_template": 1,
    "ipv4/conf/all/arp_ignore": 3,
    "ipv4/conf/all/arp_announce": 2,
}


class Site:
    """The machines, with the world's files. No daemon runs yet. Close it."""

    def __init__(self, world: HostWorld, directory: Path) -> None:
        self._world = world
        self._said: dict[int, str] = {}
        with ExitStack() as stack:
            self.cluster = stack.enter_context(DaemonCluster(world.layout.outsider + 1, directory, ipv6=True))
            servers = stack.enter_context(closing(Servers()))
            self.network = Network(self.cluster.namespaces, world.layout, servers)
            self._write_vips()
            for host in world.layout.hosts:
                self._write_config(host)
                if world.hosts[host].settings.get("host.sysctls") is False:  # they are then the operator's job
                    self.network.set_sysctls(host, _SYSCTLS)
                if world.hosts[host].is_switched_off:
                    # On the older host this stays until the uninstall, and it decides whether there is a second chance.
                    self.network.set_sysctls(host, {"ipv4/vs/conntrack": 1})
            self._stack = stack.pop_all()

    def close(self) -> None:
        with self._stack:
            for host in self.cluster.running:
                self._crash(host)

    def state_sizes(self, host: int) -> dict[str, int]:
        sizes = {}
        for path in (self.cluster.directory(host) / "state").iterdir():
            with suppress(FileNotFoundError):  # a draft, which has been moved into place
                sizes[path.name] = path.stat().st_size
        return sizes

    def do(self, step: Step) -> None:
        """Carry out a step that the world has already taken in."""
        host = step.nodes[0]
        match step.kind:
            case Kind.EDIT_VIP | Kind.REMOVE_VIP:
                self._write_vips()
            case Kind.CONFIGURE:
                self._write_config(host)
                if self._world.hosts[host].is_running:
                    self.cluster.post(host, "/v1/reload")
            case Kind.STOP:
                self.cluster.signal(host, signal.SIGTERM)
                if code := self.cluster.wait_ended(host):
                    raise RuntimeError(f"n{host} was asked to stop, and ended with {code}")
            case Kind.CRASH:
                self._crash(host)
            case Kind.START:
                self.start([host])
            case Kind.RELOAD_FIREWALL:
                self.network.reload_firewall(host)
            case Kind.CLEAR_IPVS:
                self.network.run(host, "ipvsadm", "-C")

    def start(self, hosts: Collection[int]) -> None:
        def are_ready() -> bool:
            time.sleep(_ASK_SECONDS)  # each answer takes the processor from the start
            return all(self.cluster.ask(host, "/v1/status")["state"] != "waiting" for host in hosts)

        self.cluster.start(hosts)
        self.cluster.wait_until(are_ready, f"the daemons of {list(hosts)} are ready", _START_SECONDS)

    def uninstall(self, host: int) -> None:
        """Follow docs/how-to/install-as-a-service.md."""
        self.cluster.signal(host, signal.SIGUSR2)
        self.cluster.wait_ended(host)
        scopes = [*MANAGED, *self._world.hosts[host].settings.get("host.floating", ())]
        minuteman = sys.executable, "-m", "pyminuteman"
        self.network.run(host, *minuteman, "ipvs", "flush", "--yes", *(f"--scope={scope}" for scope in scopes))
        self.network.run(host, *minuteman, "doctor", "--undo", f"--config={self.cluster.directory(host) / 'config.toml'}")

    def _crash(self, host: int) -> None:
        # The guest kernel panics if a process is killed in the middle of a fork.
        self.cluster.signal(host, signal.SIGSTOP)
        time.sleep(_FORK_SECONDS)
        self.cluster.signal(host, signal.SIGKILL)
        self.cluster.wait_ended(host)

    def _write_config(self, host: int) -> None:
        directory = self.cluster.directory(host)
        (directory / "config.toml").write_text(config_text(self._world, host, directory))

    def _write_vips(self) -> None:
        for host in self._world.layout.hosts:
            text = vips_text(self._world, host)
            if text != self._said.get(host):
                self._said[host] = text
                self.cluster.say(host, text)
