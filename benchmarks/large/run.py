"""What changes, mass deaths and splits cost one real daemon among up to 1,000 played nodes.

README.md describes the method. The benchmark needs root, and takes about ten minutes.
"""

import argparse
import os
import sys
import time
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.choices import some_of  # noqa: E402
from benchmarks.large import report  # noqa: E402
from benchmarks.large.events import EVENTS  # noqa: E402
from benchmarks.large.measure import measure  # noqa: E402
from benchmarks.large.shapes import DEFAULT_SHAPES, SHAPES  # noqa: E402
from benchmarks.machine import load, machine  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.kernel_guest import available  # noqa: E402
from pyminuteman.testing.network_namespace import fresh_network_namespace  # noqa: E402
from pyminuteman.testing.processes import search_path  # noqa: E402
from tests.support.cluster.cluster_namespaces import why_no_cluster_namespaces  # noqa: E402


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    shapes = f"some of {','.join(SHAPES)}; default {','.join(DEFAULT_SHAPES)}"
    parser.add_argument("--shapes", type=some_of(SHAPES), default=DEFAULT_SHAPES, help=shapes)
    parser.add_argument("--until", choices=EVENTS, default=list(EVENTS)[-1], help="the last event; default %(default)s")
    parser.add_argument("--save", action=argparse.BooleanOptionalAction, help="write results/; default: with default options")
    options = parser.parse_args()
    if options.save is None:
        options.save = options == parser.parse_args([])
    return options


def main() -> int:
    options = arguments()
    os.environ["PATH"] = search_path()
    if reason := why_no_cluster_namespaces() or available():
        sys.exit(reason)
    os.chdir(ROOT)  # for the programs that are started, here and in the guest
    fresh_network_namespace()  # so that nothing of the machine's own is touched
    stop_cleanly()
    began = time.perf_counter()
    data: dict[str, Any] = {"machine": machine(), "load_before": load()}
    data["runs"] = [measure(shape, options.until) for shape in options.shapes]
    data["seconds_in_all"] = round(time.perf_counter() - began, 1)
    if options.save:
        keep(report.RESULTS, data)
        report.save(data)
    print(report.markdown(data))
    return int(bool(report.problems(data["runs"])))


if __name__ == "__main__":
    sys.exit(main())
