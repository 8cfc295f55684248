"""The report on large clusters shows what was recorded, and hides neither a long block nor an event without effect."""

import json
from typing import Any

import pytest

from benchmarks.large import report
from benchmarks.large.events import EVENTS
from benchmarks.large.shapes import DEFAULT_SHAPES


@pytest.fixture
def data() -> Any:
    return json.loads(report.RESULTS.read_text())


def test_the_page_has_the_figures_that_were_recorded(data: Any) -> None:
    assert report.markdown(data) in report.RESULTS.with_suffix(".md").read_text()


def test_the_recorded_run_is_complete(data: Any) -> None:
    assert {run["shape"] for run in data["runs"]} >= set(DEFAULT_SHAPES)
    assert all(list(run["events"]) == list(EVENTS) == list(report.TITLES) for run in data["runs"])
    assert not report.problems(data["runs"])


def test_a_long_block_is_named_with_its_task(data: Any) -> None:
    data["runs"][0]["events"]["split"] |= {"block_seconds": 7.0, "block_task": "refresh"}
    text = report.markdown(data)
    assert "| a split into halves | 7,000 |" in text
    assert "**Blocked for too long**: `own-100`, a split into halves, in `refresh`." in text


def test_an_event_without_effect_has_a_reason_and_no_figures(data: Any) -> None:
    del data["runs"][0]["events"]["drain"]
    data["runs"][0] |= {"failed": "drain", "error": "The daemon does not answer."}
    text = report.markdown(data)
    assert "| a drain | - |" in text
    assert "**Not measured**: `own-100`, a drain. The daemon does not answer." in text
