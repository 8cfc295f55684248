"""The lanes of the library: the first load, some changes and a restart of a program in ``program.py``."""

import json
import select
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from benchmarks.cycle.plan import CHANGES
from benchmarks.cycle.program import PATIENCE_SECONDS
from benchmarks.cycle.stage import Process, Stage, verify, worked_seconds
from benchmarks.headline import relay
from benchmarks.scale.backends import BALANCER, SERVER
from benchmarks.scale.daemon import boot_guest
from benchmarks.scale.usage import connection_attempts, resident_mb

_WAKE_SECONDS = 0.02
_DISCARD_PORT = 9
_LAST_WRITE_SECONDS = 4.0
"""A node that has not written to the kernel for so long has learned all. The comparison of the tables confirms that."""
_NODES = ("node", "cached-node")
_PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}


class Clocks(NamedTuple):
    """In seconds. All processes share the first clock."""

    elapsed: float
    processor: float


@contextmanager
def _keeping_the_guest_awake(stage: Stage) -> Iterator[None]:
    """The guest's network driver now and then leaves a packet until the next one comes, and a dump sends no next one."""
    ended = threading.Event()
    with stage.hosts.inside(BALANCER):
        waker = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)

    def wake() -> None:
        while not ended.wait(_WAKE_SECONDS):
            waker.sendto(b"", (relay.GUEST, _DISCARD_PORT))

    thread = threading.Thread(target=wake, name="waker")
    with waker:
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()


def measure(stage: Stage) -> None:
    kernels = boot_guest(stage.hosts, stage.stack)
    stage.stack.enter_context(_keeping_the_guest_awake(stage))
    _write_options(stage, "options", settings=stage.settings())
    _write_document(stage)
    process = _start(stage, "load", attempts=0)
    stage.note("resident_mb", resident_mb(process.pid))
    for at in range(CHANGES):
        stage.replace_backend(at)
        _change(stage, process)
    verify(kernels.table(BALANCER), stage.table)

    attempts, _ = connection_attempts(process.pid)
    process.communicate(timeout=PATIENCE_SECONDS)  # the end of its input ends it
    _start(stage, "restart", attempts)
    verify(kernels.table(BALANCER), stage.table)


def measure_learner(stage: Stage) -> None:
    """A node without a source joins one that has the table."""
    kernels = boot_guest(stage.hosts, stage.stack)
    stage.stack.enter_context(_keeping_the_guest_awake(stage))
    settings, teacher = stage.settings() | {"cluster": {"insecure": True}}, str(stage.hosts.address(SERVER))
    without_host = {name: section for name, section in settings.items() if name != "host"}
    _write_options(stage, "teacher", settings=without_host, bind=teacher, name="teacher")
    _write_options(
        stage, "options", settings=settings, bind=str(stage.hosts.address(BALANCER)), name="learner", contacts=[teacher]
    )
    _write_document(stage)
    process = stage.start_python("program", "teacher", str(stage.directory), host=SERVER, **_PIPES)
    for _ in ("imported", "applied"):
        _next_clocks(stage, process)
    stage.wait_until_idle(process)

    process = stage.start_python("program", "learner", str(stage.directory), **_PIPES)
    imported, applied = _next_clocks(stage, process), _next_clocks(stage, process)
    while select.select([process.stdout], [], [], _LAST_WRITE_SECONDS)[0]:
        applied = _next_clocks(stage, process)
    _note_step(stage, process, "load", imported, applied)
    verify(kernels.table(BALANCER), stage.table)


def _write_options(stage: Stage, file: str, **options: object) -> None:
    """The arguments of ``open_node``."""
    options["state_directory"] = str(stage.directory / f"state-of-{file}")
    (stage.directory / f"{file}.json").write_text(json.dumps(options))


def _start(stage: Stage, step: str, attempts: int) -> Process:
    """Start the program, and wait until it has loaded the table and is idle."""
    process = stage.start_python("program", stage.case.lane, str(stage.directory), **_PIPES)
    began = time.perf_counter()
    imported = _next_clocks(stage, process)
    applied = _next_clocks(stage, process)
    if stage.case.lane in _NODES:
        # A table gets no such figure, because the relay imports much that a table does not need.
        stage.note(f"{step}_whole_ms", (applied.elapsed - began) * 1e3)
        stage.wait_for_checks(process, since=attempts)
    _note_step(stage, process, step, imported, applied)
    return process


def _change(stage: Stage, process: Process) -> None:
    _write_document(stage)
    worked = worked_seconds(process)
    began = Clocks(time.perf_counter(), worked)
    process.stdin.write(b"\n")
    _note_step(stage, process, "change", began, _next_clocks(stage, process))


def _note_step(stage: Stage, process: Process, step: str, began: Clocks, applied: Clocks) -> None:
    worked = applied.processor
    if stage.case.lane in {*_NODES, "learner"}:  # it goes on working after the call has returned
        stage.wait_until_idle(process)
        worked = worked_seconds(process)
    stage.note(f"{step}_ms", (applied.elapsed - began.elapsed) * 1e3)
    stage.note(f"{step}_processor_ms", (worked - began.processor) * 1e3)


def _next_clocks(stage: Stage, process: Process) -> Clocks:
    if not select.select([process.stdout], [], [], PATIENCE_SECONDS)[0]:
        raise TimeoutError(f"it has not answered after {PATIENCE_SECONDS} s")
    line = process.stdout.readline()
    if not line:
        process.wait()
        stage.require_running(process)
    return Clocks(*map(float, line.split()))


def _write_document(stage: Stage) -> None:
    document = []
    for vip, backends in stage.table.items():
        document.append({"vip": vip, "backends": [{**backend._asdict(), "weight": 1} for backend in backends]})
    (stage.directory / "table.json").write_text(json.dumps(document))
