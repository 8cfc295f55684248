"""Takes one cluster through the events, and notes what each costs the daemon."""

import sys
import time
from contextlib import ExitStack
from typing import Any

from benchmarks.headline.costs import memory
from benchmarks.large import turns
from benchmarks.large.cluster import Cluster
from benchmarks.large.events import EVENTS, Event, deaths
from benchmarks.large.shapes import SHAPES
from benchmarks.large.waiting import NoEffect
from pyminuteman.api.client_errors import DaemonError
from pyminuteman.api.waiting import NotDrained
from pyminuteman.ipvs import KernelError


def measure(shape: str, last_event: str) -> dict[str, Any]:
    """An event that fails ends the run of this shape, because the later ones build on it."""
    run: dict[str, Any] = {"shape": shape, "title": SHAPES[shape].title, "events": {}}
    with ExitStack() as stack:
        cluster = Cluster(SHAPES[shape], stack)
        cluster.daemon.turns.read()  # those of its start
        for name, event in EVENTS.items():
            try:
                found = run["events"][name] = _cost_of(event, cluster)
            except (NoEffect, NotDrained, DaemonError, KernelError, OSError) as error:
                return run | {"failed": name, "error": str(error)}
            print(f"{shape}, {name}: longest block {found['block_seconds']:.3f} s, in {found['block_task']}", file=sys.stderr)
            if name == last_event:
                break
    return run


def _cost_of(event: Event, cluster: Cluster) -> dict[str, Any]:
    daemon = cluster.daemon
    began, before = time.perf_counter(), daemon.used_seconds()
    to_kernel = event(cluster)
    if event is not deaths:  # it has checked the kernel itself, and the leases are about to end
        cluster.wait_for_kernel()
        daemon.settle()
        cluster.store.wait_until_same()  # the answer also shows that no long turn is still running
    elapsed, used = time.perf_counter() - began, daemon.used_seconds() - before
    cluster.wait_for_members()
    block, task = turns.longest(daemon.turns)
    return {
        "elapsed_seconds": round(elapsed, 1),
        "processor_seconds": round(used, 3),
        "to_kernel_seconds": None if to_kernel is None else round(to_kernel, 4),
        "block_seconds": block,
        "block_task": task,
        "resident_mb": memory(daemon.pid)["rss_mb"],
    }
