"""The benchmark of a node's load, restart and change: its plan, its check of the kernel, and its report."""

import json
import math
from dataclasses import asdict
from typing import Any

import pytest

from benchmarks.cycle import report, run
from benchmarks.cycle.plan import FULL, LANES, QUICK
from benchmarks.cycle.stage import verify
from benchmarks.machine import machine
from benchmarks.scale.plan import table_of
from pyminuteman import Destination, IPVSTable, Scope, Service
from pyminuteman.testing.fake_kernel import FakeKernel


def full_run() -> dict[str, Any]:
    """Each lane needs 1 ms and 5 kB for a backend."""
    runs = []
    for case in FULL:
        figures = {"load_whole_ms": [case.size], "resident_mb": [60 + case.size * 0.005]}
        runs.append(asdict(case) | {"figures": figures})
    return {
        "machine": machine(),
        "load_before": 0,
        "versions": {"haproxy": "2.6.12"},
        "start_limit_seconds": 30,
        "seconds_in_all": 400,
        "runs": runs,
    }


def test_both_plans_have_every_lane() -> None:
    assert {case.lane for case in FULL} == {case.lane for case in QUICK} == set(LANES) == set(run.MEASURE)


def test_only_a_full_run_of_this_checkout_is_saved(tmp_path) -> None:
    (tmp_path / ".venv/bin").mkdir(parents=True)
    (tmp_path / ".venv/bin/python").touch()
    assert run.arguments([]).save
    for words in (["--quick"], ["--no-save"], ["--lanes", "node"], ["--sizes", "10000"], ["--checkout", str(tmp_path)]):
        assert not run.arguments(words).save


def test_a_backend_that_the_kernel_lacks_is_noticed() -> None:
    table = table_of([8000] * 2)
    [(vip, backends)] = table.items()
    kernel = FakeKernel()
    with IPVSTable(scope=Scope.everything(), backend=kernel) as writer:
        writer.converge({Service.tcp(vip, 80): [Destination(*backends[0]), Destination(*backends[1], weight=0)]})
        verify(kernel.read(), {vip: backends[:1]})
        with pytest.raises(RuntimeError, match="differ in 1 rows"):
            verify(kernel.read(), table)


def test_a_figure_is_the_median_of_its_rounds() -> None:
    data = full_run()
    rounds = [found for found in data["runs"] if (found["lane"], found["size"]) == ("node", 10_000)]
    for found, milliseconds in zip(rounds, (900, 100, 200), strict=True):
        found["figures"]["load_ms"] = [milliseconds]
    assert "| node: first load | - | - | 200 | - |" in report.markdown(data)


def test_a_change_has_its_mean_beside_its_median() -> None:
    data = full_run()
    data["runs"][0]["figures"]["change_ms"] = [10, 10, 70]
    assert "| node: one change | 10 (30) |" in report.markdown(data)


def test_the_memory_of_a_backend_leaves_out_that_of_the_program() -> None:
    assert "| node | - | 5 | 5 | 5 |" in report.markdown(full_run())


def test_a_peer_that_has_not_started_shows_the_limit() -> None:
    data = full_run()
    data["runs"][-1]["figures"] = {"load_whole_ms": [math.inf]}
    assert "| 10,000 | over 30,000 |" in report.markdown(data)


def test_the_page_names_a_case_that_failed(tmp_path) -> None:
    data = full_run()
    data["runs"][0].update(figures={}, error="TimeoutError: it has not started")
    report.save(data, tmp_path / "cycle.json")
    assert "`node` with 10 backends failed. TimeoutError" in (tmp_path / "cycle.md").read_text()


@pytest.mark.skipif(not report.RESULTS.exists(), reason="no run is saved; `make bench-cycle` saves one")
def test_the_pages_show_the_saved_run() -> None:
    saved = json.loads(report.RESULTS.read_text())
    assert report.RESULTS.with_suffix(".md").read_text().endswith(report.markdown(saved))
    assert report.errors(saved) == []
