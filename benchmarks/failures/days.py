"""Days on which nothing is broken. Every backend is healthy, so a balancer can do no better than to leave its table alone."""

import multiprocessing
import signal
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from time import perf_counter, sleep

from benchmarks.failures import look_alikes
from benchmarks.failures.backend import BEGIN_PEAK, END_PEAK
from benchmarks.failures.layout import BACKENDS, CALM_LANES, DAEMONS, PEAK_LOAD, VICTIM
from benchmarks.failures.scenarios import Scenario, calm
from benchmarks.failures.stage import Stage
from benchmarks.hosts import VIP_PORT, serving

_HELD = 20
_PAUSE_SECONDS, _STALL_SECONDS, _PEAK_SECONDS = 3, 5, 30
_LOOK_ALIKE_SECONDS, _LOOK_SECONDS = 12, 0.25


@dataclass(frozen=True)
class Day(Scenario):
    """Only the backends that run are configured, and only the claimants have a daemon."""

    lanes: tuple[str, ...] = tuple(CALM_LANES)
    is_limited: bool = False
    """Whether the backends have a limited capacity, so that taking one out overloads the others."""
    netem: str = ""
    """What each direction of each backend's link does to packets, from before the daemons start."""


def pause(stage: Stage) -> None:
    stage.set_link(carries=False)
    sleep(_PAUSE_SECONDS)
    stage.set_link(carries=True)


def overload(stage: Stage) -> None:
    for host in BACKENDS:
        stage.signal_backend(BEGIN_PEAK, host)
    sleep(_PEAK_SECONDS)
    for host in BACKENDS:
        stage.signal_backend(END_PEAK, host)


def stall(stage: Stage) -> None:
    stage.cluster.signal(VICTIM, signal.SIGSTOP)
    sleep(_STALL_SECONDS)
    stage.cluster.signal(VICTIM, signal.SIGCONT)


def restart(stage: Stage) -> None:
    cluster = stage.cluster
    for host in DAEMONS:
        cluster.signal(host, signal.SIGTERM)
        cluster.wait_ended(host)
        cluster.start([host])
        cluster.wait_until(cluster.socket(host).exists, f"n{host} has started again")
    sleep(5)  # for the last daemon to act, however long the restarts took


def look_alike(habits: Sequence[look_alikes.Habit], stage: Stage) -> None:
    """No request fails if a healthy backend is passed over here, so the table is watched too."""
    clients = [stage.fork(lane.host, look_alikes.run, (lane.address, VIP_PORT), habits) for lane in CALM_LANES.values()]
    ours, in_use = CALM_LANES["defaults"], []
    end = perf_counter() + _LOOK_ALIKE_SECONDS
    while perf_counter() < end:
        in_use.append(serving(stage.cluster, ours.host, ours.address))
        sleep(_LOOK_SECONDS)
    if not {child.pid for child in multiprocessing.active_children()}.issuperset(clients):
        raise RuntimeError("a connection of the further clients has failed")
    stage.notes["fewest_in_use"] = min(in_use)


DAYS = {
    "pause": Day(pause, f"one of four backends is unreachable for {_PAUSE_SECONDS} s", seconds=10, held=_HELD),
    "primary-pause": Day(
        pause, f"the only backend is unreachable for {_PAUSE_SECONDS} s", seconds=10, held=_HELD, running=(VICTIM,)
    ),
    "far": Day(
        calm,
        "the backends are 250 ms away, with 1 % loss each way",
        seconds=45,
        claimants=(CALM_LANES["defaults"].host, CALM_LANES["strict"].host),
        is_limited=True,
        netem="delay 125ms loss 1%",
    ),
    "overload": Day(
        overload,
        f"all backends get {100 * PEAK_LOAD:.0f} % of their capacity for {_PEAK_SECONDS} s, and then recover",
        seconds=_PEAK_SECONDS + 20,
        is_limited=True,
    ),
    "polls-and-pools": Day(
        partial(look_alike, look_alikes.POLLS_AND_POOLS),
        "further clients make long polls, and open idle pools",
        seconds=_LOOK_ALIKE_SECONDS,
    ),
    "scans-and-streams": Day(
        partial(look_alike, look_alikes.SCANS_AND_STREAMS),
        "further clients scan the port, and send one-way streams",
        seconds=_LOOK_ALIKE_SECONDS,
    ),
    "daemon-stalls": Day(
        stall, f"the daemon beside the only backend stalls for {_STALL_SECONDS} s", seconds=10, held=_HELD, running=(VICTIM,)
    ),
    "daemons-restart": Day(restart, "all daemons restart, one after another", seconds=20, held=_HELD),
}
