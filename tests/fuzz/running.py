"""Runs a libFuzzer program for some seconds."""

import re
import subprocess
from collections.abc import Sequence

from tests.conftest import ROOT
from tests.support.tools import is_ci

_LEAST_RUNS = 1000


def assert_finds_nothing(command: Sequence[str]) -> None:
    """Fuzz for some seconds. If a busy machine has tried few inputs in that time, go on for a fixed number of them."""
    for limit in (f"-max_total_time={10 if is_ci() else 5}", f"-runs={2 * _LEAST_RUNS}"):
        options = [limit, "-timeout=60", "-rss_limit_mb=1024", "-print_final_stats=1"]
        done = subprocess.run([*command, *options], cwd=ROOT, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr[-5000:]
        (runs,) = re.findall(r"stat::number_of_executed_units: +(\d+)", done.stderr)
        if int(runs) > _LEAST_RUNS:
            return
    raise AssertionError(f"it has tried only {runs} inputs")
