"""Real processes whose interpreter stands still for two seconds, or for good, while the process lives."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from pyminuteman.membership.driver.priority import be_realtime
from pyminuteman.membership.driver.pulse import SILENCE_SECONDS
from tests.support.cluster.standstill import SECONDS
from tests.support.members import NodeProcess
from tests.support.waiting import until

pytestmark = pytest.mark.quiet


def start_freezing(command: list[str], **more: Any) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [sys.executable, "-m", "tests.support.cluster.standstill", *command[3:], "--priority", "realtime"], **more
    )


@pytest.fixture
def nodes() -> Iterator[list[NodeProcess]]:
    """Four that know each other."""
    start = partial(NodeProcess, start=start_freezing)
    started = [start(["--bind", "127.0.0.1:0"])]
    try:
        started += [start(["--bind", "127.0.0.1:0", "--contact", started[0].me["address"]]) for _ in range(3)]
        for node in started:
            node.wait_members(4)
        yield started
    finally:
        for node in started:
            node.kill()


def told(nodes: list[NodeProcess], *kinds: str) -> list[dict[str, Any]]:
    return [event for node in nodes for event in node.events if event["event"] in kinds]


def test_a_two_second_interpreter_freeze_causes_no_suspicion(nodes: list[NodeProcess]) -> None:
    began = time.perf_counter()
    nodes[1].process.send_signal(signal.SIGUSR2)
    # Two signals at once would be handled in the order of their numbers, the question first.
    until(lambda: "standing still" in nodes[1].talk)
    nodes[1].state()
    assert time.perf_counter() - began > 1.9, "it did stand still"
    time.sleep(0.5)  # in which a neighbour that is silent would be suspected
    for node in nodes:
        assert node.wait_members(4)["metrics"]["suspicions_total"] == 0
    assert told(nodes, "suspect", "down", "unheard") == []


def test_an_interpreter_that_stays_frozen_is_marked_down(nodes: list[NodeProcess]) -> None:
    began = time.perf_counter()
    nodes[1].process.send_signal(signal.SIGWINCH)
    nodes[0].wait_event("suspect", nodes[1].id, seconds=SECONDS[signal.SIGWINCH])
    assert time.perf_counter() - began > 3
    assert SILENCE_SECONDS == 5, "as the documents have it"


def test_only_the_pulse_has_real_time_priority() -> None:
    node = NodeProcess(["--bind", "127.0.0.1:0", "--priority", "realtime"])
    try:
        if not (priority := be_realtime()).granted:
            pytest.skip(priority.reason)
        listed = subprocess.run(["ps", "-eLo", "pid,cls,rtprio,comm"], capture_output=True, text=True, check=True).stdout
        threads = [line.split(maxsplit=3)[1:] for line in listed.splitlines() if line.split()[0] == str(node.process.pid)]
        assert ["FF", "10", "pulse"] in threads
        assert {tuple(thread[:2]) for thread in threads if thread[2] != "pulse"} == {("TS", "-")}
        assert os.sched_getscheduler(node.process.pid) == os.SCHED_OTHER
    finally:
        node.kill()
