"""The headline experiment: what is shown is what was recorded, bad results are shown, and a small run of it finishes."""

import json
import sys
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[2]
sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks import how_fast  # noqa: E402
from benchmarks.headline import costs, figures, logs, report  # noqa: E402
from benchmarks.headline.bench import measure  # noqa: E402
from benchmarks.headline.experiment import Experiment  # noqa: E402
from benchmarks.headline.kernels import Casualties  # noqa: E402
from benchmarks.headline.run import arguments, without_most_requests  # noqa: E402
from pyminuteman._system.capabilities import in_own_thread  # noqa: E402
from pyminuteman.ipvs import Destination, Service, Snapshot  # noqa: E402
from pyminuteman.testing.network_namespace import fresh_network_namespace  # noqa: E402
from pyminuteman.testing.pytest_kernel import require_guest  # noqa: E402
from tests.support.cluster.cluster_namespaces import why_no_cluster_namespaces  # noqa: E402
from tests.support.tools import needs  # noqa: E402
from tests.support.waiting import PATIENCE_SECONDS  # noqa: E402

KEPT = report.RESULTS / "headline.json"


def kept() -> Any:
    return json.loads(KEPT.read_text())


def test_the_pages_show_the_figures_of_the_saved_run() -> None:
    text = report.markdown(kept())
    assert (report.RESULTS / "headline.md").read_text().endswith(text)
    assert report.readme_doubts(kept()) == []


def test_the_saved_run_has_the_plotted_requests_and_their_figures() -> None:
    data = kept()
    for run in data["runs"]:
        if "requests" in run:
            assert figures.of_requests(run) == run["answers"]
    assert {form for form in ("daemons", "static") if figures.shown(data, form)} == {"daemons", "static"}
    assert without_most_requests(data) == data


def run(**changed: Any) -> Any:
    """One with daemons: two survivors, nothing amiss."""
    times: dict[str, Any] = {"suspected_seconds": {"0": 0.2, "1": 0.3}, "down_seconds": {"0": 0.9, "1": 0.9}}
    times |= {"weightless_seconds": {"0": 0.3, "1": 0.35}, "gone_seconds": {"0": 1.0, "1": 1.1}, "survivors": 2}
    rows = [[1.0, 1.0, 1.1, 1.2, "ok", "n0"]]
    found = {**times, "changes": {"task": [0.3], "vip": [0.4]}, "panic_seconds": 2.0, "dead": [2], "requests": rows}
    found |= {"panic_took_seconds": 0.1, **changed}
    found["answers"] = figures.of_requests(found)
    return found


def test_a_kernel_that_never_had_a_change_is_not_left_out() -> None:
    assert figures.repair([run(), run(weightless_seconds={"0": 0.3})]).weightless == (0.35, figures.NEVER)
    assert figures.changes([run(changes={"task": [0.3, None]})], "task") == [0.3, figures.NEVER]


def test_the_daemon_with_its_own_core_comes_first() -> None:
    same = {"wrongly_out": 0, "wrongly_down": 0}
    runs = [run(experiment={"form": "daemons", "nodes": 3}, **same)]
    data = {"machine": {"cpus": 2}, "load_before": 0, "runs": runs}
    assert report.readme_doubts(data) == ["No daemon with its own core was measured."]
    alone = {"experiment": {"form": "own_core", "nodes": 3}, "survivors": 1, **same}
    runs += [run(weightless_seconds={"3": seconds}, **alone) for seconds in (0.1, 0.2, 0.25)]
    first, second = how_fast.dead_host_rows(data | {"balancer": {"version": "1.0"}})
    assert first.ours == "0.2; 0 of 3 requests fail"
    assert second.ours == "0.35; 0 of 1 requests fail"
    assert "| 0.2 (0.1 - 0.25) |" in report.repairs(data).splitlines()[2]


def test_a_request_that_failed_before_the_crash_is_shown() -> None:
    one = run(requests=[[1.0, 1.0, None, 1.1, "refused", ""]], experiment={"form": "daemons", "nodes": 3})
    assert "| 3 nodes: all daemons | 1 | 1 | 1 |" in report.requests({"runs": [one]})


def test_failed_and_slow_requests_are_counted() -> None:
    rows = [[2.6, 2.6, None, 7.6, "timeout", ""], [1.9, 1.9, 1.95, 6.9, "timeout", ""], [3.2, 3.2, 3.2, 3.8, "ok", "n1"]]
    one = run(requests=rows)
    answers = one["answers"]
    assert (answers["failed"], answers["failed_begun_before_panic"], answers["failed_before_panic"]) == (2, 1, 0)
    assert (answers["last_failed_begun_seconds"], answers["last_failed_ended_seconds"]) == (0.6, 5.6)
    assert (answers["slow"], answers["after_ms"]["n"], answers["before_ms"]) == (1, 1, None)
    assert answers["outcomes"] == {"ok": 1, "timeout": 2}


def test_latency_counts_from_when_a_request_was_meant_to_begin() -> None:
    answers = run(requests=[[1.0, 1.3, 1.3, 1.4, "ok", "n0"]])["answers"]
    assert answers["before_ms"]["median"] == pytest.approx(400)
    assert answers["begun_late_ms"]["median"] == pytest.approx(300)


def test_a_response_from_a_dead_node_is_detected() -> None:
    rows = [
        [at, at, at, at + 0.1, "ok", "n2"] for at in (1.5, 2.05, 2.5)
    ]  # the second while links went down, one after the other
    assert run(requests=rows)["answers"]["answered_by_dead"] == 1


def test_an_aborted_run_is_excluded_and_reported() -> None:
    data = kept()
    broken = {"experiment": data["runs"][0]["experiment"], "error": "TimeoutError: n3"}
    more = data | {"runs": [*data["runs"], broken]}
    assert report.repairs(more) == report.repairs(data)
    assert "TimeoutError: n3" in report.markdown(more)
    assert report.readme_doubts(more)


def test_a_run_on_a_busy_machine_is_not_for_the_readme() -> None:
    assert report.readme_doubts(kept() | {"load_before": 1.5}) == ["1.5 processors were busy before the run."]


def test_each_size_has_a_row_and_saturation_is_reported() -> None:
    one = next(run for run in kept()["runs"] if run["experiment"]["form"] == "daemons")
    size = one["experiment"] | {"nodes": 3000, "tasks": 3000}
    slow = one | {"experiment": size, "gone_seconds": {}, "rest": one["rest"] | {"busy_percent": 93.0}}
    data = kept() | {"runs": [one | {"rest": one["rest"] | {"busy_percent": 20.0}}, slow]}
    few = one["experiment"]["nodes"]
    first, second = report.repairs(data).splitlines()[2:]
    assert (first.split()[1], second.split()[1]) == (str(few), "3000")
    assert "never" not in first
    assert "| never (never - never) |" in second
    assert f"20 % busy with {few} nodes, 93 % busy with 3000 nodes" in report.limit(data)
    assert "With 3000 nodes, daemons wait" in report.limit(data)


def test_a_busy_machine_is_reported() -> None:
    assert "was busy" in report.about(kept() | {"load_before": 2.0})
    assert "was busy" not in report.about(kept() | {"load_before": 0.1})


def test_the_plan_is_five_two_and_two_runs_in_turns_and_one_without_repair() -> None:
    found = arguments([]).planned
    counts = {nodes: sum(run.nodes == nodes and run.form == "daemons" for run in found) for nodes in (10, 20, 40)}
    assert counts == {10: 2, 20: 2, 40: 5}
    assert [run.nodes for run in found if run.form == "static"] == [40]
    assert len({run.seed for run in found if run.nodes == 40 and run.form == "daemons"}) == 5
    assert [run.nodes for run in found[:3]] == [10, 20, 40]
    assert [run.form for run in arguments(["--quick"]).planned] == ["own_core", "daemons", "static"]
    assert [run.nodes for run in found if run.form == "own_core"] == [40] * 5


def test_only_a_full_run_is_saved_by_default() -> None:
    saves = {words: arguments(words.split()).save for words in ("", "--quick", "--runs 1", "--nodes 10", "--runs 1 --save")}
    assert saves == {"": True, "--quick": False, "--runs 1": False, "--nodes 10": False, "--runs 1 --save": True}


@pytest.mark.parametrize("words", ["--nodes 3", "--nodes x", "--runs 0"])
def test_invalid_run_options_are_refused(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        arguments(words.split())
    assert words.split(maxsplit=1)[0] in capsys.readouterr().err


def test_an_experiment_round_trips_through_json() -> None:
    one = Experiment(nodes=40, seed=3)
    assert Experiment.of(json.loads(json.dumps(one.as_data()))) == one
    assert len(one.dead()) == 5
    assert one.tester not in one.dead()
    begins = one.begins()
    assert len(begins) == 2000
    assert begins == sorted(begins)
    assert {schedule for _, schedule in begins} == set(range(10))
    with pytest.raises(ValueError, match="evenly"):
        Experiment(nodes=3, tasks=1000)


def test_rows_of_dead_nodes_are_identified() -> None:
    rows = [Destination("10.61.0.3", 8000), Destination("10.61.0.2", 8001, weight=0), Destination("10.61.0.2", 8000, weight=10)]
    table = Snapshot.of({Service.tcp("11.0.0.1", 80): rows, Service.tcp("11.0.1.1", 80): [Destination("10.61.0.1", 8000)]})
    assert Casualties(["10.61.0.2"], 2)(table) == (1, 2, 0)
    assert Casualties(["10.61.0.3"], 3)(table) == (1, 1, 1)  # 10.61.0.2:8001 lives and has weight 0
    assert Casualties(["10.61.0.9"], 5)(table) == (0, 0, 2)


LOG = """2026-11-28 11:07:48,950 INFO sync: add 10 destinations, in 0.2 ms
2026-11-28 11:07:54,581 INFO member_suspect: n3 is suspect
2026-11-28 11:07:54,600 INFO sync: edit 25 destinations, in 0.1 ms
Traceback (most recent call last):
2026-11-28 11:07:54,700 INFO sync: add 1 service, edit 1 destination, remove 20 destinations, in 0.1 ms
2026-11-28 11:07:55,581 INFO member_down: n3 is down
"""


def test_kernel_update_times_from_the_log_are_never_too_early() -> None:
    lines = logs.lines_of(LOG)
    begin = lines[0].at
    assert [line.kind for line in lines] == ["sync", "member_suspect", "sync", "sync", "member_down"]
    assert begin % 1 == pytest.approx(0.951)
    at = {count: logs.carried_out(lines, "edit", count) for count in (1, 25, 26, 27)}
    assert at == {1: lines[2].at, 25: lines[2].at, 26: lines[3].at, 27: None}
    assert logs.carried_out(lines, "remove", 20) == lines[3].at
    told = logs.what_was_told({0: lines, 1: lines[:3], 2: []}, {"n3"}, begin)
    assert told["suspected_seconds"] == {"0": pytest.approx(5.631), "1": pytest.approx(5.631)}
    assert told["down_seconds"] == {"0": pytest.approx(6.631)}
    assert logs.what_was_told({0: lines}, {"n4"}, begin) == {
        "suspected_seconds": {},
        "wrongly_suspected": 1,
        "down_seconds": {},
        "wrongly_down": 1,
    }


def test_cpu_load_is_computed_from_ticks() -> None:
    before = costs.Processor.of("cpu  100 0 50 800 50 0 0 0 0 0")
    assert before.percent_until(costs.Processor.of("cpu  120 5 55 860 60 0 0 0 0 0")) == pytest.approx(30)
    assert before.percent_until(before) == 0


def test_process_resource_usage_is_read() -> None:
    import os  # noqa: PLC0415

    found = costs.memory(os.getpid())
    assert 0 < found["private_mb"] <= found["rss_mb"]
    assert found["pss_mb"] <= found["rss_mb"]
    assert costs.processor_seconds(os.getpid()) > 0


@needs(why_no_cluster_namespaces())
def test_a_small_run_comes_to_its_end(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("benchmarks.headline.bench.CHANGE_SECONDS", PATIENCE_SECONDS)
    require_guest(request.config)
    small = Experiment(
        nodes=4,
        tasks=40,
        calm_seconds=1.0,
        rest_seconds=1.0,
        changes=1,
        panic_seconds=1.0,
        seconds=18.0,
        pace=2.0,
        patience_seconds=3.0,
    )
    said: list[str] = []

    def run_apart() -> dict[str, Any]:
        fresh_network_namespace()
        return measure(small, said.append)

    found = in_own_thread(run_apart)
    assert len(said) == 5
    assert (len(found["dead"]), found["survivors"], len(found["requests"])) == (1, 4, 360)
    assert len(found["weightless_seconds"]) == len(found["gone_seconds"]) == 4
    answers = figures.of_requests(found)
    assert answers["failed_before_panic"] == answers["answered_by_dead"] == 0
    assert answers["outcomes"]["ok"] > 100
    assert found["rest"]["alone"]["rss_mb"] > 0
    assert None not in found["changes"]["task"] + found["changes"]["vip"]


@needs(why_no_cluster_namespaces())
def test_a_daemon_among_light_hosts_takes_out_the_dead_one(request: pytest.FixtureRequest) -> None:
    require_guest(request.config)
    small = Experiment(nodes=4, tasks=40, form="own_core", calm_seconds=1.0, panic_seconds=1.0, seconds=5.0, pace=2.0)

    def run_apart() -> dict[str, Any]:
        fresh_network_namespace()
        return measure(small, lambda _line: None)

    found = in_own_thread(run_apart)
    assert (list(found["weightless_seconds"]), found["survivors"], found["wrongly_out"]) == (["4"], 1, 0)
    assert figures.of_requests(found)["outcomes"]["ok"] > 50
