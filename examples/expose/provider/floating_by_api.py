"""Keeps a provider's floating address at a node that can serve it. Run it on each node that may have the address.

``COMMAND get`` prints the name of the node to which the provider sends the address, and ``COMMAND set NODE`` moves it.
Every node serves the address at all times, so the provider alone says who has it, and no election is needed.
"""

import argparse
import socket
import subprocess
from contextlib import suppress
from ipaddress import ip_address
from math import inf
from random import sample
from time import monotonic, sleep  # noqa: TID251 - this is a program of its own

from pyminuteman.api.client import DaemonClient
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.api.schema import VIP

TICK_SECONDS = 0.5
TURN_SECONDS = 4.0
"""Nodes ask in the order of their names, so far apart that the provider has mostly finished the last move."""
ASK_SECONDS = 30.0
"""Providers limit the calls to their API."""
PATIENCE_SECONDS = 3.0
"""A node that reaches no backend keeps the address for so long. At first it then asks this often whether it has it."""
HAND_OVER_SECONDS = 300.0
"""If no node reaches a backend, each hands the address on only once in this time."""
COMMAND_SECONDS = 60.0
BACKENDS_TRIED = 3


def accepts(address: str, port: int) -> bool:
    """Whether a backend accepts a connection from this host."""
    with suppress(OSError), socket.create_connection((address, port), timeout=1):
        return True
    return False


def works(vip: VIP) -> bool:
    """A wrong check fails on all nodes alike, so a VIP that fails open works while a backend accepts connections."""
    if vip.outage != "failed_open":
        return not vip.outage
    in_use = [backend for backend in vip.backends if backend.state == "in"]
    tried = sample(in_use, min(len(in_use), BACKENDS_TRIED))
    return vip.protocol != "tcp" or any(accepts(backend.address, backend.port) for backend in tried)


class Mover:
    """One node's part."""

    def __init__(self, address: str, command: str, nodes: list[str]) -> None:
        self.address, self.command, self.nodes = address, command, nodes
        self.ask_at = self.hand_over_at = -inf
        self.failing_since = inf
        self.seen: object = None
        self.had_it = False
        self.spared: set[str] = set()
        """Nodes that seem dead, but have taken the address from this one. They live, and only gossip is blocked."""

    def provider(self, *words: str) -> str:
        done = subprocess.run([self.command, *words], stdout=subprocess.PIPE, text=True, check=True, timeout=COMMAND_SECONDS)
        return done.stdout.strip()

    def step(self, daemon: DaemonClient) -> None:
        members = daemon.get("/v1/members")["members"]
        present = (one["name"] for one in members if one["status"] in {"alive", "suspect"} and not one["drained"])
        me, fit = members[0]["name"], sorted(name for name in present if name in self.nodes or not self.nodes)
        vips = [vip for vip in daemon.vips() if self.address in vip.addresses]
        can_serve, now = any(map(works, vips)), monotonic()
        self.spared.difference_update(fit)
        self.had_it &= me in fit
        if me not in fit:
            self.seen = None
            return
        # An empty VIP is so on every node, and a node that has just started may not have the VIPs yet.
        is_failing = not can_serve and any(vip.outage != "empty" for vip in vips)
        self.failing_since = min(self.failing_since, now) if is_failing else inf
        if can_serve:
            self.hand_over_at = -inf
        if (fit, can_serve) != self.seen:
            self.seen, self.ask_at = (fit, can_serve), now + TICK_SECONDS + TURN_SECONDS * fit.index(me)
        if now >= max(self.failing_since + PATIENCE_SECONDS, self.hand_over_at) and len(fit) > 1:
            self.hand_over(me, fit)
        elif can_serve and now >= self.ask_at:
            self.take_over(me, fit)

    def take_over(self, me: str, fit: list[str]) -> None:
        self.ask_at = monotonic() + PATIENCE_SECONDS  # in case the provider fails
        holder = self.provider("get")
        if self.had_it and holder and holder not in fit:
            self.spared.add(holder)
        self.had_it = holder == me
        if holder not in {*fit, *self.spared}:
            self.provider("set", me)
            self.had_it = True
            print(f"took {self.address} from {holder or 'nobody'}", flush=True)
        self.ask_at = monotonic() + ASK_SECONDS

    def hand_over(self, me: str, fit: list[str]) -> None:
        """The others see only that this node lives. If the next one reaches no backend either, it hands the address on."""
        has_just_failed = monotonic() < self.failing_since + ASK_SECONDS
        self.hand_over_at = monotonic() + (PATIENCE_SECONDS if has_just_failed else ASK_SECONDS)
        if self.provider("get") == me:
            successor = fit[(fit.index(me) + 1) % len(fit)]
            self.provider("set", successor)
            self.had_it, self.hand_over_at = False, monotonic() + HAND_OVER_SECONDS
            print(f"gave {self.address} to {successor}, because no backend works from here", flush=True)


def main() -> None:
    """Run until it is stopped. The daemon and the provider may fail meanwhile."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address", type=ip_address)
    parser.add_argument("command")
    parser.add_argument("nodes", nargs="*", help="the nodes that may have the address; by default all")
    parser.add_argument("--socket", default="/run/minuteman/api.sock", help="the daemon's socket")
    options = parser.parse_args()
    mover = Mover(str(options.address), options.command, options.nodes)
    while True:
        try:
            with DaemonClient(options.socket) as daemon:
                while True:
                    mover.step(daemon)
                    sleep(TICK_SECONDS)
        except (DaemonError, subprocess.SubprocessError, OSError) as error:
            print(error, flush=True)
            sleep(PATIENCE_SECONDS)


if __name__ == "__main__":
    main()
