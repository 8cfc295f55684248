"""`minuteman leave`, with a process that listens on the socket and ends on the signal as the daemon does."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.cli.conftest import Console

LISTENER = """
import socket, sys, time
server = socket.socket(socket.AF_UNIX)
server.bind(sys.argv[1])
server.listen()
print(flush=True)
time.sleep(60)
"""


@pytest.mark.parametrize("timeout", ["30", "1000h", "inf"])
def test_leave_waits_for_the_daemon_with_any_timeout(cli: Console, tmp_path: Path, timeout: str) -> None:
    path = str(tmp_path / "api")
    with subprocess.Popen([sys.executable, "-S", "-c", LISTENER, path], stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        assert "has left the cluster" in cli("leave", "--socket", path, "--timeout", timeout, group="").stderr
        assert process.poll() == -signal.SIGUSR2
