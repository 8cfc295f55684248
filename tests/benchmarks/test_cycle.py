"""The benchmark of the whole cycle runs, notices a kernel that lacks a change, and shows what it has recorded."""

from __future__ import annotations

import json
import sys
from pathlib import Path

import pytest

from benchmarks.cycle import program, report, run


@pytest.mark.parametrize("name", program.PROGRAMS)
def test_each_program_measures_its_rows(name: str) -> None:
    found = run.measure(Path(sys.executable), name, "fake", 30, 1)
    steps = [step for owner, step in report.TIMES if owner == name]
    assert {len(found["ms"][step]) for step in steps} == {1}
    assert found["peak_mb"] > 1
    assert sys.prefix not in json.dumps(found)


def test_a_change_that_the_kernel_lacks_is_noticed() -> None:
    trial = program.Trial("fake", 30, 1)
    program.converge(trial, cached=False)
    trial.document[-1]["backends"].pop()
    with pytest.raises(RuntimeError, match="differ"):
        trial.finish()
    trial.changing["weight"] = 7
    with pytest.raises(RuntimeError, match="differ"):
        trial.verify()


def test_a_cell_has_the_minimum_of_each_checkout() -> None:
    ours, other = {"ms": {"weight": [9, 4, 5]}}, {"ms": {"weight": [70, 80, 60]}}
    assert report.cell([ours], "weight") == "4"
    assert report.cell([ours, other], "weight") == "4 (60)"


def test_the_page_shows_the_saved_run() -> None:
    saved = json.loads(report.RESULTS.read_text())
    assert report.RESULTS.with_suffix(".md").read_text().endswith(report.markdown(saved))
