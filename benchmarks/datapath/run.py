"""What does traffic cost the processor, beside plain IPVS, DNAT and HAProxy? README.md has the method.

Prints tables; a run of everything also writes results/.
"""

import argparse
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.choices import some_of  # noqa: E402
from benchmarks.datapath import report  # noqa: E402
from benchmarks.datapath.plan import LANES, MOST_ROUNDS, ROUNDS  # noqa: E402
from benchmarks.guests import failure  # noqa: E402
from benchmarks.machine import machine  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.guest import missing_programs  # noqa: E402
from pyminuteman.testing.qemu_guest import MODULES, Guest, available  # noqa: E402

# br_netfilter would send every frame in the switch through the packet filter, which dilutes all differences.
_MODULES = tuple(module for module in MODULES if module != "br_netfilter")


def compiled_traffic() -> bytes:
    with tempfile.TemporaryDirectory() as directory:
        program = Path(directory, "traffic")
        subprocess.run(["cc", "-O2", "-Wall", "-Wextra", "-static", "-o", program, HERE / "traffic.c"], check=True)
        return program.read_bytes()


def in_guest(*words: str, timeout_seconds: float) -> dict[str, Any]:
    """Raises RuntimeError if the guest ends early."""
    guest = Guest(
        [sys.executable, "-m", "benchmarks.datapath.inside", *words],
        cpus=1,
        count_instructions=True,
        rw=[],
        cwd=str(ROOT),
        modules=_MODULES,
        files={"traffic": compiled_traffic()},
        timeout=timeout_seconds,
    )
    out = bytearray()
    if code := guest.run(out.extend):
        raise RuntimeError(failure(code, guest.console))
    return json.loads(out)


def measure(options: argparse.Namespace) -> dict[str, Any]:
    """The daemon gets its own guest, because all lanes share the kernel's tables of connections."""
    data: dict[str, Any] = {}
    if options.only in {None, "floating"}:
        data |= in_guest("floating", str(options.rounds), timeout_seconds=900)
    if options.only in {None, "daemon"}:
        data |= in_guest("daemon", timeout_seconds=900)
    if options.only in {None, "paths"}:
        data |= in_guest("paths", str(options.rounds), *options.lanes, timeout_seconds=900 + 120 * options.rounds)
    return data


def arguments(words: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=ROUNDS, help="batches of each lane and load; default %(default)s")
    parser.add_argument("--lanes", type=some_of(LANES), default=list(LANES), help=f"comma-separated; default {','.join(LANES)}")
    parser.add_argument(
        "--only", choices=("paths", "daemon", "floating"), help="only the lanes, the daemon, or a floating address"
    )
    parser.add_argument(
        "--save", action=argparse.BooleanOptionalAction, help="write results/; default: when everything is measured"
    )
    options = parser.parse_args(words)
    if not 2 <= options.rounds <= MOST_ROUNDS:
        parser.error(f"--rounds: 2 to {MOST_ROUNDS}")
    if options.save is None:
        options.save = options.rounds >= ROUNDS and options.lanes == list(LANES) and not options.only
    return options


def main() -> int:
    options = arguments()
    if missing := missing_programs("cc", "nft", "iptables", "ipvsadm", *{"haproxy"}.intersection(options.lanes)):
        sys.exit(f"no {' and no '.join(missing)} (try: tools/install.sh bench)")
    if reason := available():
        sys.exit(reason)
    stop_cleanly()
    began = time.perf_counter()
    try:
        data = measure(options)
    except RuntimeError as error:
        sys.exit(str(error))
    data |= {"machine": machine(), "seconds_in_all": round(time.perf_counter() - began, 1)}
    print(report.markdown(data))
    if options.save:
        keep(report.RESULTS, data)
        report.save(data)
    return 0


if __name__ == "__main__":
    sys.exit(main())
