"""The lanes of the daemon: its start, a change in a push or in a file, and how long requests wait during a large push."""

import json
import select
import socket
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from benchmarks.cycle.plan import CHANGES
from benchmarks.cycle.program import PATIENCE_SECONDS, VIP_PORT
from benchmarks.cycle.stage import Stage, unit_seconds, verify, worked_seconds
from benchmarks.scale.backends import BALANCER
from benchmarks.scale.daemon import boot_guest
from pyminuteman.api.client import DaemonClient

_REQUEST_PAUSE_SECONDS = 0.025
"""A longer pause would miss more of a wait, and a shorter one would keep the daemon from becoming idle."""


class Daemon:
    """It has a source for pushes and one for files."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._kernels = boot_guest(stage.hosts, stage.stack)
        self._files = stage.directory / "etc/vips"  # apart from the log, whose every line would wake the files' watcher
        self._files.mkdir(parents=True)
        (stage.directory / "config.toml").write_text(self._configuration())

    def start(self) -> float:
        """Return the seconds until it says that it is ready, as it would to systemd."""
        stage, path = self._stage, str(self._stage.directory / "notify.sock")
        manager = stage.stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
        manager.bind(path)

        def is_ready() -> bool:
            return bool(select.select([manager], [], [], 0)[0]) and b"READY=1" in manager.recv(4096)

        words = "run", "--config", str(stage.directory / "config.toml")
        self.process = stage.start_python("pyminuteman", *words, variables={"NOTIFY_SOCKET": path})
        began = time.perf_counter()
        stage.wait_until(self.process, is_ready, "started")
        seconds = time.perf_counter() - began
        manager.close()
        self._pusher = self.client()
        return seconds

    def client(self) -> DaemonClient:
        client = DaemonClient(self._stage.directory / "api.sock", timeout_seconds=PATIENCE_SECONDS)
        return self._stage.stack.enter_context(client)

    def push(self) -> None:
        self._pusher.push("pushes", {"vip": self._entries()})

    def write_files(self, *, per_file: int, only_first: bool = False) -> None:
        entries = self._entries()
        for first in range(0, 1 if only_first else len(entries), per_file):
            draft = self._stage.directory / "draft"
            draft.write_text("".join(f"[[vip]]\n{_as_toml(entry)}" for entry in entries[first : first + per_file]))
            draft.replace(self._files / f"{first}.toml")

    def verify(self) -> None:
        verify(self._kernels.table(BALANCER), self._stage.table)

    def _entries(self) -> list[dict[str, Any]]:
        entries = []
        for vip, backends in self._stage.table.items():
            texts = [f"{address}:{port}" for address, port in backends]
            entries.append({"listen": f"tcp://{vip}:{VIP_PORT}", "backend": texts, "second_chance": False})
        return entries

    def _configuration(self) -> str:
        directory = self._stage.directory
        settings = self._stage.settings() | {
            "node": {"bind": str(self._stage.hosts.address(BALANCER)), "state_directory": str(directory / "state")},
            "cluster": {"insecure": True},
            "api": {"socket": str(directory / "api.sock"), "group": ""},
        }
        sources = [{"name": "pushes", "place": "push:"}, {"name": "files", "place": f"file:{self._files}"}]
        return _as_toml(settings) + "".join(f"[[source]]\n{_as_toml(source)}" for source in sources)


def _as_toml(table: dict[str, Any], prefix: str = "") -> str:
    lines = []
    for key, value in table.items():
        if isinstance(value, dict):
            lines.append(_as_toml(value, f"{prefix}{key}."))
        else:
            lines.append(f"{prefix}{key} = {json.dumps(value)}\n")
    return "".join(lines)


def measure_start(stage: Stage) -> None:
    """With all VIPs in one file."""
    daemon = Daemon(stage)
    daemon.write_files(per_file=len(stage.table))
    stage.note("load_whole_ms", daemon.start() * 1e3)
    stage.note("load_whole_processor_ms", worked_seconds(daemon.process) * 1e3)
    daemon.verify()


def measure_changes(stage: Stage) -> None:
    daemon = Daemon(stage)
    daemon.start()
    load = change = daemon.push
    if stage.case.lane != "push":
        load = partial(daemon.write_files, per_file=1 if stage.case.lane == "many-files" else len(stage.table))
        change = partial(load, only_first=True)
    load()
    stage.wait_for_checks(daemon.process)
    stage.wait_until_idle(daemon.process)

    def cost_of_change() -> float:
        worked = worked_seconds(daemon.process)
        change()
        stage.wait_until_idle(daemon.process)
        return worked_seconds(daemon.process) - worked

    for at in range(CHANGES):
        stage.replace_backend(at)
        _note_in_units(stage, "change_processor", cost_of_change)
        daemon.verify()


def measure_requests(stage: Stage) -> None:
    daemon = Daemon(stage)
    daemon.start()
    client = daemon.client()

    def longest_wait() -> float:
        is_done = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            longest = pool.submit(_ask_until, client, is_done)
            try:
                daemon.push()
                stage.wait_until_idle(daemon.process)
            finally:
                is_done.set()
        return longest.result()

    _note_in_units(stage, "load_wait", longest_wait)
    stage.replace_backend(0)
    _note_in_units(stage, "change_wait", longest_wait)
    daemon.verify()


def _ask_until(client: DaemonClient, is_done: threading.Event) -> float:
    """Return the seconds that the slowest request took."""
    longest = 0.0
    while not is_done.wait(_REQUEST_PAUSE_SECONDS):
        began = time.perf_counter()
        client.text("/healthz")
        longest = max(longest, time.perf_counter() - began)
    return longest


def _note_in_units(stage: Stage, figure: str, measure: Callable[[], float]) -> None:
    before = unit_seconds()
    seconds = measure()
    unit = (before + unit_seconds()) / 2
    stage.note(f"{figure}_ms", seconds * 1e3)
    stage.note(f"{figure}_units", seconds / unit)
    stage.note("unit_ms", unit * 1e3)
