"""How many requests fail when one of four backends goes bad, beside HAProxy and keepalived? README.md has the method.

Prints tables; a run of everything also writes results/ and the table in the project's README.
"""

from __future__ import annotations

import argparse
import json
import sys
import time
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.choices import some_of  # noqa: E402
from benchmarks.failures import report, slow_start_report  # noqa: E402
from benchmarks.failures.layout import LANES, OURS, SECONDS_AFTER_JOINING, SECONDS_BEFORE_JOINING, SLOW_START  # noqa: E402
from benchmarks.failures.scenarios import SCENARIOS  # noqa: E402
from benchmarks.machine import machine  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.guest import MODULES, missing_programs  # noqa: E402
from pyminuteman.testing.kernel_guest import available, run_in_guest  # noqa: E402

_FAULTS_MODULES = ("ipt_REJECT", "xt_tcpudp")  # loaded at boot, so that a fault begins on time
_SET_UP_SECONDS = 150
_SLOW_START_SECONDS = SECONDS_BEFORE_JOINING + SECONDS_AFTER_JOINING
_NAMES = [*SCENARIOS, SLOW_START]


def measure(seconds: float, module: str, *words: str) -> dict[str, Any]:
    """In a guest of its own, so that no scenario meets what another has left.

    Raises:
        RuntimeError: The guest ended early; its last words are in the text.
    """
    done = run_in_guest(
        [sys.executable, "-m", f"benchmarks.failures.{module}", *words],
        rw=[],
        cached=("/usr", str(ROOT)),
        cwd=str(ROOT),
        modules=(*MODULES, *_FAULTS_MODULES),
        timeout=seconds + _SET_UP_SECONDS,
    )
    if done.returncode:
        raise RuntimeError(
            f"the guest ended with {done.returncode}: {(done.stderr.decode(errors='replace') or done.console)[-3000:]}"
        )
    return json.loads(done.stdout) | {"machine": machine()}


def measure_slow_start(*, save: bool) -> bool:
    """Returns whether it was measured. Its results have a file of their own, so that saving them loses no others."""
    try:
        data = measure(_SLOW_START_SECONDS, "slow_start")
    except RuntimeError as error:
        print(error, file=sys.stderr)
        return False
    print(slow_start_report.markdown(data))
    if save:
        keep(slow_start_report.RESULTS, data)
        slow_start_report.save(data)
    return True


def arguments(words: list[str] | None = None) -> argparse.Namespace:
    listing = "\n".join(f"  {name:18} {one.seconds:3g} s  {one.title}" for name, one in SCENARIOS.items())
    listing += f"\n  {SLOW_START:18} {_SLOW_START_SECONDS:3g} s  a fourth backend joins: its share with and without slow start"
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"scenarios:\n{listing}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scenarios", type=some_of(_NAMES), default=_NAMES, help="comma-separated; default: all")
    parser.add_argument("--lanes", type=some_of(LANES), default=list(LANES), help=f"comma-separated; default {','.join(LANES)}")
    parser.add_argument(
        "--save",
        action=argparse.BooleanOptionalAction,
        help="replace these scenarios' rows in results/ and in the project's README; default: when everything is measured",
    )
    options = parser.parse_args(words)
    all_lanes = options.lanes == list(LANES)
    if options.save and not all_lanes:
        parser.error("--save needs all lanes: the figures of a row are from one run")
    if options.save is None:
        options.save = all_lanes and options.scenarios == _NAMES
    return options


def require_programs(lanes: list[str]) -> None:
    if missing := missing_programs("nft", *(lane for lane in lanes if lane not in OURS)):
        sys.exit(f"no {' and no '.join(missing)} (try: tools/install.sh bench)")
    if reason := available():
        sys.exit(reason)


def save_rows(rows: dict[str, Any]) -> None:
    earlier = json.loads(report.RESULTS.read_text()) if report.RESULTS.exists() else {}
    data = report.merged(earlier, {"scenarios": rows}, SCENARIOS)
    keep(report.RESULTS, data)
    report.save(data)


def main() -> int:
    options = arguments()
    require_programs(options.lanes)
    stop_cleanly()
    rows, broken = {}, []
    for count, name in enumerate(options.scenarios, 1):
        print(f"{count}/{len(options.scenarios)} {name}: ", end="", file=sys.stderr, flush=True)
        if name == SLOW_START:
            all_lanes = options.lanes == list(LANES)
            print(f"{_SLOW_START_SECONDS} s" if all_lanes else "skipped, for it has its own lanes", file=sys.stderr)
            if all_lanes and not measure_slow_start(save=options.save):
                broken.append(name)
            continue
        lanes = [lane for lane in options.lanes if lane in SCENARIOS[name].lanes]
        if not lanes:
            print("skipped, for it means nothing to these lanes", file=sys.stderr)
            continue
        began = time.perf_counter()
        try:
            rows[name] = measure(SCENARIOS[name].seconds, "inside", name, *lanes)
        except RuntimeError as error:  # the other scenarios are worth having
            print(error, file=sys.stderr)
            broken.append(name)
            continue
        cells = "; ".join(f"{lane} {report.cell(figures)}" for lane, figures in rows[name]["lanes"].items())
        print(f"{cells} [{time.perf_counter() - began:.0f} s]", file=sys.stderr)
    if rows:
        print(report.markdown({"scenarios": rows}))
    if rows and options.save:
        save_rows(rows)
    if broken:
        print(f"not measured: --scenarios {','.join(broken)}", file=sys.stderr)
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
