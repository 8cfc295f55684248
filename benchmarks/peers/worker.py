"""What the Python drivers share: a server that runs one workload at a time, so that every repetition finds a warm process.

On stdin ``fresh`` (let go of everything, and enter a new, empty network namespace) or ``run W5 9`` (prepare, then make nine
passes); on stdout a line of JSON for each. Only :meth:`Driver.run` is timed: imports, sockets, and building the driver's
objects are not. A workload that starts from strings times :meth:`Driver.load` instead, which includes building the objects.
"""

import json
import sys
import time
from typing import Any

from workloads import TRACED, WORKLOADS, Plain, Workload

from pyminuteman.testing.network_namespace import fresh_network_namespace


class Driver:
    """One way to bring a table about."""

    def open(self) -> None:
        """Open sockets, in the namespace that has just been entered."""

    def prepare(self, workload: Workload) -> None:
        """Build what `run` needs. The kernel's table is already as the workload wants it to begin."""

    def run(self, workload: Workload, number: int) -> dict[str, Any] | None:
        """The measured part: pass `number`, those with odd numbers going back. What it returns goes into the results."""
        raise NotImplementedError

    def load(self, plain: Plain) -> dict[str, Any] | None:
        """The measured part of a workload that starts from strings: build whatever the library needs, and load the table."""
        raise NotImplementedError

    def close(self) -> None:
        """Close sockets."""


def serve(driver: Driver) -> None:
    is_open = False
    for line in sys.stdin:
        verb, *words = line.split()
        answer: dict[str, Any] = {}
        if verb == "fresh":
            if is_open:
                driver.close()
                is_open = False
            fresh_network_namespace()
        else:
            workload = (WORKLOADS | TRACED)[words[0]]
            if not is_open:
                driver.open()
                is_open = True
            if workload.from_strings:
                plain = workload.plain()
            else:
                driver.prepare(workload)
            passes = answer["passes"] = []
            for number in range(int(words[1])):
                began = time.perf_counter()
                more = driver.load(plain) if workload.from_strings else driver.run(workload, number)
                passes.append({"seconds": time.perf_counter() - began} | (more or {}))
        print(json.dumps(answer), flush=True)
