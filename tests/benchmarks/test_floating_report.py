"""The floating address in the failures benchmark: what is counted, and how it is shown and kept."""

import json
from pathlib import Path
from typing import Any

import pytest

from benchmarks.failures import floating_report, run
from benchmarks.failures.floating_faults import FAULTS
from benchmarks.failures.tally import Request, Round, holders, outage, survivors

FAULT, END = 10.0, 12.0


def saved() -> dict[str, Any]:
    return json.loads(floating_report.RESULTS.read_text())


@pytest.mark.parametrize(
    ("answers", "seconds"),
    [
        ([5.0, 9.9, 10.7, 11.2, 11.7], 0.8),  # from the last answer before the fault; an earlier gap does not count
        ([9.9, 10.1, 13.0], 1.9),  # the answers do not resume before the end
        ([], 2.0),
    ],
)
def test_the_outage_is_the_longest_time_between_answers(answers: list[float], seconds: float) -> None:
    requests = [Request(1, 4.0, at) for at in answers] + [Request(2, 10.3, 10.3, error="ECONNREFUSED")]
    assert outage(requests, FAULT, END) == seconds


def test_a_held_connection_that_hangs_has_not_survived() -> None:
    assert survivors({3: 9.8, 4: 19.2}, end=20.0) == 1


def test_a_second_holder_is_counted_even_if_it_is_gone_at_the_end() -> None:
    rounds = [Round(9.8, {"a"}), Round(10.0, {"a", "b"}), Round(10.2, {"a"})]
    assert holders(rounds, "a", FAULT) == {"hit_the_holder": True, "most_holders": 2, "last_holders": 1, "moved": True}
    assert not holders(rounds, "b", FAULT)["hit_the_holder"]
    assert not holders([rounds[0], Round(10.0, set())], "a", FAULT)["moved"]


@pytest.mark.parametrize(
    ("changes", "said"), [({"late_seconds": 0.16}, "0.16 s late"), ({"hit_the_holder": False}, "not the only holder for ours")]
)
def test_a_doubtful_run_says_so_in_the_results_and_stays_out_of_the_readme(changes: dict[str, Any], said: str) -> None:
    data = saved()
    for figures in data["scenarios"]["holder-dies"]["lanes"].values():
        figures.update(changes)
    assert said in floating_report.markdown(data)
    assert said in floating_report.readme_doubts(data)[0]


def test_the_pages_show_the_saved_run(tmp_path: Path) -> None:
    page = tmp_path / "floating.md"
    floating_report.save(saved(), page)
    assert list(saved()["scenarios"]) == list(FAULTS)
    assert page.read_text() == floating_report.PAGE.read_text()


def test_a_whole_run_has_the_scenario_and_it_can_be_saved_alone() -> None:
    assert "floating" in run.arguments([]).scenarios
    assert not run.arguments(["--faults", "holder-dies"]).save
    alone = run.arguments(["--scenarios", "floating", "--save"])
    assert (alone.scenarios, alone.faults, alone.save) == (["floating"], list(FAULTS), True)
