"""The figures of a run as markdown: on stdout and in results/questions.md.

``python -m benchmarks.questions.report --save`` writes them again from ``results/questions.json``.
"""

import sys
from collections.abc import Mapping
from pathlib import Path
from statistics import median
from typing import Any

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parents[1]))  # an uninstalled tree will do

from benchmarks.machine import measured_with  # noqa: E402
from benchmarks.questions.plan import NOT_TIMED  # noqa: E402
from benchmarks.tables import number, report, table, write_page  # noqa: E402

RESULTS = HERE / "results" / "questions.json"


def markdown(data: Mapping[str, Any]) -> str:
    runs = data["runs"]
    rows = [["VIPs", *(f"{run['vips']:,}" for run in runs)], ["backends", *(f"{run['backends']:,}" for run in runs)]]
    for title in runs[0]["milliseconds"]:
        figures = [median(run["milliseconds"][title]) for run in runs]
        rows.append([title, *(number(round(figure, 1)) for figure in figures)])
    reasons = [f"- {reason}: `{'`, `'.join(names)}`." for reason, names in NOT_TIMED.items()]
    parts = [
        "The figures are the daemon's processor time in milliseconds.",
        table(["", *(run["shape"] for run in runs)], rows),
        "These routes and commands are not timed:",
        "\n".join(reasons),
        (
            f"{measured_with(data['machine'], 'nftables')}. {data['load_before']:g} processors were busy before the run, "
            f"which took {data['seconds_in_all'] / 60:.1f} minutes."
        ),
    ]
    return "\n\n".join(parts) + "\n"


def save(data: Mapping[str, Any], results: Path = RESULTS) -> None:
    write_page(results.with_suffix(".md"), "What each question costs the daemon", "make bench-questions", markdown(data))


if __name__ == "__main__":
    sys.exit(report(RESULTS, markdown, save))
