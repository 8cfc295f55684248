"""The figures of a run as markdown: printed, or written to results/kubernetes.md.

``python -m benchmarks.kubernetes.report --save`` writes them again from ``results/kubernetes.json``.
"""

import sys
from collections.abc import Mapping
from pathlib import Path
from statistics import median
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
sys.path.insert(0, str(ROOT))  # an uninstalled tree will do

from benchmarks.machine import measured_with  # noqa: E402
from benchmarks.sources.report import is_busy  # noqa: E402
from benchmarks.sources.spread import Spread, spread  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

PAGE = HERE / "results" / "kubernetes.md"
NAMES = {"ours": "`minuteman vips apply --watch`", "kube-proxy": "kube-proxy, IPVS mode"}


def of(data: Mapping[str, Any], who: str) -> tuple[Spread, Spread]:
    """Starts in seconds, and changes in milliseconds."""
    lives = [life for life in data["lives"] if life["who"] == who]
    return spread([life["start_s"] for life in lives]), spread([change for life in lives for change in life["changes_ms"]])


def middle(data: Mapping[str, Any], who: str, what: str) -> float:
    """The median of all changes."""
    return float(median(change for life in data["lives"] if life["who"] == who for change in life[what]))


def shown(found: Spread) -> str:
    return f"{number(found['median'])} ({number(found['least'])} - {number(found['most'])})"


def markdown(data: Mapping[str, Any]) -> str:
    plan = data["plan"]
    found = {who: of(data, who) for who in NAMES}
    more = ("written_ms", "processes")
    rows = [[name, *map(shown, found[who]), *(number(middle(data, who, what)) for what in more)] for who, name in NAMES.items()]
    ratios = [found["kube-proxy"][at]["median"] / found["ours"][at]["median"] for at in (0, 1)]
    rows.append(["**kube-proxy's time divided by ours**", *(f"**{number(ratio)}**" for ratio in ratios), "", ""])
    heading = [
        "median (min - max)",
        "from the start until the table is complete, s",
        "from an endpoint's change until the kernel has it, ms",
    ]
    heading += ["of which waiting for the API server, ms", "processes started per change"]
    busy = " **The machine was busy with other things meanwhile: the figures are too high.**" if is_busy(data) else ""
    about = (
        f"{plan['services']:,} Services with {plan['endpoints']} endpoints each; "
        f"{plan['rounds']} start{'s' if plan['rounds'] > 1 else ''} and {plan['rounds'] * plan['changes']} changes of each. "
        f"{measured_with(data['machine'])}; Kubernetes {data['kubernetes']}, and IPVS of Linux {data['release']}, in one "
        f"user-mode-linux guest with one processor, where a system call costs {number(data['system_call_us'])} us. Load of the "
        f"machine before {data['load_before']}, after {data['load_after']}; "
        f"{data['seconds_in_all'] / 60:.1f} minutes in all.{busy}"
    )
    return f"{table(heading, rows)}\n\n{about}\n"


def save(data: Mapping[str, Any]) -> None:
    write_page(PAGE, "Results beside kube-proxy", "make bench-kubernetes", markdown(data))


if __name__ == "__main__":
    sys.exit(report(HERE / "results" / "kubernetes.json", markdown, save))
