"""A real etcd for tests: one or more members on free loopback ports, with their data in a given directory.

Every wait has a deadline, and a timeout quotes etcd's log. The processes end with the context, and with the thread that
launched them (``setpriv --pdeathsig``), so that a test run that is killed leaves none: launch them from the main thread.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import time
import urllib.error
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from pyminuteman.testing.processes import wait_or_kill

_READY_SECONDS: Final = 120.0
_STOP_SECONDS: Final = 5.0
_PAUSE_SECONDS: Final = 60.0
_TRIES: Final = 5
"""Ports are free when they are chosen; another process may bind one before etcd does."""
_LOG_TAIL_CHARS: Final = 2000


class EtcdStartError(Exception):
    """The etcd did not start, or did not get ready in time; the message ends with its log."""


@dataclass(frozen=True, slots=True)
class EtcdTLS:
    """PEM files for the client port. Clients must present a certificate from the same CA."""

    ca_file: Path
    certificate_file: Path
    key_file: Path


def why_no_etcd() -> str | None:
    """None when an etcd can be started, else the reason."""
    return None if shutil.which("etcd") else "there is no etcd here (Debian: etcd-server)"


class EtcdMember:
    """One process of a cluster, with methods to inject faults."""

    def __init__(
        self, name: str, directory: Path, ports: tuple[int, int, int], tls: EtcdTLS | None, extra: tuple[str, ...]
    ) -> None:
        self.name = name
        self.data = directory / name
        self.log = directory / f"{name}.log"
        self.client_port, self.peer_port, self._metrics_port = ports
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.client_port}"
        self.peer_url = f"http://127.0.0.1:{self.peer_port}"
        self._tls = tls
        self._extra = extra
        self._process: subprocess.Popen[bytes] | None = None
        self.initial_cluster = ""

    @property
    def is_running(self) -> bool:
        """Whether its process exists; it may be paused."""
        return self._process is not None and self._process.poll() is None

    def launch(self) -> None:
        """Start the process, with its existing data; a running one is left alone."""
        if self.is_running:
            return
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                self._command(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                env={name: value for name, value in os.environ.items() if not name.startswith("ETCD")},
            )

    def wait_ready(self, seconds: float = _READY_SECONDS) -> None:
        """Wait until it is healthy, which requires a leader; EtcdStartError if it exits or times out."""
        deadline = time.monotonic() + seconds  # noqa: TID251 - a driver
        while time.monotonic() < deadline:  # noqa: TID251
            if not self.is_running:
                raise EtcdStartError(f"{self.name} has ended: {self._log_tail()}")
            if self._is_healthy():
                return
            time.sleep(0.02)
        raise EtcdStartError(f"{self.name} is not healthy after {seconds:g} s: {self._log_tail()}")

    def start(self) -> None:
        self.launch()
        self.wait_ready()

    def kill(self) -> None:
        """SIGKILL; returns when it is gone. Its data stays."""
        self._end(signal.SIGKILL)

    def stop(self) -> None:
        """SIGTERM; returns when it is gone. Its data stays."""
        self._end(signal.SIGTERM)

    def pause(self) -> None:
        """SIGSTOP; returns when all of its threads have stopped. Connections stay open, and nothing answers.

        Raises:
            TimeoutError: A thread is still running after a minute.
        """
        self._signal(signal.SIGSTOP)
        deadline = time.monotonic() + _PAUSE_SECONDS  # noqa: TID251 - a driver
        while self._process is not None and self._process.poll() is None and not _is_stopped(self._process.pid):
            if time.monotonic() > deadline:  # noqa: TID251
                raise TimeoutError(f"{self.name} is still running after SIGSTOP")
            time.sleep(0.001)

    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    def wipe(self) -> None:
        assert not self.is_running
        shutil.rmtree(self.data)

    def _end(self, number: signal.Signals) -> None:
        if self._process is None:
            return
        self._signal(number)
        if number is not signal.SIGKILL:
            self._signal(signal.SIGCONT)
        wait_or_kill(self._process, _STOP_SECONDS)
        self._process = None

    def _signal(self, number: signal.Signals) -> None:
        if self._process is not None and self._process.poll() is None:
            self._process.send_signal(number)

    def _command(self) -> list[str]:
        command = ["etcd", "--name", self.name, "--data-dir", str(self.data), "--logger", "zap", "--log-level", "warn"]
        command += ["--listen-client-urls", self.url, "--advertise-client-urls", self.url]
        command += ["--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url]
        command += ["--listen-metrics-urls", f"http://127.0.0.1:{self._metrics_port}"]
        command += ["--initial-cluster", self.initial_cluster, "--initial-cluster-token", "tests"]
        if self._tls is not None:
            command += ["--cert-file", str(self._tls.certificate_file), "--key-file", str(self._tls.key_file)]
            command += ["--trusted-ca-file", str(self._tls.ca_file), "--client-cert-auth"]
        command += self._extra
        setpriv = shutil.which("setpriv")
        return [setpriv, "--pdeathsig", "KILL", *command] if setpriv else command

    def _is_healthy(self) -> bool:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{self._metrics_port}/health", timeout=1) as answer:
                return bool(json.load(answer).get("health") == "true")
        except urllib.error.HTTPError as error:
            error.close()  # it is also the response
            return False
        except OSError, ValueError:
            return False

    def _log_tail(self) -> str:
        return self.log.read_text(errors="replace")[-_LOG_TAIL_CHARS:].strip() if self.log.exists() else ""


class EtcdCluster:
    """An etcd cluster, healthy on entering the context.

    Kill a sole member for an outage, or two of three to lose the leader.
    """

    def __init__(self, directory: Path, size: int = 1, *, tls: EtcdTLS | None = None, extra: tuple[str, ...] = ()) -> None:
        """``directory`` must exist; ``extra`` are command-line options for etcd."""
        self._directory = directory
        self._size = size
        self._tls = tls
        self._extra = extra
        self.members: list[EtcdMember] = []

    @property
    def urls(self) -> list[str]:
        return [member.url for member in self.members]

    def __enter__(self) -> Self:
        for attempt in range(1, _TRIES + 1):
            self._create_members()
            try:
                for member in self.members:
                    member.launch()
                for member in self.members:
                    member.wait_ready()
            except BaseException as error:
                self._end()
                if attempt == _TRIES or not isinstance(error, EtcdStartError) or "address already in use" not in str(error):
                    raise
            else:
                return self
        raise AssertionError

    def __exit__(self, *_error: object) -> None:
        self._end()

    def _end(self) -> None:
        for member in self.members:
            member.kill()

    def _create_members(self) -> None:
        ports = free_ports(3 * self._size)
        self.members = [
            EtcdMember(f"m{at}", self._directory, (ports.pop(), ports.pop(), ports.pop()), self._tls, self._extra)
            for at in range(self._size)
        ]
        for member in self.members:
            shutil.rmtree(member.data, ignore_errors=True)
            member.initial_cluster = ",".join(f"{peer.name}={peer.peer_url}" for peer in self.members)


def free_ports(count: int) -> list[int]:
    """Distinct loopback ports that are currently free."""
    held = [socket.socket() for _ in range(count)]
    try:
        for sock in held:
            sock.bind(("127.0.0.1", 0))
        return [int(sock.getsockname()[1]) for sock in held]
    finally:
        for sock in held:
            sock.close()


def _is_stopped(pid: int) -> bool:
    """Whether all threads have stopped. They stop one by one, and one that still runs may answer, or start another."""
    tasks = Path(f"/proc/{pid}/task")
    try:
        before = {task.name for task in tasks.iterdir()}
        states = {(tasks / task / "stat").read_text().rpartition(")")[2].split()[0] for task in before}
        return states == {"T"} and before == {task.name for task in tasks.iterdir()}
    except FileNotFoundError, ProcessLookupError:  # a thread has ended meanwhile
        return False
