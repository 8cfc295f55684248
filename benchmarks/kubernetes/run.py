"""How soon has the kernel what a cluster's API says, beside kube-proxy in IPVS mode? README.md describes the method.

Prints tables; a run of everything also writes results/ and the figures in the page.
"""

import argparse
import json
import os
import sys
import time
from dataclasses import asdict
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.guests import failure  # noqa: E402
from benchmarks.kubernetes import report  # noqa: E402
from benchmarks.kubernetes.inside import Plan  # noqa: E402
from benchmarks.machine import load, machine  # noqa: E402
from benchmarks.stopping import stop_cleanly  # noqa: E402
from benchmarks.tables import keep  # noqa: E402
from pyminuteman.testing.guest import MODULES  # noqa: E402
from pyminuteman.testing.kernel_guest import Guest, GuestUnavailableError  # noqa: E402
from tests.support.servers.kubernetes_server import programs, why_no_kubernetes  # noqa: E402

RESULTS = HERE / "results"
KUBE_PROXYS = ("nf_conntrack_netlink", "ip_set", "ip_set_hash_ip", "ip_set_hash_ipport", "ip_set_hash_ipportip")
KUBE_PROXYS += ("ip_set_hash_ipportnet", "ip_set_bitmap_port", "xt_set", "xt_addrtype", "xt_nat", "xt_REDIRECT", "xt_statistic")
KUBE_PROXYS += ("ip6table_filter",)


def measure(plan: Plan) -> dict[str, Any]:
    """In a guest, for kube-proxy changes the firewall of whatever it runs on.

    Raises:
        GuestUnavailableError: There can be none.
        RuntimeError: It ended early; its console is in the text.
    """
    out = bytearray()
    words = [sys.executable, "-m", "benchmarks.kubernetes.inside", json.dumps(asdict(plan))]
    guest = Guest(
        words, mem="3G", rw=[], ro=[str(programs())], cwd=str(ROOT), modules=(*MODULES, *KUBE_PROXYS), timeout=4 * 3600
    )
    if code := guest.run(out.extend):
        raise RuntimeError(failure(code, guest.console))
    about, *lives = map(json.loads, out.splitlines())
    return {**about, "plan": asdict(plan), "lives": lives}


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--services", type=int, default=1000, help="default %(default)s")
    parser.add_argument("--endpoints", type=int, default=3, help="of each Service; default %(default)s")
    parser.add_argument("--rounds", type=int, default=3, help="lives of each program; default %(default)s")
    parser.add_argument("--changes", type=int, default=20, help="in each life; default %(default)s")
    parser.add_argument(
        "--save",
        action=argparse.BooleanOptionalAction,
        help="write results/; default: with the defaults",
    )
    options = parser.parse_args()
    given = (options.services, options.endpoints, options.rounds, options.changes)
    options.save = given == (1000, 3, 3, 20) if options.save is None else options.save
    if min(given) < 1:
        parser.error("at least 1 of everything")
    return options


def main() -> int:
    options = arguments()
    if reason := why_no_kubernetes():
        sys.exit(reason)
    stop_cleanly()
    data = {"machine": machine(), "load_before": load()}
    began = time.perf_counter()
    try:
        data |= measure(Plan(options.services, options.endpoints, options.rounds, options.changes))
    except GuestUnavailableError as error:
        sys.exit(str(error))
    data |= {"load_after": round(os.getloadavg()[0], 2), "seconds_in_all": round(time.perf_counter() - began, 1)}
    print(report.markdown(data))
    if options.save:
        keep(RESULTS / "kubernetes.json", data)
        report.save(data)
    return 0


if __name__ == "__main__":
    sys.exit(main())
