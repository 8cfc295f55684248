"""The figures of the reconcile benchmark: the pages show what was recorded."""

import json
import sys
from typing import Any

from tests.conftest import ROOT

sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks import how_fast, report

RESULTS = ROOT / "benchmarks/results"


def saved() -> dict[str, Any]:
    return json.loads((RESULTS / "reconcile.json").read_text())


def test_the_pages_show_the_saved_run() -> None:
    assert (RESULTS / "reconcile.md").read_text().endswith(report.markdown(saved()))
    assert report.readme_doubts(saved()) == []


def test_a_run_without_estimates_is_not_for_the_readme() -> None:
    data = saved()
    del data["native"]
    assert report.readme_doubts(data)


def test_the_estimate_has_two_digits_and_comes_from_minima() -> None:
    data = saved()
    data["system_call_us"] = data["native"]["system_call_us"]
    data["results"]["W2"]["limit"] |= {"min_ms": 12.34, "median_ms": 50.0}
    data["native"]["milliseconds"]["W2"] |= {"limit": 1.0, "apply": 2.0, "converge": 5.0}
    (headline,) = how_fast.table_rows(data)
    assert headline.ours == "16"
    assert headline.others.startswith("plain C 12,")
    row = next(line for line in report.estimates(data).splitlines() if line.startswith("| W2:"))
    assert "| 12 | 13 | 16 |" in row
    assert row.endswith("| 1.1 | 1.3 |")
