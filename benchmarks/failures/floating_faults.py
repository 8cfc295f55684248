"""What happens to the holder of the floating addresses. Each fault hits our daemon and keepalived alike."""

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass
from time import sleep

from benchmarks.failures.layout import HOLDER
from benchmarks.failures.scenarios import gossip_blocked
from benchmarks.failures.stage import Stage

_RESTART_SECONDS = 1.0
_VRRP = 112  # its IP protocol number


class FloatingStage(Stage):
    """A stage whose nodes also run keepalived, each from the file `keepalived.conf` in its directory."""

    def start_keepalived(self, host: int) -> None:
        directory = self.cluster.directory(host)
        command = ["keepalived", "--dont-fork", "--vrrp", f"--use-file={directory}/keepalived.conf"]
        for option in ("pid", "vrrp_pid"):
            path = directory / f"keepalived.{option}"
            path.unlink(missing_ok=True)  # left by one that was killed
            command.append(f"--{option}={path}")
        self.keepaliveds[host] = self.cluster.namespaces.start(host, command, start_new_session=True)

    def kill_keepalived(self, host: int) -> None:
        """Kills both of its processes, so that neither can say goodbye."""
        process = self.keepaliveds.pop(host)
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@dataclass(frozen=True)
class Fault:
    title: str
    harm: Callable[[FloatingStage], None]
    seconds: float = 12
    tracked: bool = False
    """Whether keepalived watches the web server of its host with a script."""


def _die(stage: FloatingStage) -> None:
    stage.power_off(HOLDER)
    stage.kill_keepalived(HOLDER)


def _crash_and_restart(stage: FloatingStage) -> None:
    stage.cluster.signal(HOLDER, signal.SIGKILL)
    stage.kill_keepalived(HOLDER)
    stage.cluster.wait_ended(HOLDER)
    sleep(_RESTART_SECONDS)
    stage.start_keepalived(HOLDER)
    stage.cluster.start([HOLDER])


def _block(stage: FloatingStage) -> None:
    gossip_blocked(stage)
    for chain in ("INPUT", "OUTPUT"):
        stage.firewall(f"{chain} -p {_VRRP} -j DROP")


def _kill_server(stage: FloatingStage) -> None:
    stage.signal_backend(signal.SIGKILL, HOLDER)


# Two of them last longer than our lease of 10 s by a good margin, so that a move at its end would show.
FAULTS = {
    "holder-dies": Fault("the holder dies", _die),
    "daemon-crashes": Fault("its daemon crashes and restarts", _crash_and_restart, seconds=20),
    "protocols-blocked": Fault("gossip and VRRP are blocked, and the LAN works", _block, seconds=20),
    "server-killed": Fault("the holder's own web server is killed", _kill_server, tracked=True),
}
