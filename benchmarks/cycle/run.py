"""Measure the whole cycle of a program that builds its VIPs anew each time. README.md describes the method.

A run with the default sizes and cycles also writes ``results/cycle.*``.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))

from benchmarks.balancer import balancer_in_guest  # noqa: E402
from benchmarks.cycle import report  # noqa: E402
from benchmarks.cycle.program import PROGRAMS  # noqa: E402
from benchmarks.guests import failure  # noqa: E402
from benchmarks.machine import load, machine  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.kernel_guest import GuestUnavailableError, run_in_guest  # noqa: E402

CYCLES = {1_000: 3, 10_000: 5, 100_000: 2}
"""By the number of backends. The largest table has the fewest, because one of its cycles can take seconds."""
IN_GUEST = {"table": 100_000, "set_vips": 10_000}
"""The programs that also run on the real kernel, each with the largest table that it loads there in reasonable time."""
PATIENCE_SECONDS = 900


def measure(python: Path, program: str, kernel: str, backends: int, cycles: int) -> dict[str, Any]:
    # With -I, that Python imports the package that is installed in it, whatever PYTHONPATH says.
    command = [str(python), "-I", str(HERE / "program.py"), program, kernel, str(backends), str(cycles)]
    if kernel == "real":  # never this host's own, because a node sets its host up
        done = run_in_guest(command, mem="2G", rw=[], ro=[str(python.parents[2])], cwd=str(HERE), timeout=PATIENCE_SECONDS)
        if done.returncode:
            sys.exit(f"{' '.join(command)} failed.\n{failure(done.returncode, done.console, done.stderr)}")
    else:
        done = subprocess.run(command, capture_output=True, check=False, timeout=PATIENCE_SECONDS)
    if done.returncode:
        sys.exit(f"{' '.join(command)} ended with status {done.returncode}:\n{done.stderr.decode(errors='replace')}")
    return {"program": program, "kernel": kernel, "backends": backends, **json.loads(done.stdout)}


def measure_all(pythons: list[Path], cycles: dict[int, int]) -> list[list[dict[str, Any]]]:
    """The trials of each Python. They take turns, so that a change in the machine's speed meets both."""
    found: list[list[dict[str, Any]]] = [[] for _ in pythons]
    for backends, count in cycles.items():
        cases = [(program, "fake") for program in PROGRAMS]
        cases += [(program, "real") for program, largest in IN_GUEST.items() if backends <= largest]
        for program, kernel in cases:
            for python, trials in zip(pythons, found, strict=True):
                began = time.perf_counter()
                trials.append(measure(python, program, kernel, backends, count))
                title = f"{trials[-1]['version']}, {backends:,} backends, {program}, {kernel} kernel"
                print(f"{title}: {time.perf_counter() - began:.0f} s", file=sys.stderr)
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--beside", type=Path, metavar="CHECKOUT", help="also measure this checkout, after its `make install`")
    parser.add_argument("--sizes", nargs="+", type=int, choices=CYCLES, default=list(CYCLES), help="numbers of backends")
    parser.add_argument("--cycles", type=int, choices=range(1, 101), metavar="N", help="how often each step is repeated")
    parser.add_argument("--save", action=argparse.BooleanOptionalAction, help="write the results; default: after a full run")
    options = parser.parse_args()
    pythons = [Path(sys.executable)]
    if options.beside:
        pythons.append(options.beside.resolve() / ".venv/bin/python")
        if not pythons[-1].exists():
            parser.error(f"{pythons[-1]} does not exist; run `make install` in that checkout")
    cycles = {size: options.cycles or CYCLES[size] for size in options.sizes}
    save = cycles == CYCLES if options.save is None else options.save
    stop_cleanly()
    try:
        data = {
            "machine": machine(),
            "balancer": balancer_in_guest(),
            "load": load(),
            "checkouts": measure_all(pythons, cycles),
        }
    except GuestUnavailableError as error:
        sys.exit(str(error))
    if save:
        keep(report.RESULTS, data)
        report.save(data)
    print(report.markdown(data))


if __name__ == "__main__":
    main()
