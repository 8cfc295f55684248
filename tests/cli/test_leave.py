"""`minuteman leave`, with a process that listens on the socket in the daemon's place."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from pyminuteman.cli import exit_codes
from tests.cli.conftest import Console

LISTENER = """
import json, signal, socket, sys, threading

def serve():
    for one, _ in iter(server.accept, None):
        with one:
            if b" /v1/config " in one.recv(65536) and sys.argv[3] == "answers":
                body = json.dumps({"version": 1, "config": {}}).encode()
                head = b"HTTP/1.1 200 OK\\r\\nConnection: close\\r\\nContent-Type: application/json\\r\\n\
Content-Length: %d\\r\\n\\r\\n"
                one.sendall(head % len(body) + body)

signal.signal(signal.SIGUSR2, getattr(signal, sys.argv[2]))
server = socket.socket(socket.AF_UNIX)
server.bind(sys.argv[1])
server.listen()
if sys.argv[3] != "hangs":
    threading.Thread(target=serve, daemon=True).start()
print(flush=True)
sys.stdin.read()
"""


@contextmanager
def listening(path: str, on_signal: str, api: str = "answers") -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-S", "-c", LISTENER, path, on_signal, api]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        yield process


@pytest.mark.parametrize("timeout", ["60", "1000h", "inf"])
def test_leave_ends_the_daemon_with_any_timeout(cli: Console, tmp_path: Path, timeout: str) -> None:
    path = str(tmp_path / "api")
    with listening(path, "SIG_DFL") as process:
        assert "has left the cluster" in cli("leave", "--socket", path, "--timeout", timeout, group="").stderr
        assert process.poll() == -signal.SIGUSR2


def test_leave_fails_if_the_daemon_does_not_end(cli: Console, tmp_path: Path) -> None:
    path = str(tmp_path / "api")
    with listening(path, "SIG_IGN"):
        result = cli("leave", "--socket", path, "--timeout", "0.05", group="", expect=exit_codes.FAILED)
    assert "has not ended after 0.05 s" in result.stderr


@pytest.mark.parametrize("api", ["hangs", "closes"])
def test_a_process_that_does_not_say_what_it_is_gets_no_signal(
    cli: Console, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, api: str
) -> None:
    monkeypatch.setattr("pyminuteman.cli.leave._ANSWER_SECONDS", 0.2)
    path = str(tmp_path / "api")
    with listening(path, "SIG_DFL", api) as process:
        result = cli("leave", "--socket", path, group="", expect=exit_codes.UNAVAILABLE)
        assert process.poll() is None
    assert "was not asked to leave" in result.stderr
