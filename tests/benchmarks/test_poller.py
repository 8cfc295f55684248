"""Whoever measures changes is told of each, and when it was."""

import subprocess
import sys
import time

import pytest

from pyminuteman.ipvs import Destination, IPVSTable, Scope, Service
from tests.conftest import ROOT

sys.path.insert(0, str(ROOT))  # benchmarks are no part of what is installed

from benchmarks.poller import Poller

WEB = Service.tcp("11.0.0.1", 80)


@pytest.mark.kernel
def test_the_poller_reports_weight_changes_and_usable_backends() -> None:
    with IPVSTable(scope=Scope.everything()) as table, Poller("11.0.0.1", 80, "10.0.0.5") as poller:
        for weight, for_ready in ((1, None), (2, None), (0, False), (3, True), (None, False), (4, None)):
            poller.look(for_ready=for_ready)
            time.sleep(0.1)  # time for a wrong report to come too early; a correct one needs no wait
            began = time.perf_counter()
            table.converge({WEB: [] if weight is None else [Destination("10.0.0.5", 8080, weight=weight)]})
            assert began < poller.seen() < time.perf_counter()
        table.converge({})


def test_a_change_that_never_comes_ends_the_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    silent = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    monkeypatch.setattr(subprocess, "Popen", lambda *_, **__: silent)
    monkeypatch.setattr("benchmarks.poller.PATIENCE_SECONDS", 0)
    with Poller("11.0.0.1", 80, "10.0.0.1") as poller, pytest.raises(TimeoutError, match="stopped working"):
        poller.seen()
