"""How many requests fail when one of four backends goes bad, beside HAProxy and keepalived? README.md has the method.

Prints tables; a run of everything also writes results/.
"""

import argparse
import json
import sys
import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from types import ModuleType
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.balancer import balancer_in_guest  # noqa: E402
from benchmarks.choices import some_of  # noqa: E402
from benchmarks.failures import busy_report, calm_days_report, floating_report, report, slow_start_report  # noqa: E402
from benchmarks.failures.days import DAYS, Day  # noqa: E402
from benchmarks.failures.floating_faults import FAULTS, Fault  # noqa: E402
from benchmarks.failures.layout import (  # noqa: E402
    BUSY,
    CALM_DAYS,
    FLOATING,
    LANES,
    OURS,
    SECONDS_AFTER_JOINING,
    SECONDS_BEFORE_JOINING,
    SLOW_START,
)
from benchmarks.failures.scenarios import SCENARIOS  # noqa: E402
from benchmarks.guests import failure  # noqa: E402
from benchmarks.machine import machine  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.guest import MODULES, missing_programs  # noqa: E402
from pyminuteman.testing.kernel_guest import run_in_guest  # noqa: E402

_FAULTS_MODULES = ("nft_compat", "ipt_REJECT", "xt_tcpudp")  # loaded at boot, so that a fault begins on time
_SET_UP_SECONDS = 150
_SLOW_START_SECONDS = SECONDS_BEFORE_JOINING + SECONDS_AFTER_JOINING
_CALM_DAYS_SECONDS = sum(day.seconds for day in DAYS.values())
_FLOATING_SECONDS = sum(fault.seconds for fault in FAULTS.values())
_NAMES = [*SCENARIOS, CALM_DAYS, SLOW_START, FLOATING, BUSY]
_BUSY_SECONDS = sum(load.seconds for load in busy_report.LOADS.values())


def measure(seconds: float, module: str, *words: str) -> dict[str, Any]:
    """In a guest of its own, so that no scenario meets what another has left.

    Raises:
        RuntimeError: The guest ended early; its last words are in the text.
    """
    balancer = balancer_in_guest()
    done = run_in_guest(
        [sys.executable, "-m", f"benchmarks.failures.{module}", *words],
        rw=[],
        cached=("/usr", str(ROOT)),
        cwd=str(ROOT),
        modules=(*MODULES, *_FAULTS_MODULES),
        timeout=seconds + _SET_UP_SECONDS,
    )
    if done.returncode:
        raise RuntimeError(failure(done.returncode, done.console, done.stderr))
    return json.loads(done.stdout) | {"machine": machine(), "balancer": balancer}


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


def measure_table(
    module: str, page: ModuleType, known: Mapping[str, Day | Fault | busy_report.Load], names: list[str], *, save: bool
) -> bool:
    """Measure these rows of a table that has its own lanes and its own file of results. Returns whether all were measured."""
    rows = {}
    for name in names:
        print(f"  {name}: ", end="", file=sys.stderr, flush=True)
        began = time.perf_counter()
        try:
            rows[name] = measure(known[name].seconds, module, name)
        except RuntimeError as error:  # the other rows are worth having
            print(error, file=sys.stderr)
            continue
        cells = "; ".join(f"{lane} {page.cell(figures)}" for lane, figures in rows[name]["lanes"].items())
        print(f"{cells} [{time.perf_counter() - began:.0f} s]", file=sys.stderr)
    if not rows:
        return False
    print(page.markdown({"scenarios": rows}))
    if save:
        page.save(keep_rows(page.RESULTS, rows, known))
    return len(rows) == len(names)


def measure_own_lanes(name: str, options: argparse.Namespace) -> bool:
    """Returns False if a guest ended early."""
    if options.lanes != list(LANES):
        print("skipped, for it has its own lanes", file=sys.stderr)
        return True
    if name == SLOW_START:
        print(f"{_SLOW_START_SECONDS} s", file=sys.stderr)
        return measure_slow_start(save=options.save)
    print(file=sys.stderr)
    if name == BUSY:
        return measure_table("busy", busy_report, busy_report.LOADS, list(busy_report.LOADS), save=options.save)
    if name == FLOATING:
        return measure_table("floating", floating_report, FAULTS, options.faults, save=options.save)
    return measure_table("calm_days", calm_days_report, DAYS, options.days, save=options.save)


def arguments(words: list[str] | None = None) -> argparse.Namespace:
    listing = "\n".join(f"  {name:18} {scenario.seconds:3g} s  {scenario.title}" for name, scenario in SCENARIOS.items())
    listing += f"\n  {CALM_DAYS:18} {_CALM_DAYS_SECONDS:3g} s  the days below, on which nothing is broken, beside plain IPVS"
    listing += f"\n  {SLOW_START:18} {_SLOW_START_SECONDS:3g} s  a fourth backend joins: its share with and without slow start"
    listing += (
        f"\n  {FLOATING:18} {_FLOATING_SECONDS:3g} s  the faults below, as outside clients of a floating address see them"
    )
    listing += f"\n  {BUSY:18} {_BUSY_SECONDS:3g} s  three faults on a host with up to 400,000 other connections"
    listing += "\n\ndays:" + "".join(f"\n  {name:18} {day.seconds:3g} s  {day.title}" for name, day in DAYS.items())
    listing += "\n\nfaults:" + "".join(f"\n  {name:18} {fault.seconds:3g} s  {fault.title}" for name, fault in FAULTS.items())
    parser = argparse.ArgumentParser(
        description=__doc__, epilog=f"scenarios:\n{listing}", formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--scenarios", type=some_of(_NAMES), default=_NAMES, help="comma-separated; default: all")
    parser.add_argument("--lanes", type=some_of(LANES), default=list(LANES), help=f"comma-separated; default {','.join(LANES)}")
    parser.add_argument("--days", type=some_of(DAYS), default=list(DAYS), help=f"the rows of {CALM_DAYS}; default: all")
    parser.add_argument("--faults", type=some_of(FAULTS), default=list(FAULTS), help=f"the rows of {FLOATING}; default: all")
    parser.add_argument(
        "--save",
        action=argparse.BooleanOptionalAction,
        help="replace these scenarios' rows in results/; default: when everything is measured",
    )
    options = parser.parse_args(words)
    all_lanes = options.lanes == list(LANES)
    if options.save and not all_lanes:
        parser.error("--save needs all lanes: the figures of a row are from one run")
    if options.save is None:
        options.save = all_lanes and (options.scenarios, options.days, options.faults) == (_NAMES, list(DAYS), list(FAULTS))
    return options


def require_programs(lanes: list[str]) -> None:
    if missing := missing_programs("nft", "ipvsadm", *(lane for lane in lanes if lane not in OURS)):
        sys.exit(f"no {' and no '.join(missing)} (try: tools/install.sh bench)")
    balancer_in_guest()


def keep_rows(results: Path, rows: dict[str, Any], order: Iterable[str]) -> dict[str, Any]:
    """Replace these rows in a file of results. Returns all that it then holds."""
    earlier = json.loads(results.read_text()) if results.exists() else {}
    data = report.merged(earlier, {"scenarios": rows}, order)
    keep(results, data)
    return data


def main() -> int:
    options = arguments()
    require_programs(options.lanes)
    stop_cleanly()
    rows, broken = {}, []
    for count, name in enumerate(options.scenarios, 1):
        print(f"{count}/{len(options.scenarios)} {name}: ", end="", file=sys.stderr, flush=True)
        if name not in SCENARIOS:
            if not measure_own_lanes(name, options):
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
        cells = "; ".join(
            f"{lane} {report.cell(figures)}, {report.slowest_cell(figures)}" for lane, figures in rows[name]["lanes"].items()
        )
        print(f"{cells} [{time.perf_counter() - began:.0f} s]", file=sys.stderr)
    if rows:
        print(report.markdown({"scenarios": rows}))
    if rows and options.save:
        report.save(keep_rows(report.RESULTS, rows, SCENARIOS))
    if broken:
        print(f"not measured: --scenarios {','.join(broken)}", file=sys.stderr)
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
