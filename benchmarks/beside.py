"""Is this checkout slower or larger than another one, such as the last release? Both take turns.

Reconciling and detection are measured by each checkout's own benchmark. The other needs `make install`. Needs root.
"""

from __future__ import annotations

import argparse
import base64
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from statistics import median

ROOT = Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT))

from benchmarks.machine import machine, measured_on  # noqa: E402
from benchmarks.tables import number, table  # noqa: E402
from pyminuteman.testing.kernel_guest import run_in_guest  # noqa: E402
from pyminuteman.testing.network_namespace import fresh_network_namespace  # noqa: E402

Figures = dict[str, list[float]]
SIZES, BACKENDS, HOSTS = (10, 500), 4, 40
CONFIG = """
[node]
bind = "127.0.0.1:61420"
addresses = ["10.0.0.1"]
state_directory = "{0}"
realtime = false
[cluster]
key_file = "{0}/cluster.key"
[api]
socket = "{0}/api.sock"
group = ""
[ipvs]
managed = ["11.0.0.0/8"]
[health]
check = ""
[[source]]
name = "files"
place = "file:{0}/vips.toml"
"""


def python(checkout: Path, *arguments: str) -> str:
    # The distribution's guest kernel for both: a checkout may have fetched a faster one.
    environment = {"PMM_UML": "linux.uml"} | os.environ
    command = [checkout / ".venv/bin/python", *arguments]
    done = subprocess.run(command, cwd=checkout, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(f"{checkout}: {' '.join(arguments)} failed:\n{done.stderr[-2000:]}")
    return done.stdout


def reconciling(checkout: Path, _turn: int) -> Figures:
    found = json.loads(python(checkout, "benchmarks/reconcile.py", "--quick", "--peers=converge", "--output=json"))
    return {f"`converge`, {workload}, ms": peers["converge"]["all_ms"] for workload, peers in found["results"].items()}


def detection(checkout: Path, turn: int) -> Figures:
    options = "--peers=minuteman", "--only=detection", "--repetitions=5", "--quick", f"--seed={turn}"
    python(checkout, "benchmarks/membership/run.py", *options)
    results = checkout / "benchmarks/membership/results/partial.json"
    found = json.loads(results.read_text())["peers"]["minuteman"]
    results.unlink()
    if found["errors"]:
        sys.exit(f"{checkout}: {found['errors']}")

    def last_survivor(state: str) -> list[float]:
        return [
            float("inf") if record[f"missing_{state}"] else max(map(max, record[f"{state}_seconds"].values()))
            for record in found["detection"]
        ]

    return {f"5 of 40 die: all {state} by all, s": last_survivor(state) for state in ("suspected", "down")}


def daemon(checkout: Path, _turn: int) -> Figures:
    command = [sys.executable, __file__, str(checkout), "--inside"]
    done = run_in_guest(command, cwd=str(ROOT), ro=[str(checkout)], rw=[], timeout=300)
    if done.returncode:
        sys.exit(f"{checkout}: the daemon did not start:\n{done.stderr.decode()[-2000:]}")
    found: Figures = defaultdict(list)
    for start in json.loads(done.stdout):
        for name, value in start.items():
            found[name].append(value)
    return found


def vip_text(vip: int) -> str:
    hosts = ((vip * BACKENDS + backend) % HOSTS + 1 for backend in range(BACKENDS))
    backends = ", ".join(f'{{ address = "10.0.1.{host}", port = {20_000 + vip} }}' for host in hosts)
    return f'[[vip]]\nlisten = "tcp://11.0.{vip // 250}.{vip % 250 + 1}:80"\nbackend = [{backends}]\n'


def start_daemon(checkout: Path, directory: Path, vips: int) -> dict[str, float]:
    """Seconds until an empty namespace has the whole table, and the daemon's memory a moment later."""
    fresh_network_namespace()
    (directory / "config.toml").write_text(CONFIG.format(directory))
    (directory / "cluster.key").touch(mode=0o600)
    (directory / "cluster.key").write_bytes(base64.b64encode(os.urandom(32)))
    (directory / "vips.toml").write_text("".join(map(vip_text, range(vips))))
    began = time.perf_counter()
    command = [checkout / ".venv/bin/python", "-m", "pyminuteman", "run", "--config", directory / "config.toml"]
    with subprocess.Popen(command, cwd=checkout, stdout=sys.stderr) as process:
        while Path("/proc/net/ip_vs").read_text().count("Masq") < vips * BACKENDS:
            if process.poll() is not None:
                sys.exit(process.returncode or 1)
            time.sleep(0.02)
        seconds = time.perf_counter() - began
        time.sleep(2)
        (kilobytes,) = re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text())
        process.terminate()
    return {f"daemon, {vips} VIPs: start, s": seconds, f"daemon, {vips} VIPs: resident memory, MiB": int(kilobytes) / 1024}


PARTS: dict[str, Callable[[Path, int], Figures]] = {"reconciling": reconciling, "detection": detection, "daemon": daemon}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("other", type=lambda text: Path(text).resolve(), help="the other checkout")
    parser.add_argument("--turns", type=int, default=4, help="default %(default)s")
    parser.add_argument("--only", choices=PARTS, action="append", help="may be repeated; default all")
    parser.add_argument("--inside", action="store_true", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not (options.other / ".venv/bin/python").exists():
        parser.error(f"{options.other} is not installed: run `make install` there")
    if options.inside:
        # The first start reads all files from the host, and is not counted.
        _cold, *starts = (start_daemon(options.other, Path(tempfile.mkdtemp()), vips) for vips in (1, *SIZES, *SIZES))
        print(json.dumps(starts))
        return
    checkouts = options.other, ROOT
    found: dict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    for part in options.only or PARTS:
        for turn in range(options.turns):
            for side in (turn % 2, 1 - turn % 2):  # a drift of the machine hits both alike
                print(f"{part}, turn {turn + 1} of {options.turns}: {checkouts[side]}", file=sys.stderr)
                for name, values in PARTS[part](checkouts[side], turn).items():
                    found[name][side].extend(values)
    rows = [
        [
            name,
            str(len(ours)),
            *(f"{number(median(side))} ({number(min(side))} - {number(max(side))})" for side in (theirs, ours)),
            f"{median(ours) / median(theirs):.2f}",
        ]
        for name, (theirs, ours) in found.items()
    ]
    print(table(["median (least - most)", "n", "the other", "this one", "ratio"], rows))
    print(f"\n{measured_on(machine())}.")


if __name__ == "__main__":
    main()
