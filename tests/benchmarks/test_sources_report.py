"""The figures of the sources' benchmark: what is shown is what was recorded, and what it feeds to readers is whole."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks.sources import containers, documents, inside, parsing, report  # noqa: E402
from benchmarks.sources.spread import spread  # noqa: E402

RESULTS = ROOT / "benchmarks" / "sources" / "results"


def kept() -> Any:
    return json.loads((RESULTS / "sources.json").read_text())


def test_the_pages_show_the_figures_of_the_saved_run() -> None:
    text = report.markdown(kept())
    assert (RESULTS / "sources.md").read_text().endswith(text)


def test_the_page_shows_how_soon_kernels_knew_of_containers() -> None:
    data = json.loads(containers.RESULTS.read_text())
    assert containers.PAGE.read_text().endswith(containers.markdown(data))
    assert all(len(values) >= 30 for values in data["seconds"].values())


def test_the_saved_run_is_complete() -> None:
    data = kept()
    assert data["parsing"].keys() == parsing.INPUTS.keys()
    assert all(found["whole_ms"]["n"] >= 7 for found in data["parsing"].values())
    assert all(len(run["written_ms"]) >= 30 for run in data["kernel"]["runs"])
    timed = {(run["run"]["source"], run["run"]["backends"]) for run in data["kernel"]["runs"] if not run["run"]["marked"]}
    assert timed >= {("etcd", 1), ("etcd", 1000), ("file", 1), ("file", 1000)}


def test_a_busy_machine_is_reported() -> None:
    data = kept()
    assert "was busy" in report.about(data | {"load_before": 2.0})
    assert "was busy" not in report.about(data | {"load_before": 0.1})


def test_unexpected_process_output_is_reported() -> None:
    usual = (
        "scope: x\nthe table is as desired: 1 service\nedit 1 destination: 1 of 1 operations done in 0.1 ms\nended; it stays\n"
    )
    assert inside.remarks(usual + "etcd:x: no answer in time\n") == ["etcd:x: no answer in time"]
    data = kept()
    data["kernel"]["runs"][0]["said"] = ["no answer in time"]
    assert "no answer in time" in report.markdown(data)


def test_percentiles_are_values_that_were_measured() -> None:
    found = spread([float(value) for value in range(1, 101)])
    assert (found["least"], found["median"], found["p95"], found["most"]) == (1, 50.5, 95, 100)
    assert spread([3.0])["p95"] == 3.0
    with pytest.raises(ValueError, match="nothing was measured"):
        spread([])


def test_timestamps_are_attributed_to_their_change() -> None:
    notes = [("event", 1.001), ("state", 1.002), ("state", 1.003), ("event", 2.005), ("woken", 2.004), ("woken", 2.006)]
    found = inside.parts([1.0, 2.0], notes)
    assert found == {"event": [1.0, 5.0], "state": [2.0], "woken": [6.0]}


@pytest.mark.parametrize("name", ["mesos-agent", "json"])
def test_inputs_are_read_whole(name: str) -> None:
    one = parsing.INPUTS[name]
    vips = one.extract(one.decode(one.make()))
    assert (len(vips), sum(len(vip.backends) for vip in vips)) == (one.vips, one.backends)


def test_an_agent_runs_its_own_tasks() -> None:
    (framework,) = json.loads(documents.mesos_agent_state())["frameworks"]
    assert {task["slave_id"] for executor in framework["executors"] for task in executor["tasks"]} == {documents.agent_id(0)}
