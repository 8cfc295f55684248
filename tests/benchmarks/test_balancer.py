"""A benchmark in a guest measures nftables or nothing."""

from types import SimpleNamespace

import pytest

from benchmarks import balancer
from pyminuteman import __version__


def ask_guest(monkeypatch: pytest.MonkeyPatch, returncode: int, stderr: bytes) -> dict[str, str]:
    monkeypatch.setattr(balancer, "available", lambda: None)
    done = SimpleNamespace(returncode=returncode, stderr=stderr, console="a kernel message")
    monkeypatch.setattr(balancer, "run_in_guest", lambda *_, **__: done)
    return balancer.balancer_in_guest.__wrapped__()


def test_the_version_and_the_packet_filter_are_recorded(monkeypatch: pytest.MonkeyPatch) -> None:
    assert balancer.described(ask_guest(monkeypatch, 0, b"")) == f"pyminuteman {__version__} with nftables"


def test_a_guest_without_nftables_is_refused_with_the_fix_and_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(SystemExit, match=r"(?s)tools/install\.sh bench.*a kernel message.*Operation not supported"):
        ask_guest(monkeypatch, 1, b"Operation not supported")
