"""The lanes of HAProxy and keepalived: how long they take to start with the table, and their memory."""

import math
import socket
import time
from collections.abc import Callable

from benchmarks.cycle.stage import Process, Stage
from benchmarks.hosts import VIP_PORT
from benchmarks.processor_time import used_seconds
from benchmarks.scale.backends import BALANCER
from benchmarks.scale.peers import added_by_keepalived, start_haproxy, start_keepalived
from benchmarks.scale.plan import VIPS
from benchmarks.scale.usage import resident_mb
from tests.support.cluster.owned_namespaces import run_lines

START_SECONDS = 30
"""A peer that needs longer is not waited for, so that the run ends in time."""


def measure_haproxy(stage: Stage) -> None:
    run_lines([f"route add local {VIPS} dev lo"], namespace=stage.hosts.namespace(BALANCER))
    last_vip = next(reversed(stage.table))

    def forwards() -> bool:
        # It listens long before it serves. So this waits for the end of the connection, which a backend closes at once.
        with stage.hosts.inside(BALANCER), socket.socket() as client:
            client.settimeout(START_SECONDS)
            return not client.connect_ex((last_vip, VIP_PORT)) and client.recv(1) == b""

    _watch(stage, start_haproxy(stage.table, stage.hosts, stage.directory, checked=stage.case.is_checked), forwards)


def measure_keepalived(stage: Stage) -> None:
    process = start_keepalived(stage.table, stage.hosts, stage.directory, checked=stage.case.is_checked)
    _watch(stage, process, lambda: added_by_keepalived(stage.directory) >= stage.case.size)


def _watch(stage: Stage, process: Process, has_started: Callable[[], bool]) -> None:
    began = time.perf_counter()
    try:
        stage.wait_until(process, has_started, "started", START_SECONDS)
    except TimeoutError:
        stage.note("load_whole_ms", math.inf)
        return
    stage.note("load_whole_ms", (time.perf_counter() - began) * 1e3)
    stage.note("load_whole_processor_ms", used_seconds(process.pid) * 1e3)
    stage.wait_for_checks(process, each=1)
    stage.note("resident_mb", resident_mb(process.pid))
