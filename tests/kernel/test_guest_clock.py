"""The clock that support/guest_preload.c estimates, beside the kernel's."""

from __future__ import annotations

import ctypes
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

pytestmark = pytest.mark.kernel

SYS_CLOCK_GETTIME = 228  # on x86-64, the only machine that the library is built for


def test_the_estimated_clock_is_never_ahead_never_goes_back_and_keeps_up() -> None:
    if "guest_preload" not in Path(f"/proc/{os.getpid()}/maps").read_text():
        pytest.skip("the library is preloaded in user-mode-linux only")
    syscall, parts = ctypes.CDLL(None).syscall, (ctypes.c_long * 2)()

    def of_the_kernel() -> int:
        assert syscall(SYS_CLOCK_GETTIME, time.CLOCK_MONOTONIC, parts) == 0
        return parts[0] * 10**9 + parts[1]

    readings = [(of_the_kernel(), time.monotonic_ns(), of_the_kernel()) for _ in range(5000)]
    estimates = [estimate for _, estimate, _ in readings]
    assert all(estimate <= after for _, estimate, after in readings)
    assert estimates == sorted(estimates)
    lags = sorted(before - estimate for before, estimate, _ in readings)
    assert lags[len(lags) // 2] < 200_000, "the median: a single reading may be interrupted"


def test_the_clock_does_not_go_back_from_one_process_to_another() -> None:
    echo = "import sys, time\nfor _ in sys.stdin: print(time.monotonic_ns(), flush=True)"
    with subprocess.Popen([sys.executable, "-c", echo], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as other:
        assert other.stdin is not None
        assert other.stdout is not None
        for _ in range(1000):
            before = time.monotonic_ns()
            other.stdin.write(b"\n")
            assert before < int(other.stdout.readline()) < time.monotonic_ns()
