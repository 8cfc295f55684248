"""The processor time of another process."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parents[2]))  # benchmarks are no part of what is installed

from benchmarks.processor_time import used_seconds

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


def test_the_work_of_all_threads_counts(worker: subprocess.Popen[bytes]) -> None:
    before = used_seconds(worker.pid)
    work(worker)
    assert used_seconds(worker.pid) - before == pytest.approx(0.1, abs=0.04)


def test_there_is_no_figure_if_a_process_has_ended(worker: subprocess.Popen[bytes]) -> None:
    worker.kill()
    worker.wait()
    with pytest.raises(OSError, match="Invalid argument"):
        used_seconds(worker.pid)
