"""What each route of the API and each command costs the daemon, with small and large tables.

README.md describes the method. The benchmark needs root. A usual run of this checkout also writes ``results/questions.*``.
"""

import argparse
import os
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.choices import some_of  # noqa: E402
from benchmarks.cycle.plan import Case  # noqa: E402
from benchmarks.cycle.run import version_in  # noqa: E402
from benchmarks.machine import load, machine  # noqa: E402
from benchmarks.questions import report  # noqa: E402
from benchmarks.questions.asking import Asker, NamedStage  # noqa: E402
from benchmarks.questions.plan import forgotten  # noqa: E402
from benchmarks.questions.shapes import SHAPES, USUAL  # noqa: E402
from benchmarks.scale.run import why_not  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.network_namespace import fresh_network_namespace  # noqa: E402
from pyminuteman.testing.processes import search_path  # noqa: E402


def arguments(words: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    shapes = f"some of {','.join(SHAPES)}; default {','.join(USUAL)}"
    parser.add_argument("--shapes", type=some_of(SHAPES), default=USUAL, help=shapes)
    parser.add_argument("--checkout", type=Path, default=ROOT, help="measure this one instead, after its `make install`")
    parser.add_argument("--no-save", action="store_true", help="only print")
    options = parser.parse_args(words)
    options.checkout = options.checkout.resolve()
    if not (options.checkout / ".venv/bin/python").exists():
        parser.error(f"{options.checkout} has no .venv; run `make install` there")
    options.save = not options.no_save and options.shapes == USUAL and options.checkout == ROOT
    return options


def measured(shape: str, checkout: Path) -> dict[str, Any]:
    entries = SHAPES[shape]()
    size = sum(len(entry["backend"]) for entry in entries)
    with ExitStack() as stack:
        stage = NamedStage(Case("push", size), checkout, stack)
        Asker(stage, entries).ask_all()
    return {"shape": shape, "vips": len(entries), "backends": size, "milliseconds": stage.figures}


def main() -> int:
    options = arguments()
    os.environ["PATH"] = search_path()
    if missing := forgotten():
        sys.exit(f"add these to QUESTIONS or NOT_TIMED in benchmarks/questions/plan.py: {', '.join(missing)}")
    if reason := why_not([]):
        sys.exit(reason)
    os.chdir(ROOT)  # for the program in the guest
    fresh_network_namespace()  # so that nothing of the machine's own is touched
    stop_cleanly()
    began = time.perf_counter()
    data: dict[str, Any] = {"machine": machine() | {"version": version_in(options.checkout)}, "load_before": load(), "runs": []}
    for shape in options.shapes:
        print(f"{time.perf_counter() - began:3.0f} s  {shape}", file=sys.stderr)
        data["runs"].append(measured(shape, options.checkout))
    data["seconds_in_all"] = round(time.perf_counter() - began, 1)
    print(report.markdown(data))
    if options.save:
        keep(report.RESULTS, data)
        report.save(data)
    return 0


if __name__ == "__main__":
    sys.exit(main())
