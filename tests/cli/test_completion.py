"""What shells complete: names that the daemon knows, against the real server of the API."""

import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.api.client import DaemonClient
from pyminuteman.cli import completion, main
from tests.api.double import ME, record
from tests.api.running import Running
from tests.support.waiting import PATIENCE_SECONDS, until


@pytest.fixture
def running(tmp_path: Path) -> Iterator[Running]:
    found = Running(tmp_path / "api.sock")
    yield found
    found.end()


@pytest.fixture
def complete(running: Running, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Any:
    """What bash is told; it splits words at colons, and joins them by new lines."""
    monkeypatch.setattr(completion, "_SECONDS", PATIENCE_SECONDS)

    def call(*pieces: str, shell: str = "bash") -> list[str]:
        monkeypatch.setenv("MINUTEMAN_SOCKET", str(running.path))
        monkeypatch.setenv("_MINUTEMAN_COMPLETE", f"{shell}_complete")
        monkeypatch.setenv("COMP_WORDS", ("\n" if shell == "bash" else " ").join(["minuteman", *pieces]))
        monkeypatch.setenv("COMP_CWORD", str(len(pieces)))
        with pytest.raises(SystemExit, match="0"):
            main([])
        return [line.partition(",")[2] for line in capsys.readouterr().out.splitlines() if line]

    return call


@pytest.mark.parametrize(
    ("line", "found"),
    [
        ("drain node t", ["three", "two"]),
        ("undrain node on", ["one"]),
        ("drain backend 10.0.0.1", ["10.0.0.1:8080", "10.0.0.1:9090"]),
        ("drain backend 10.0.0.1 :", ["8080", "9090"]),
        ("drain backend 10.0.0.1 : 80", ["8080"]),
        ("drain backend 10.0.0.1 : 8080 --vip tcp : //11", ["//11.0.0.1:80"]),
        ("weight 10.0.0.3", ["10.0.0.3:8080"]),
        ("backends tcp : //", ["//11.0.0.1:80", "//foo@marathon:443"]),
        ("backends 11.0", ["11.0.0.1:80"]),
        ("drain ", ["backend", "list", "node"]),
        ("mem", ["members"]),
        ("members ", ["list", "forget", "run"]),
    ],
)
def test_names_are_completed(complete: Any, line: str, found: list[str]) -> None:
    assert complete(*line.split(" ")) == found


def test_no_completions_without_a_daemon(complete: Any, running: Running) -> None:
    running.end()
    assert complete("drain", "node", "t") == []


def test_no_completions_after_a_timeout(complete: Any, running: Running, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(completion, "_SECONDS", 0.05)
    running.double.stuck = True
    assert complete("drain", "node", "t") == []


def test_completion_does_not_wait_for_a_slow_answer(complete: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The client's own timeout applies to each read, so it would not end an answer that trickles in."""
    released, asking = threading.Event(), list[threading.Thread]()

    def answer_late(*_: object) -> dict[str, Any]:
        asking.append(threading.current_thread())
        released.wait(PATIENCE_SECONDS)
        return {"members": []}

    monkeypatch.setattr(completion, "_SECONDS", 0.05)
    monkeypatch.setattr(DaemonClient, "get", answer_late)
    assert complete("drain", "node", "t") == []
    until(lambda: asking, "the daemon is asked")
    assert asking[0] is not threading.current_thread()
    assert asking[0].is_alive(), "completion ended before the answer came"
    released.set()
    asking[0].join()


def test_names_with_shell_metacharacters_are_not_completed(complete: Any, running: Running) -> None:
    running.double.seen = replace(running.double.seen, me=record(ME, "t$(reboot)", "10.0.0.1"))
    assert complete("drain", "node", "t") == ["three", "two"]
