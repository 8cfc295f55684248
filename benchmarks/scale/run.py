"""What health checks cost with 10 to 10,000 backends, and how soon a dead one is noticed, beside HAProxy and keepalived.

README.md describes the method. The benchmark needs root, and takes at most twelve minutes.
"""

import argparse
import os
import shutil
import signal
import sys
import time
from dataclasses import asdict
from pathlib import Path
from types import FrameType
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.choices import some_of  # noqa: E402
from benchmarks.hosts import version_of  # noqa: E402
from benchmarks.machine import load, machine  # noqa: E402
from benchmarks.scale import report  # noqa: E402
from benchmarks.scale.measure import NOTICE_SECONDS, measure  # noqa: E402
from benchmarks.scale.plan import LANES, POLICY, STATES, Case, all_cases  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.kernel_guest import available  # noqa: E402
from pyminuteman.testing.network_namespace import fresh_network_namespace  # noqa: E402
from pyminuteman.testing.processes import search_path  # noqa: E402
from tests.support.cluster.cluster_namespaces import why_no_cluster_namespaces  # noqa: E402

RUN_SECONDS = 710.0
"""Twelve minutes, less the time to start and to tidy up."""


class OutOfTime(Exception):
    """Not a TimeoutError, which the daemon's client would take for its own."""


def arguments(words: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    sizes = sorted({case.size for case in all_cases()})
    choices = {"lanes": list(LANES), "sizes": list(map(str, sizes)), "states": list(STATES)}
    for name, known in choices.items():
        parser.add_argument(f"--{name}", type=some_of(known), default=known, help=f"default {','.join(known)}")
    parser.add_argument(
        "--save", action=argparse.BooleanOptionalAction, help="write results/; default: when everything is measured"
    )
    options = parser.parse_args(words)
    if options.save is None:
        options.save = all(getattr(options, name) == known for name, known in choices.items())
    return options


def is_chosen(case: Case, options: argparse.Namespace) -> bool:
    return case.lane in options.lanes and str(case.size) in options.sizes and case.state in options.states


def why_not(lanes: list[str]) -> str | None:
    programs = [lane for lane in lanes if lane != "minuteman"]
    if "keepalived" in lanes:
        programs.append("cc")
    for program in programs:
        if shutil.which(program) is None:
            return f"there is no {program}: run tools/install.sh bench"
    return why_no_cluster_namespaces() or available()


def measured(case: Case, seconds_left: float) -> dict[str, Any]:
    """One case. What broke it off is a result too."""
    found = asdict(case) | {"failing": len(case.failing())}
    if seconds_left <= 0:
        return found | {"error": "The run had used up its time."}
    signal.signal(signal.SIGALRM, _give_up)
    signal.setitimer(signal.ITIMER_REAL, seconds_left)
    try:
        return found | measure(case)
    except Exception as error:  # noqa: BLE001 - the other cases are worth having
        return found | {"error": f"{type(error).__name__}: {error}"}
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)


def _give_up(_number: int, _frame: FrameType | None) -> None:
    raise OutOfTime("the run has used up its time")


def main() -> int:
    options = arguments()
    os.environ["PATH"] = search_path()
    os.environ["OPENSSL_CONF"] = os.devnull  # a host's own may prefer a curve that makes every handshake three times as slow
    if reason := why_not([*options.lanes, "haproxy", "openssl"]):  # these two make the web server
        sys.exit(reason)
    os.chdir(ROOT)  # for the programs that are started, here and in the guest
    fresh_network_namespace()  # so that nothing of the machine's own is touched
    stop_cleanly()
    began = time.perf_counter()
    data: dict[str, Any] = {
        "machine": machine(),
        "load_before": load(),
        "versions": {lane: version_of(lane) for lane in options.lanes if lane != "minuteman"},
        "interval_seconds": POLICY.interval_seconds,
        "notice_limit_seconds": NOTICE_SECONDS,
        "runs": [],
    }
    cases = [case for case in all_cases() if is_chosen(case, options)]
    for count, case in enumerate(cases, 1):
        spent = time.perf_counter() - began
        print(f"{spent:3.0f} s  {count}/{len(cases)} {case.lane}, {case.size} backends, {case.state}", file=sys.stderr)
        data["runs"].append(measured(case, RUN_SECONDS - spent))
    data["seconds_in_all"] = round(time.perf_counter() - began, 1)
    if options.save:
        keep(report.RESULTS, data)
        report.save(data)
    print(report.markdown(data))
    return int(any("error" in run for run in data["runs"]))


if __name__ == "__main__":
    sys.exit(main())
