"""The measurements, in a guest whose clock counts instructions. Each prints JSON.

python -m benchmarks.datapath.inside paths ROUNDS LANE...
python -m benchmarks.datapath.inside daemon
python -m benchmarks.datapath.inside floating ROUNDS
"""

import json
import platform
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from benchmarks.datapath.floating import FloatingPaths
from benchmarks.datapath.paths import Paths
from benchmarks.datapath.plan import DEFAULTS, LANES, LOADS, RATES, WINDOW_SECONDS, WINDOWS, Load
from benchmarks.hosts import version_of
from benchmarks.processor_time import used_seconds

_INSTRUCTIONS_PER_SECOND = 10**9  # of the guest's clock


def started(lanes: list[str]) -> Paths:
    print("setting up the hosts", file=sys.stderr)
    paths = Paths(Path(tempfile.mkdtemp()), lanes)
    paths.start()
    paths.check_rules()
    return paths


def measure_paths(rounds: int, lanes: list[str]) -> dict[str, Any]:
    paths = started(lanes)
    samples: dict[str, dict[str, list[int]]] = {name: {} for name in LOADS}
    for turn in range(rounds):
        print(f"round {turn + 1} of {rounds}", file=sys.stderr)
        first = turn % len(lanes)
        for name, load in LOADS.items():
            paths.set_offload(on=load.offload)
            for lane in lanes[first:] + lanes[:first]:
                if load.suits(LANES[lane]):
                    samples[name].setdefault(lane, []).append(paths.send(lane, load))
    versions = {"Linux": platform.release()} | ({"HAProxy": version_of("haproxy")} if "haproxy" in lanes else {})
    return {"rounds": rounds, "versions": versions, "rules": paths.check_rules(), "samples": samples}


def window(paths: Paths, rate: int) -> int:
    """The daemon's instructions a second, at so many new connections a second."""
    pid = paths.daemon_pid(DEFAULTS)
    began, before = time.perf_counter(), used_seconds(pid)
    if rate:
        paths.send(DEFAULTS, Load("steady connections", "new", rate * WINDOW_SECONDS, per_second=rate))
    else:
        time.sleep(WINDOW_SECONDS)
    return round(_INSTRUCTIONS_PER_SECOND * (used_seconds(pid) - before) / (time.perf_counter() - began))


def measure_daemon() -> dict[str, Any]:
    paths = started([DEFAULTS])
    found = {}
    for rate in RATES:
        print(f"the daemon at {rate:,} connections a second", file=sys.stderr)
        window(paths, rate)  # uses up the burst of samples that the rules allow
        found[rate] = [window(paths, rate) for _ in range(WINDOWS)]
    paths.check_rules()
    return {"versions": {"Linux": platform.release()}, "daemon": found}


def measure_floating(rounds: int) -> dict[str, Any]:
    print("setting up a floating address", file=sys.stderr)
    paths = FloatingPaths(Path(tempfile.mkdtemp()))
    paths.start()
    batches = [paths.send() for _ in range(rounds)]
    paths.check_sources()
    samples = {name: [batch[name] for batch in batches] for name in batches[0]}
    return {"versions": {"Linux": platform.release()}, "floating": samples}


def main(part: str, *words: str) -> dict[str, Any]:
    if part == "daemon":
        return measure_daemon()
    rounds, *lanes = words
    return measure_floating(int(rounds)) if part == "floating" else measure_paths(int(rounds), lanes)


if __name__ == "__main__":
    try:
        print(json.dumps(main(*sys.argv[1:])))
    except RuntimeError as error:
        sys.exit(str(error))
