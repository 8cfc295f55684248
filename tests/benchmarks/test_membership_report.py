"""The membership benchmark's figures: what is shown is what was recorded, and bad results are not left out."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from benchmarks import how_fast

ROOT = Path(__file__).parents[2]
BENCHMARK = ROOT / "benchmarks" / "membership"


def call(code: str, given: object) -> Any:
    """Run code beside the benchmark's modules, in a process of its own.

    Their names are those of other benchmarks' modules too.
    """
    script = f"import json, sys; sys.path[:0] = {[str(BENCHMARK), str(ROOT)]}; given = json.load(sys.stdin); {code}"
    done = subprocess.run([sys.executable, "-c", script], input=json.dumps(given), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def test_the_pages_show_the_figures_of_the_saved_run() -> None:
    done = subprocess.run([sys.executable, BENCHMARK / "report.py"], capture_output=True, text=True, check=True)
    assert (BENCHMARK / "results" / "membership.md").read_text().endswith(done.stdout.strip() + "\n")


def test_the_manual_shows_the_sizes_of_the_saved_runs() -> None:
    runs = [json.loads((BENCHMARK / "results" / name).read_text()) for name in ("size.json", "scaling.json")]
    assert of_sizes("doubts", *runs) == []
    assert (BENCHMARK / "results" / "size.md").read_text().endswith(of_sizes("markdown", *runs))
    assert of_sizes("limits", *runs) in (ROOT / "docs/reference/sizing.md").read_text()


def of_sizes(function: str, *runs: object) -> Any:
    return call(f"import size_report; print(json.dumps(size_report.{function}(*given)))", runs)


def made_up_run() -> dict[str, Any]:
    suspect, down = ({"kind": kind, "outlived_cause_seconds": 0.1} for kind in ("suspect", "down"))
    peers = {
        name: {
            "title": f"{name} 1.0, defaults",
            "errors": [],
            "detection": [repetition({"a": [0.1, 0.2]}) | {"down_seconds": {"a": [0.8, 0.9]}, "missing_down": 0}],
            "at_rest": [{"sent_packets_per_second": {"mean": 10, "max": 11}}],
            "loss": [{"share": 0.1, "seconds": 20, "alarms": [suspect, suspect, down]}],
            "frozen": [{"seconds": 1.0, "of_it": [suspect]}, {"seconds": 1.0, "of_it": [suspect, down]}],
        }
        for name in ("minuteman", "serf", "memberlist")
    }
    return {"nodes": 3, "victims": 1, "machine": {"load_before": 0.0}, "peers": peers}


def test_the_readme_shows_suspicions_only_where_programs_are_told_of_them() -> None:
    rows = list(how_fast.membership_rows(made_up_run()))
    assert [row.ours for row in rows] == ["0.9; suspected after 0.2", "1 of 2"]
    assert rows[0].others == "serf 0.9, tuned memberlist 0.9"
    assert rows[0].release == "1.0"


def test_the_worst_time_is_that_of_the_slowest_repetition() -> None:
    found = made_up_run()["peers"]["minuteman"]
    quick = found["detection"][0]
    found["detection"] = [quick, quick | {"suspected_seconds": {"a": [0.1, 0.7]}}, quick]
    assert of_sizes("worst_time", found, "suspected") == "0.7"
    assert of_sizes("worst_time", found, "down") == "0.9"


def test_a_size_at_which_the_membership_went_wrong_is_not_for_the_manual() -> None:
    real = made_up_run()
    real["peers"]["minuteman"]["detection"][0] |= {"missing_down": 3, "alarms": [{"kind": "down"}]}
    missed, false_down, violation = of_sizes("doubts", real, {"1000": {"findings": ["the graph is split"]}})
    assert "3 times" in missed
    assert "Live members" in false_down
    assert "the graph is split" in violation


def test_an_aborted_or_partial_run_on_a_busy_machine_is_not_for_the_readme() -> None:
    data = made_up_run()
    data["peers"]["minuteman"]["errors"] = ["TimeoutError: n3"]
    del data["peers"]["serf"]
    data["machine"]["load_before"] = 1.5
    aborted, partial, busy = call("import report; print(json.dumps(report.readme_doubts(given)))", data)
    assert "TimeoutError: n3" in aborted
    assert "serf" in partial
    assert "busy" in busy


def kept() -> Any:
    return json.loads((BENCHMARK / "results" / "membership.json").read_text())


def repetition(suspected: dict[str, list[float]], missing: int = 0) -> dict[str, Any]:
    return {"suspected_seconds": suspected, "missing_suspected": missing}


def detection(*repetitions: dict[str, Any]) -> Any:
    code = (
        "import figures, dataclasses; "
        "print(json.dumps(dataclasses.asdict(figures.detection({'detection': given}, 'suspected'))))"
    )
    return call(code, repetitions)


def test_the_last_survivor_of_each_victim_counts_and_of_each_repetition_the_last_pair() -> None:
    found = detection(repetition({"a": [0.1, 0.4], "b": [0.2, 0.3]}), repetition({"a": [0.2, 0.2], "b": [0.1, 0.9]}))
    assert found["last"] == {"count": 4, "least": 0.2, "median": pytest.approx(0.35), "p95": 0.9, "most": 0.9}
    assert found["first"]["most"] == 0.2
    assert (found["all_pairs"]["count"], found["all_pairs"]["least"], found["missing"]) == (2, 0.4, 0)


def test_an_undetected_victim_is_excluded_from_timings_and_reported() -> None:
    found = detection(repetition({"a": [0.1, 0.4], "b": [0.2]}, missing=1))
    assert found["last"]["count"] == 1
    assert found["all_pairs"] is None
    assert found["missing"] == 1


def test_cold_starts_with_a_false_down_or_an_incomplete_view_are_counted() -> None:
    def start(*kinds: str, wrong_pairs: int = 0) -> dict[str, Any]:
        alarms = [{"kind": kind, "outlived_cause_seconds": 0.1} for kind in kinds]
        return {"alarms": alarms, "wrong_pairs": wrong_pairs, "sent_bytes_mean": 2000, "sent_bytes_max": 3000}

    starts = [start("suspect"), start("down", "down"), start(wrong_pairs=7), start("down"), start()]
    text = call("import report; print(json.dumps(report.cold_starts(given)))", {"peers": {"minuteman": {"cold_start": starts}}})
    assert text.endswith("| all nodes start at once | pyminuteman | 2 of 5 | 1 of 5 | 2.0 (3.0) |")


@pytest.mark.parametrize("blocks", [1, 3, 4])
def test_a_long_run_has_ten_cold_starts_in_any_number_of_blocks(blocks: int) -> None:
    code = (
        "import dataclasses, report, schedule; effort = dataclasses.replace(schedule.LONG, blocks=given); "
        "print(sum(1 + effort.extra_cold_starts(block) for block in range(effort.blocks)))"
    )
    assert call(code, blocks) == 10


def test_a_peer_that_stops_noticing_deaths_gets_a_warning() -> None:
    data = kept()
    data["peers"]["serf"]["detection"][0]["missing_down"] = 5
    assert "**A survivor of serf failed" in call("import report; print(json.dumps(report.markdown(given)))", data)
