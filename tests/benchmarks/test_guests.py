"""A benchmark whose guest fails shows the guest's console, even if its command has said something too."""

import subprocess
import sys
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from benchmarks.datapath import run as datapath
from benchmarks.failures import run as failures
from benchmarks.headline import kernels
from benchmarks.kubernetes import run as kubernetes
from benchmarks.sources import containers, watching
from pyminuteman.testing.guest import DIED, AnyGuest
from tests.conftest import ROOT

STARTS = {
    "containers": lambda: containers.restart(1, "bridge"),
    "datapath": lambda: datapath.in_guest("daemon", timeout_seconds=1),
    "failures": lambda: failures.measure(1, "inside"),
    "kubernetes": lambda: kubernetes.measure(kubernetes.Plan(1, 1, 1, 1)),
    "sources": lambda: watching.on_the_kernel([], print),
}


@pytest.fixture(autouse=True)
def guests_panic(monkeypatch):
    def panic(guest, _out, err=len):
        guest.console.extend(b"Kernel panic")
        err(b"some progress")
        return DIED

    monkeypatch.setattr(AnyGuest, "run", panic)


@pytest.mark.parametrize("name", STARTS)
def test_the_error_has_the_console_and_the_status(name, monkeypatch, tmp_path):
    monkeypatch.setattr(datapath, "compiled_traffic", bytes)
    monkeypatch.setattr(failures, "balancer_in_guest", dict)
    monkeypatch.setattr(kubernetes, "programs", lambda: tmp_path)
    monkeypatch.setattr(watching, "why_no_host_ipvs", lambda: "no IPVS")
    with pytest.raises((RuntimeError, SystemExit), match=r"(?s)Kernel panic.*status 125"):
        STARTS[name]()


def test_the_guest_that_daemons_share_shows_its_console(monkeypatch, capsys):
    for name in ("run_lines", "take_realtime_priority", "thread_inside"):
        monkeypatch.setattr(kernels, name, lambda *_, **__: nullcontext())
    with pytest.raises(RuntimeError, match="ended early"), kernels.booted(SimpleNamespace(hub="hub"), "module", None):
        pass
    assert "Kernel panic" in capsys.readouterr().err


def test_the_benchmark_of_tables_shows_its_console():
    """It runs in its own process, because it imports its neighbours by their bare names."""
    script = """
import argparse, reconcile
reconcile.why_no_host_ipvs = lambda: "no IPVS"
reconcile.Guest.run = lambda guest, out: guest.console.extend(b"Kernel panic") or 125
reconcile.measure(argparse.Namespace(peers="", workloads="", repeat=1, budget=1, quick=True), "limit.c")
"""
    command = [sys.executable, "-c", script]
    done = subprocess.run(command, cwd=ROOT / "benchmarks", capture_output=True, text=True, check=False, timeout=60)
    assert "Kernel panic\nThe guest ended with status 125" in done.stderr
