"""The days on which nothing is broken in the failures benchmark: what is counted, and how it is shown and kept."""

import json
from pathlib import Path
from typing import Any

import pytest

from benchmarks.failures import calm_days, calm_days_report, run
from benchmarks.failures.days import DAYS
from benchmarks.failures.tally import Request, tally
from tests.conftest import ROOT

MACHINE = {"date": "2026-01-01", "cpu": "a processor", "cpus": 2, "release": "6.1", "python": "3.11"}


def figures(*errors: str | None, held_cut: int = 0) -> dict[str, Any]:
    return tally([Request(1, 11, 11, error=error) for error in errors], 10, 20) | {"held_cut": held_cut, "late_seconds": 0}


def row(**lanes: dict[str, Any]) -> dict[str, Any]:
    about = {
        "title": "a day",
        "seconds": 10,
        "held": 20,
        "second_chance": True,
        "machine": MACHINE,
        "balancer": {"version": "1.0", "packet_filter": "nftables"},
        "versions": {},
    }
    return about | {"lanes": dict.fromkeys(("defaults", "strict", "plain"), figures(None)) | lanes}


def test_a_cell_tells_refusals_and_cuts_from_timeouts() -> None:
    found = figures(None, "timeout", "ECONNREFUSED", "ECONNRESET", "closed", held_cut=4)
    assert calm_days_report.cell(found) == "8 (1, 6)"


def test_the_page_names_the_rows_in_which_the_defaults_are_worse_than_plain_ipvs() -> None:
    rows = {"even": row(defaults=figures("timeout"), plain=figures("timeout"), strict=figures(held_cut=9))}
    assert "In no row" in calm_days_report.markdown({"scenarios": rows})
    rows["worse"] = row(defaults=figures("timeout", held_cut=2), plain=figures("timeout"))
    assert "than with plain IPVS in `worse` (by 2)." in calm_days_report.markdown({"scenarios": rows})


def test_the_page_says_how_many_backends_stayed_in_use_where_that_was_watched() -> None:
    text = calm_days_report.markdown({"scenarios": {"pause": row(), "polls": row() | {"fewest_in_use": 3}}})
    assert "In `polls`, our defaults kept at least 3 of the 4 backends in use." in text
    assert "In `pause`" not in text


def test_the_readme_describes_every_day() -> None:
    readme = (ROOT / "benchmarks/failures/README.md").read_text()
    assert [name for name in DAYS if f"| `{name}` |" not in readme] == []


def test_the_strict_lane_has_the_settings_of_the_postgresql_guide() -> None:
    assert "\n".join(calm_days.STRICT_SETTINGS) in (ROOT / "docs/how-to/postgresql.md").read_text()


def test_a_day_whose_guest_ends_early_keeps_its_saved_row(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def measure(_seconds: float, _module: str, name: str) -> dict[str, Any]:
        if name == "far":
            raise RuntimeError("the guest ended")
        return row() | {"title": "new"}

    results, pages = tmp_path / "calm_days.json", []
    results.write_text(json.dumps({"scenarios": {"pause": row(), "far": row()}}))
    monkeypatch.setattr(run, "measure", measure)
    monkeypatch.setattr(calm_days_report, "RESULTS", results)
    monkeypatch.setattr(calm_days_report, "save", pages.append)
    assert not run.measure_table("calm_days", calm_days_report, run.DAYS, ["pause", "far"], save=True)
    assert pages == [json.loads(results.read_text())]
    assert [row["title"] for row in pages[0]["scenarios"].values()] == ["new", "a day"]


def test_the_page_shows_the_saved_run(tmp_path: Path) -> None:
    page = tmp_path / "calm_days.md"
    calm_days_report.save(json.loads(calm_days_report.RESULTS.read_text()), page)
    assert page.read_text() == calm_days_report.PAGE.read_text()


def test_a_whole_run_has_the_table_and_it_can_be_saved_alone() -> None:
    assert "calm-days" in run.arguments([]).scenarios
    assert not run.arguments(["--days", "far"]).save
    alone = run.arguments(["--scenarios", "calm-days", "--save"])
    assert (alone.scenarios, alone.days, alone.save) == (["calm-days"], list(DAYS), True)
