"""The faults. To add one, write a function that does the harm, and put `@scenario` above it.

The function's name is the scenario's. It is called while the clients run, and they go on until `seconds` after its start.
"""

import signal
from collections.abc import Callable
from dataclasses import dataclass
from time import sleep
from typing import Any

from benchmarks.failures.backend import ACCEPT_SLOWLY, CLOSE_ALL, RESET_ALL, SLOWDOWN, WORK_SLOWLY
from benchmarks.failures.layout import BACKENDS, DAEMONS, HOSTS, LANES, OURS, REGISTRAR, VICTIM
from benchmarks.failures.stage import DATA_PORTS, Stage
from pyminuteman.config.settings import GOSSIP_PORT

Harm = Callable[[Stage], None]
_HELD = 20
_TO_DATA_PORTS = f"INPUT -i eth0 -p tcp --dport {DATA_PORTS}"


@dataclass(frozen=True)
class Scenario:
    harm: Harm
    title: str
    seconds: float = 12
    lanes: tuple[str, ...] = tuple(LANES)
    """Those for which the fault means something."""
    checked: bool = True
    """Whether the balancers check their backends."""
    held: int = 0
    """Long-lived connections of each client. They show what is cut, and they change whom `wlc` and `leastconn` choose."""
    claimants: tuple[int, ...] = DAEMONS
    """The hosts whose files have the VIPs."""
    running: tuple[int, ...] = BACKENDS
    """The hosts whose backend runs at the start. All are configured."""
    other_vips: int = 0
    """VIPs that every daemon claims and nobody uses."""


SCENARIOS: dict[str, Scenario] = {}


def scenario(title: str, **more: Any) -> Callable[[Harm], Harm]:
    def register(harm: Harm) -> Harm:
        SCENARIOS[harm.__name__.replace("_", "-")] = Scenario(harm, title, **more)
        return harm

    return register


@scenario("nothing goes wrong", seconds=5, held=_HELD)
def calm(_: Stage) -> None:
    pass


# The process


@scenario("the process is killed", seconds=10)
def killed(stage: Stage) -> None:
    stage.signal_backend(signal.SIGKILL)


@scenario("the process is killed, with no health check", seconds=10, checked=False)
def killed_unchecked(stage: Stage) -> None:
    stage.signal_backend(signal.SIGKILL)


@scenario("the process is frozen, and its kernel still accepts", seconds=20)
def frozen(stage: Stage) -> None:
    stage.signal_backend(signal.SIGSTOP)


@scenario("the process accepts two connections a second, and its queue overflows")
def overflow(stage: Stage) -> None:
    stage.signal_backend(ACCEPT_SLOWLY)


@scenario("the process accepts, and resets each request", seconds=10)
def resets(stage: Stage) -> None:
    stage.signal_backend(RESET_ALL)


@scenario("the process accepts, and closes at once", seconds=10)
def closes(stage: Stage) -> None:
    stage.signal_backend(CLOSE_ALL)


# It has no open connections then, so `wlc` and `leastconn` prefer it.
@scenario("the process closes at once, while the others hold pools", seconds=10, held=_HELD)
def closes_pools(stage: Stage) -> None:
    stage.signal_backend(CLOSE_ALL)


@scenario(f"the process is {SLOWDOWN} times slower", seconds=10)
def slow(stage: Stage) -> None:
    stage.signal_backend(WORK_SLOWLY)


@scenario("a backend that was down from the start comes up", seconds=10, held=_HELD, running=BACKENDS[:-1])
def newcomer(stage: Stage) -> None:
    stage.start_backend()


# The path


@scenario("a firewall refuses the data port with a reset", seconds=10)
def port_refused(stage: Stage) -> None:
    stage.firewall(f"{_TO_DATA_PORTS} -j REJECT --reject-with tcp-reset")


@scenario("a firewall refuses the data port by ICMP")
def port_refused_icmp(stage: Stage) -> None:
    stage.firewall(f"{_TO_DATA_PORTS} -j REJECT --reject-with icmp-port-unreachable")


@scenario("a firewall drops packets to the data port")
def port_dropped(stage: Stage) -> None:
    stage.firewall(f"{_TO_DATA_PORTS} -j DROP")


@scenario("the client's host and a backend's cannot reach each other")
def pair_cut(stage: Stage) -> None:
    stage.set_paths([VICTIM], [lane.host for lane in LANES.values()], carry=False)


@scenario("a link fails three times, for 1 s in 4", held=_HELD)
def flapping(stage: Stage) -> None:
    for _ in range(3):
        stage.set_link(carries=False)
        sleep(1)
        stage.set_link(carries=True)
        sleep(3)


@scenario("a link loses 10 % of its packets each way", held=_HELD)
def lossy(stage: Stage) -> None:
    stage.lose_packets(10)


@scenario("two of the four backends' hosts are cut off for 65 s, longer than a lease", seconds=72, held=_HELD)
def partition(stage: Stage) -> None:
    far = BACKENDS[2:]
    near = [host for host in range(HOSTS) if host not in far]
    stage.set_paths(far, near, carry=False)
    sleep(65)
    stage.set_paths(far, near, carry=True)


# The host


@scenario("the host dies", seconds=10)
def host_dies(stage: Stage) -> None:
    stage.power_off()


@scenario("the host is paused for 2 s", seconds=8, held=_HELD)
def host_paused(stage: Stage) -> None:
    stage.set_link(carries=False)
    stage.signal_backend(signal.SIGSTOP)
    stage.cluster.signal(VICTIM, signal.SIGSTOP)
    sleep(2)
    stage.set_link(carries=True)
    stage.signal_backend(signal.SIGCONT)
    stage.cluster.signal(VICTIM, signal.SIGCONT)


@scenario(
    "the host reboots, and its backend does not start",
    seconds=20,
    held=_HELD,
    claimants=tuple(host for host in DAEMONS if host != VICTIM),
)
def reboot(stage: Stage) -> None:
    stage.power_off()
    sleep(5)
    stage.cluster.revive([VICTIM])


# Our own machinery, which the peers do not have


@scenario("the daemons of three backends' hosts crash", lanes=OURS, held=_HELD)
def daemons_crash(stage: Stage) -> None:
    for host in BACKENDS[1:]:
        stage.cluster.signal(host, signal.SIGKILL)


@scenario("a firewall blocks one host's gossip", lanes=OURS, held=_HELD)
def gossip_blocked(stage: Stage) -> None:
    for protocol in ("udp", "tcp"):
        for chain in ("INPUT", "OUTPUT"):
            stage.firewall(f"{chain} -p {protocol} --dport {GOSSIP_PORT} -j DROP")


# With other VIPs, for the loss of most of a table is held back, which would hide the fault.
@scenario("the only host that claims the VIP dies", seconds=70, lanes=OURS, held=_HELD, claimants=(REGISTRAR,), other_vips=3)
def claimant_dies(stage: Stage) -> None:
    stage.power_off(REGISTRAR)
