"""Processor time counts the work of an interval, and neither waiting nor the work before or after it."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[2]))  # benchmarks are no part of what is installed

from benchmarks.processor_time import ProcessorTimes

# The work is done in a thread, because a daemon's other threads must count too.
WORKER = """
import sys, threading, time

def work():
    while time.thread_time() < 0.1:
        pass

for line in sys.stdin:
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()
    print(flush=True)
"""


@pytest.fixture
def worker() -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([sys.executable, "-c", WORKER], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        work(process)
        yield process


def work(process: subprocess.Popen[bytes]) -> None:
    """Have it use 0.1 s of processor time."""
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(b"\n")
    process.stdout.readline()


def test_only_the_work_until_the_given_end_counts(worker: subprocess.Popen[bytes]) -> None:
    began = time.time_ns() / 1e9
    with ProcessorTimes([worker.pid]) as times:
        work(worker)
        end = time.time_ns() / 1e9
    work(worker)
    assert times.mean_until(began) == 0
    assert times.mean_until(end) == pytest.approx(0.1, abs=0.04)
    assert times.mean_until(time.time_ns() / 1e9) is None


def test_there_is_no_figure_if_a_process_has_ended(worker: subprocess.Popen[bytes]) -> None:
    with ProcessorTimes([worker.pid]) as times:
        worker.kill()
        worker.wait()
        end = time.time_ns() / 1e9
    assert times.mean_until(end) is None
