"""The figures of the data path: differences are taken round by round, and shown with their spread."""

from __future__ import annotations

import sys
from pathlib import Path

from tests.conftest import ROOT

sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks.datapath import report, run

SAMPLES = {
    "direct": {"path": [50_000, 100_000, 200_000], "daemon": [0, 0, 0]},
    "nft": {"path": [100_000, 200_000, 400_000], "daemon": [0, 0, 0]},
    "nft-retry": {"path": [101_000, 204_000, 412_000], "daemon": [0, 0, 900]},
}


def test_a_drift_of_all_lanes_does_not_widen_their_difference() -> None:
    assert report.above(SAMPLES, "nft-retry", "nft") == "+2.0 (+1.5 to +2.5)"
    assert report.above(SAMPLES, "nft", "nft-retry").startswith("-2.0")


def test_nothing_is_compared_with_a_lane_that_did_not_run() -> None:
    text = report.of_load("a load", {"nft-retry": SAMPLES["nft-retry"]})
    assert "| VIP, nftables | 204.0 (152.5 to 308.0) | 101.0 to 412.0 | - | - | 0.3 |" in text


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
