"""The figures of the failures benchmark: what is counted, and how it is shown and kept."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.conftest import ROOT

sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks.failures import busy_report, peers, report, run
from benchmarks.failures.scenarios import SCENARIOS
from benchmarks.failures.tally import Request, tally

MACHINE = {"date": "2026-01-01", "cpu": "a processor", "cpus": 2, "release": "6.1", "python": "3.11"}
FAULT, END = 10.0, 20.0


def figures(*requests: Request, late_seconds: float = 0.0) -> dict[str, Any]:
    return tally(requests, FAULT, END) | {"held_cut": 0, "late_seconds": late_seconds}


def refused(began: float) -> Request:
    return Request(1, began, began, error="ECONNREFUSED")


def row(title: str = "a fault", **changes: Any) -> dict[str, Any]:
    about = {
        "title": title,
        "seconds": 10,
        "held": 0,
        "second_chance": True,
        "machine": MACHINE,
        "balancer": {"version": "1.0", "packet_filter": "nftables"},
        "versions": {"Linux": "6.12"},
    }
    return about | {"lanes": {"wlc": figures()}} | changes


def whole_run() -> dict[str, Any]:
    return {name: row(scenario.title) for name, scenario in SCENARIOS.items()}


def test_requests_count_if_they_were_open_at_the_fault_or_began_before_the_end() -> None:
    found = figures(refused(9.0), Request(2, 9.9, 10.1, accepted=True, error="closed"), refused(11.0), refused(20.5))
    assert (found["requests"], found["failed_attempts"], found["failed_accepted"], found["failed_before"]) == (2, 1, 1, 1)
    assert found["last_failure_seconds"] == 1.0


def test_a_failed_request_is_not_slow_as_well() -> None:
    found = figures(
        Request(1, 11, 16, error="timeout"), Request(2, 11, 12.1, accepted=True), Request(3, 11, 11.9, accepted=True)
    )
    assert report.cell(found) == "1 (1)"


@pytest.mark.parametrize(("began", "shown"), [(16.0, "1 (0)"), (18.0, "1 (0), to the end")])
def test_failures_go_on_to_the_end_by_when_they_began(began: float, shown: str) -> None:
    assert report.cell(figures(Request(1, began, began + 5, error="timeout"))) == shown


def test_the_slowest_answer_is_that_of_a_request_which_succeeded() -> None:
    failed = Request(1, 11, 16, error="timeout")
    assert report.slowest_cell(figures(failed, Request(2, 11, 12.1), Request(3, 11, 11.2))) == "1,100 ms"
    assert report.slowest_cell(figures(failed)) == "-"


def test_rows_that_were_saved_without_the_slowest_answer_are_left_out_of_its_table() -> None:
    new = row("new") | {"lanes": {"wlc": figures(Request(1, 11, 11.25))}}
    old = row("old") | {"lanes": {"wlc": figures()}}
    del old["lanes"]["wlc"]["slowest_seconds"]
    assert report.slowest_answers([old]) == []
    text = report.markdown({"scenarios": {"killed": new, "reboot": old}})
    assert "| new | 250 ms | - | - | - |" in text
    assert "| old | - |" not in text


def test_haproxy_tells_which_clients_reached_a_backend() -> None:
    assert peers.reached_a_backend("10000 0\n10001 -1\nServer lane/b3 is DOWN\n10002 1003\n") == {10000, 10002}


def test_a_lane_that_did_not_take_part_has_a_dash() -> None:
    assert "| a fault | 400 | 0 (0) | - | - | - |" in report.markdown({"scenarios": {"killed": row()}})


def test_a_run_of_some_scenarios_replaces_only_their_rows() -> None:
    earlier = {"scenarios": {"b": row("old b"), "c": row("old c"), "gone": row()}}
    later = {"scenarios": {"c": row("new c", machine=MACHINE | {"date": "2026-02-02"}), "a": row("new a")}}
    data = report.merged(earlier, later, "abc")
    assert [row["title"] for row in data["scenarios"].values()] == ["new a", "old b", "new c"]
    first, second = report.origins(data["scenarios"])
    assert first.endswith("(`a`, `b`).")
    assert second.startswith("Measured 2026-02-02")


def test_rows_of_one_day_are_told_apart_by_version_and_packet_filter() -> None:
    old, new = report.origins({"a": row(balancer={"version": "0.9", "packet_filter": "iptables-legacy"}), "b": row()})
    assert "pyminuteman 0.9 with iptables-legacy" in old
    assert "pyminuteman 1.0 with nftables" in new


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"second_chance": False}, "did not have the rules"),
        ({"lanes": {"rr": figures(late_seconds=0.8)}}, "0.8 s late"),
        ({"lanes": {"rr": figures(refused(9.0))}}, "before the fault"),
    ],
)
def test_a_doubtful_run_says_so_in_the_results_and_stays_out_of_the_readme(changes: dict[str, Any], said: str) -> None:
    data = {"scenarios": whole_run() | {"killed": row(**changes)}}
    assert said in report.markdown(data)
    assert said in report.readme_doubts(data)[0]


def test_a_run_that_lacks_a_row_stays_out_of_the_readme() -> None:
    assert "`frozen` was not measured." in report.readme_doubts({"scenarios": {"killed": row()}})


def test_doubts_about_rows_that_the_readme_does_not_show_do_not_count(tmp_path: Path) -> None:
    data = {"scenarios": whole_run() | {"port-dropped": row(lanes={"rr": figures(late_seconds=0.8)})}}
    assert report.readme_doubts(data) == []
    report.save(data, tmp_path / "failures.json")
    assert (tmp_path / "failures.md").read_text().count("| 400 |") == len(SCENARIOS)


def test_the_pages_show_the_saved_run() -> None:
    data = json.loads(report.RESULTS.read_text())
    assert report.RESULTS.with_suffix(".md").read_text().endswith(report.markdown(data))
    assert report.readme_doubts(data) == []


def test_only_a_whole_run_is_saved_unasked_and_never_one_of_some_lanes() -> None:
    assert run.arguments([]).save
    assert not run.arguments(["--scenarios", "killed"]).save
    assert run.arguments(["--scenarios", "killed", "--save"]).save
    with pytest.raises(SystemExit):
        run.arguments(["--lanes", "wlc", "--save"])


def test_a_lane_that_answers_nothing_at_the_end_gets_a_warning() -> None:
    early, late = Request(1, 11.0, 11.1), Request(2, 18.0, 18.1)
    lanes = {"keepalived": figures(late, refused(19.0)), "haproxy": figures(early, refused(19.0))}
    text = report.markdown({"scenarios": {"killed": row(lanes=lanes)}})
    assert "**In `killed`, HAProxy had stopped serving" in text
    assert "keepalived had stopped" not in text


def test_a_lane_that_stops_on_a_busy_host_gets_a_warning() -> None:
    data = json.loads(busy_report.RESULTS.read_text())
    data["scenarios"]["40000"]["lanes"]["haproxy"]["frozen"] |= figures(refused(19.0))
    assert "In `frozen`, HAProxy with 40,000 entries had stopped serving" in busy_report.markdown(data)
