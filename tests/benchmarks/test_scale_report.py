"""The plan and the figures of the scale benchmark: bad and missing figures are shown as they are."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.conftest import ROOT

sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks.scale import report, run
from benchmarks.scale.plan import SIZES, Case

CASE = {"lane": "minuteman", "size": 10_000, "state": "failing", "failing": 5_000}
OVERLOADED = CASE | {
    "processor_percent": 99.87,
    "resident_mb": 164.2,
    "answered_per_second": 1_000,
    "refused_per_second": 1_500,
    "misjudged": 1_200,
    "unsettled_after_seconds": 30.0,
    "notice_seconds": [3.0, None, 17.0, 5.0],
    "status": {"state": "degraded", "summary": "Checks are late", "problems": [{"kind": "late", "text": "Checks are late"}]},
}


def data_of(*runs: dict[str, Any]) -> dict[str, Any]:
    return {
        "machine": {
            "date": "2026-01-01",
            "cpu": "a processor",
            "cpus": 2,
            "release": "6.1",
            "python": "3.11",
            "version": "1.0",
        },
        "load_before": 0.1,
        "versions": {"haproxy": "2.6.1"},
        "interval_seconds": 2.0,
        "notice_limit_seconds": 20.0,
        "seconds_in_all": 90,
        "runs": list(runs),
    }


@pytest.mark.parametrize("size", SIZES)
def test_half_of_each_vip_fails_and_the_victims_leave_one_backend(size: int) -> None:
    case = Case("haproxy", size, "failing")
    table, failing = case.table(), case.failing()
    assert len({backend.address for backends in table.values() for backend in backends}) == size
    assert {(len(backends), len(failing.intersection(backends))) for backends in table.values()} == {(10, 5)}
    first = next(iter(table.values()))
    assert len(set(first) - failing - set(case.victims())) == 1
    assert not Case("haproxy", size, "healthy").failing()


def test_an_overloaded_daemon_is_shown_as_it_is(tmp_path: Path) -> None:
    report.save(data_of(OVERLOADED), tmp_path / "scale.json")
    page = (tmp_path / "scale.md").read_text()
    assert "| pyminuteman | 10,000 | 99.9 | 399 | 164 | 11.0 | over 20 | 40 | 60 | 1,200 |" in page
    assert "had not settled after 30 s" in page
    assert "`degraded`" in page
    assert "Checks are late" in page
    assert "HAProxy 2.6.1" in page
    assert "All backends healthy" not in page


def test_deaths_that_were_not_noticed_count_towards_the_median() -> None:
    assert report.notice_cells([1.0, None, None, 2.0], 20) == ["over 20", "over 20"]
    assert report.notice_cells([], 20) == ["-", "-"]


def test_a_case_without_time_keeps_its_row() -> None:
    text = report.markdown(data_of(run.measured(Case("keepalived", 10, "healthy"), seconds_left=0)))
    assert "| keepalived | 10 | - | - | - | - | - | - | - | - |" in text
    assert "**Not measured**. The run had used up its time." in text


def test_the_page_has_the_figures_of_the_last_run() -> None:
    assert report.RESULTS.with_suffix(".md").read_text().endswith(report.markdown(json.loads(report.RESULTS.read_text())))


def test_only_a_whole_run_is_saved_unasked() -> None:
    assert run.arguments([]).save
    assert not run.arguments(["--sizes", "1000"]).save
    assert not run.arguments(["--lanes", "haproxy"]).save
    assert not run.arguments(["--states", "healthy"]).save


@pytest.mark.parametrize("changes", [{"answered_per_second": 0}, {"notice_seconds": [None, None]}])
def test_a_balancer_that_hangs_gets_a_warning(changes: dict[str, Any]) -> None:
    assert "stopped working" not in report.markdown(data_of(OVERLOADED))
    assert "stopped working" in report.markdown(data_of(OVERLOADED | changes))
