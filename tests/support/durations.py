"""How long the tests take, as ``tests/durations.txt`` has it, and a plugin of pytest that renews that file.

The file has a line for each test function whose cases are not quick. A test without a line counts as quick.
"""

import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import fmean

import pytest

QUICK_SECONDS = 0.5
_ROOT = Path(__file__).parents[2]
_FILE = _ROOT / "tests/durations.txt"
_HEADING = "# Seconds for each case of the tests that are not quick. The option --save-durations writes this file.\n"
_NEEDS = ("kernel", "servers")
"""One function may run with a double and with the real thing, which takes longer."""


def name_of(item: pytest.Item) -> str:
    needs = [need for need in _NEEDS if item.get_closest_marker(need)]
    return " ".join([item.nodeid.partition("[")[0], *needs])


def load() -> dict[str, float]:
    lines = (line.split(maxsplit=1) for line in _FILE.read_text().splitlines() if not line.startswith("#"))
    return {name: float(seconds) for seconds, name in lines}


class Stopwatch:
    """Gives reports their durations in real time. A guest's own figures include the waits that it has skipped."""

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Iterator[None]:
        self._name, self._last = name_of(item), time.perf_counter()
        return (yield)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not hasattr(report, "node"):  # Otherwise it comes from a worker of xdist, which has timed it.
            now = time.perf_counter()
            report.duration, self._last = now - self._last, now
            report.timed_as = self._name


class Recorder:
    """Replaces the lines of the tests that have passed, and drops those of tests that are gone."""

    def __init__(self) -> None:
        self._calls: defaultdict[str, list[float]] = defaultdict(list)
        self._fixtures: defaultdict[str, list[float]] = defaultdict(list)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        name = getattr(report, "timed_as", "")  # The report of a crashed worker has none.
        if report.when != "call":
            self._fixtures[_group_of(name)].append(report.duration)
        elif report.passed:
            self._calls[name].append(report.duration)

    def pytest_sessionfinish(self) -> None:
        known = {name: seconds for name, seconds in load().items() if _exists(name)}
        for name, calls in self._calls.items():
            # A file's tests share their fixtures, so each bears an equal part of the set-ups and teardowns.
            known[name] = fmean(calls) + 2 * fmean(self._fixtures[_group_of(name)])
        lines = [f"{seconds:6.1f} {name}\n" for name, seconds in sorted(known.items()) if seconds >= QUICK_SECONDS]
        _FILE.write_text(_HEADING + "".join(lines))


def _group_of(name: str) -> str:
    """The file and the needs."""
    return name.partition("::")[0] + name.partition(" ")[2]


def _exists(name: str) -> bool:
    path, first, *_ = name.partition(" ")[0].split("::")
    return (_ROOT / path).exists() and first in (_ROOT / path).read_text()
