"""Runs pytest with the given arguments, and then each real-time test that failed once more, alone. Prints both outcomes.

A test that passes alone was probably starved by its neighbours, and does not fail the run. It still deserves a look: the
product may be at fault. A test without the mark ``real_time`` that fails once has failed.
"""

import subprocess
import sys

import pytest

REPEATS_MAX = 8
"""More failures than this are no bad luck."""


class Failures:
    """A plugin of pytest that notes what failed."""

    def __init__(self) -> None:
        self.tests: dict[str, None] = {}
        self.may_be_bad_luck = True

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.tests[report.nodeid] = None
            self.may_be_bad_luck &= "real_time" in report.keywords

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self.may_be_bad_luck = False


def main(arguments: list[str]) -> int:
    """Return the exit code."""
    failures = Failures()
    code = pytest.main(arguments, plugins=[failures])
    if code != pytest.ExitCode.TESTS_FAILED or not failures.may_be_bad_luck:
        return int(code)
    if not 0 < len(failures.tests) <= REPEATS_MAX:
        return int(code)
    same_kernel = [
        argument for argument in arguments if argument.startswith(("--kernel=", "--kernel-required", "--real-clock"))
    ]
    passed = {}
    for test in failures.tests:
        sys.stdout.flush()
        passed[test] = subprocess.run([sys.executable, "-m", "pytest", "-q", *same_kernel, test], check=False).returncode == 0
    for test, has_passed in passed.items():
        sys.stdout.write(f"FAILED among the others, then {'PASSED' if has_passed else 'FAILED'} alone: {test}\n")
    return 0 if all(passed.values()) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
