"""The clock of a guest that skips its waits (support/guest/clock.c), beside the host's."""

import socket
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from pyminuteman.testing.guest_init import FILES
from tests.support.guest_clock import IS_IN_GUEST

pytestmark = pytest.mark.kernel


@pytest.fixture
def host_time(request: pytest.FixtureRequest) -> Callable[[], float]:
    if not IS_IN_GUEST or request.config.getoption("real_clock"):
        pytest.skip("only user-mode-linux skips its waits, and only without --real-clock")

    def read() -> float:
        """The host stamps a file that is written in its directories, and the guest reads that stamp when it looks again."""
        path = Path(FILES, "stamp")
        path.unlink(missing_ok=True)
        path.write_bytes(b"now")
        return path.stat().st_mtime

    return read


def test_a_quarter_of_an_hour_passes_in_a_moment(host_time: Callable[[], float]) -> None:
    on_the_host, monotonic, wall = host_time(), time.perf_counter(), time.clock_gettime(time.CLOCK_REALTIME)
    time.sleep(900)
    assert time.perf_counter() - monotonic >= 900
    assert time.clock_gettime(time.CLOCK_REALTIME) - wall == pytest.approx(time.perf_counter() - monotonic, abs=1)
    assert host_time() - on_the_host < 300


@pytest.mark.real_clock
def test_a_test_that_asks_for_the_real_clock_gets_it(host_time: Callable[[], float]) -> None:
    on_the_host = host_time()
    time.sleep(1)
    assert host_time() - on_the_host > 0.9


@pytest.mark.usefixtures("host_time")
def test_no_time_is_skipped_while_another_process_computes() -> None:
    """Otherwise the hour would be over before that process has answered."""
    ours, theirs = socket.socketpair()
    with ours, theirs, subprocess.Popen([sys.executable, "-Sc", "sum(range(10**7)); print('done')"], stdout=theirs):
        ours.settimeout(3600)
        began = time.perf_counter()
        assert ours.recv(4) == b"done"
        assert time.perf_counter() - began < 60
