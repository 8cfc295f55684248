"""The figures beside kube-proxy: what is shown is what was recorded, and a bad ratio is shown like a good one."""

import json
import sys

from tests.conftest import ROOT

sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks.kubernetes import report

RESULTS = ROOT / "benchmarks/kubernetes/results/kubernetes.json"


def test_the_page_has_the_figures_that_were_recorded() -> None:
    assert report.markdown(json.loads(RESULTS.read_text())).strip() in report.PAGE.read_text()


def test_ratios_are_of_medians_and_may_be_bad() -> None:
    data = json.loads(RESULTS.read_text())
    life = {"written_ms": [1.0], "processes": [0]}
    data["lives"] = [
        {"who": "ours", "start_s": 4.0, "changes_ms": [10.0, 30.0, 20.0], **life},
        {"who": "kube-proxy", "start_s": 2.0, "changes_ms": [10.0], **life},
    ]
    assert "| **kube-proxy's time divided by ours** | **0.5** | **0.5** |" in report.markdown(data)
