"""The figures of the data path: periodic work does not shift them, and shows in their spread."""

import json
import sys
from pathlib import Path

from tests.conftest import ROOT

sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks.datapath import report, run

SAMPLES = {"ipvs": [200_000] * 5, "nft-retry": [257_000, 240_000, 257_000, 239_000, 257_000]}


def test_periodic_work_in_three_of_five_batches_does_not_count() -> None:
    assert report.ratio(SAMPLES, "nft-retry", "ipvs") == "1.20"


def test_nothing_is_compared_with_a_lane_that_did_not_run() -> None:
    text = report.of_load("a load", {"nft-retry": SAMPLES["nft-retry"]})
    assert "| pyminuteman | 240.0 | 239.0 to 257.0 | - | - |" in text
    assert "| a UDP query | - | - | 200 | - | 240 | - |" in report.overview({"udp": SAMPLES})


def test_the_daemons_peak_is_shown_apart_and_a_connection_pays_only_what_is_above_idle() -> None:
    text = report.of_daemon({"0": [2_000_000] * 3, "10": [5_000_000, 5_000_000, 11_000_000]})
    assert "| 10 | 5 | 5 to 11 | 300 |" in text


def test_the_page_shows_the_saved_run() -> None:
    assert report.RESULTS.with_suffix(".md").read_text().endswith(report.markdown(json.loads(report.RESULTS.read_text())))


def test_the_page_says_what_was_measured_on(tmp_path: Path) -> None:
    machine = {"date": "2026-01-01", "cpu": "a processor", "cpus": 2, "release": "6.1", "python": "3.11", "version": "1.0"}
    data = {"rounds": 3, "machine": machine, "versions": {"Linux": "6.2"}, "rules": {"iptables-retry": "iptables-nft"}}
    report.save(data | {"seconds_in_all": 90, "samples": {"connection": SAMPLES}}, tmp_path / "datapath.json")
    page = (tmp_path / "datapath.md").read_text()
    assert "| a new connection |" in page
    assert "Linux 6.2, iptables-nft. 1.5 minutes" in page


def test_only_a_whole_run_is_saved_unasked() -> None:
    assert run.arguments([]).save
    assert not run.arguments(["--rounds", "2"]).save
    assert not run.arguments(["--lanes", "direct"]).save
    assert not run.arguments(["--only", "daemon"]).save
