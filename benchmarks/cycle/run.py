"""How long a first load, a restart and one change take, for a node and IPVSTable, beside HAProxy and keepalived.

README.md describes the method. The benchmark needs root. A full run of this checkout also writes ``results/cycle.*``.
"""

import argparse
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.choices import some_of  # noqa: E402
from benchmarks.cycle import daemon, library, peers, report  # noqa: E402
from benchmarks.cycle.plan import FULL, LANES, QUICK, Case  # noqa: E402
from benchmarks.cycle.stage import Stage  # noqa: E402
from benchmarks.hosts import version_of  # noqa: E402
from benchmarks.machine import load, machine  # noqa: E402
from benchmarks.scale.run import why_not  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.network_namespace import fresh_network_namespace  # noqa: E402
from pyminuteman.testing.processes import search_path  # noqa: E402

PEERS = {"haproxy": peers.measure_haproxy, "keepalived": peers.measure_keepalived}
MEASURE = {
    **dict.fromkeys(("node", "cached-node", "table", "cached-table"), library.measure),
    "learner": library.measure_learner,
    **dict.fromkeys(("push", "many-files", "one-file"), daemon.measure_changes),
    "daemon": daemon.measure_start,
    "requests": daemon.measure_requests,
    **PEERS,
}


def arguments(words: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="a check of every lane, with up to 2,000 backends")
    parser.add_argument("--lanes", type=some_of(LANES), default=list(LANES), help=f"default {','.join(LANES)}")
    parser.add_argument("--sizes", type=int, nargs="+", metavar="N", help="only the cases with so many backends")
    parser.add_argument("--checkout", type=Path, default=ROOT, help="measure this one instead, after its `make install`")
    parser.add_argument("--no-save", action="store_true", help="only print, even after a full run")
    options = parser.parse_args(words)
    options.checkout = options.checkout.resolve()
    if not (options.checkout / ".venv/bin/python").exists():
        parser.error(f"{options.checkout} has no .venv; run `make install` there")
    options.cases = [case for case in (QUICK if options.quick else FULL) if case.lane in options.lanes]
    known = sorted({case.size for case in options.cases})
    if options.sizes:
        if not set(options.sizes) <= set(known):
            parser.error(f"--sizes: choose from {', '.join(map(str, known))}")
        options.cases = [case for case in options.cases if case.size in options.sizes]
    options.save = not options.no_save and options.cases == FULL and options.checkout == ROOT
    return options


def measured(case: Case, checkout: Path) -> dict[str, Any]:
    """One case. What broke it off is a result too."""
    try:
        with ExitStack() as stack:
            stage = Stage(case, checkout, stack)
            MEASURE[case.lane](stage)
    except Exception as error:  # noqa: BLE001 - the other cases are worth having
        return asdict(case) | {"figures": {}, "error": f"{type(error).__name__}: {error}"}
    return asdict(case) | {"figures": stage.figures}


def version_in(checkout: Path) -> str:
    command = [checkout / ".venv/bin/python", "-c", "import pyminuteman; print(pyminuteman.__version__)"]
    return subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=True).stdout.strip()


def main() -> int:
    options = arguments()
    os.environ["PATH"] = search_path()
    chosen_peers = [lane for lane in options.lanes if lane in PEERS]
    if reason := why_not(chosen_peers):
        sys.exit(reason)
    os.chdir(ROOT)  # for the program in the guest
    fresh_network_namespace()  # so that nothing of the machine's own is touched
    stop_cleanly()
    began = time.perf_counter()
    data: dict[str, Any] = {
        "machine": machine() | {"version": version_in(options.checkout)},
        "load_before": load(),
        "versions": {lane: version_of(lane) for lane in chosen_peers},
        "start_limit_seconds": peers.START_SECONDS,
        "runs": [],
    }
    for count, case in enumerate(options.cases, 1):
        spent = time.perf_counter() - began
        print(f"{spent:3.0f} s  {count}/{len(options.cases)} {case.lane}, {case.size:,} backends", file=sys.stderr)
        data["runs"].append(measured(case, options.checkout))
    data["seconds_in_all"] = round(time.perf_counter() - began, 1)
    print(report.markdown(data))
    if options.save:
        keep(report.RESULTS, data)
        report.save(data)
    return int(any("error" in run for run in data["runs"]))


if __name__ == "__main__":
    sys.exit(main())
