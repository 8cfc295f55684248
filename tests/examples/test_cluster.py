"""The example of a cluster: its script to the end, its picture on a terminal, its words about wrong ones."""

import contextlib
import fcntl
import importlib.util
import itertools
import os
import pty
import re
import select
import signal
import socket
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from pyminuteman.membership import MemberStatus
from tests.support.waiting import PATIENCE_SECONDS

pytestmark = pytest.mark.quiet

EXAMPLE = Path(__file__).parents[2] / "examples" / "cluster.py"


def load() -> ModuleType:
    spec = importlib.util.spec_from_file_location("example_cluster", EXAMPLE)
    assert spec
    assert spec.loader
    module = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = module  # dataclasses ask for it
    spec.loader.exec_module(module)
    return module


example = load()


def run(*options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(EXAMPLE), *options]
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120, check=False)


@pytest.fixture
def port() -> str:
    """The first of ten free ports, below those that the kernel hands out. Runs side by side begin their search far apart."""
    for step in range(1000):
        first = 22000 + 10 * ((os.getpid() * 37 + step) % 1000)
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            for number, kind in itertools.product(range(first, first + 10), (socket.SOCK_STREAM, socket.SOCK_DGRAM)):
                stack.enter_context(socket.socket(type=kind)).bind(("127.0.0.1", number))
            return str(first)
    raise AssertionError("no ports are free")


class Said(example.Lines):
    def __init__(self) -> None:
        self.lines: list[str] = []

    def say(self, text: str) -> None:
        self.lines.append(text)


class WaitFor:
    """A step ``wait`` that lasts until something has been said."""

    verb = "wait"

    def __init__(self, screen: Said, words: str) -> None:
        self._screen, self._words = screen, words

    @property
    def number(self) -> float:
        return 0 if any(line.startswith(self._words) for line in self._screen.lines) else PATIENCE_SECONDS


def test_a_script_on_the_command_line_ends_by_itself(port: str) -> None:
    done = run("--nodes", "2", "--port", port, "--script", "wait 0.1, kill 1")
    assert done.returncode == 0, done
    assert re.search(r"(?s)  all 2 see all, after .*  kill n1\n", done.stdout)
    assert not running(port)


def test_a_script_from_its_first_to_its_last_step(port: str) -> None:
    cluster, screen, script = example.Cluster(5, int(port)), Said(), []
    for steps, words in (
        ("kill 3", "n3 is down: all 4"),
        ("revive 3, settle, freeze 2", "n2 is down: all 4"),
        ("thaw 2, settle, leave 1", "n1 is gone for good: all 4"),
    ):
        script += [*example.parse_script(steps, 5), WaitFor(screen, words)]
    try:
        for node in cluster.nodes:
            cluster.start(node)
        assert example.run(cluster, screen, script) == 0, screen.lines
    finally:
        cluster.close()
    said = screen.lines
    wanted = [
        "all 5 see all, after ",
        "kill n3",
        "n3 is suspect: n",
        "n3 is down: all 4 others say so",
        "revive n3",
        "n3 runs",
        "all 5 see all, after ",
        "freeze n2",
        "n2 is down: all 4 others say so",
        "thaw n2",
        "all 5 see all, after ",
        "leave n1",
        "n1 is gone for good: all 4 others say so",
    ]
    rest = iter(said)
    for words in wanted:
        assert any(line.startswith(words) for line in rest), f"{words!r} is missing in {said}"
    assert not running(port)


def test_steps() -> None:
    step = example.Step
    assert example.parse_script(" kill 1 ,wait 0.5,, settle", 3) == [step("kill", 1), step("wait", 0.5), step("settle", 0)]
    for wrong in ("kill", "kill 3", "kill -1", "kill 1.5", "kill one", "hug 1", "wait", "wait x", "settle 1", "kill 1 2"):
        with pytest.raises(
            ValueError, match="kill, freeze, thaw, leave, revive with a node from 0 to 2; wait with seconds; settle"
        ):
            example.parse_script(wrong, 3)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--script", "hug 1"], "'hug 1' is no step"),
        (["--nodes", "1", "--script", ""], "not from 2 to 200"),
        (["--nodes", "50", "--port", "65500", "--script", ""], "no room for 50 ports"),
        ([], "give --script"),
    ],
)
def test_invalid_options_are_usage_errors(options: list[str], words: str) -> None:
    done = run(*options)
    assert done.returncode == 2
    assert words in done.stderr
    assert "Traceback" not in done.stderr


def test_an_interrupted_example_stops_its_nodes(port: str) -> None:
    command = [sys.executable, str(EXAMPLE), "--nodes", "3", "--port", port, "--script", "wait 600"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        try:
            while "see all" not in process.stdout.readline():
                assert process.poll() is None
            assert len(running(port)) == 3
        finally:
            process.send_signal(signal.SIGTERM)
            process.communicate(timeout=PATIENCE_SECONDS)
    assert process.returncode == 143
    assert not running(port)


def test_keys_and_picture_on_a_terminal(port: str) -> None:
    with on_a_terminal(3, port) as seen:
        seen.press("1k")
        seen.wait("n1 is down: all 2 others say so")
        seen.wait("is gone")
        seen.press("r")
        seen.wait("n1 is alive: all 2 others say so")
        seen.press("f")
        seen.wait("freeze n1")
        seen.wait("frozen")


def test_the_picture_shows_what_a_lone_survivor_says(port: str) -> None:
    with on_a_terminal(2, port) as seen:
        seen.press("1k")
        seen.wait("1 unheard")
        seen.wait("n1 is unheard")


def test_every_status_of_a_member_can_be_shown() -> None:
    assert set(example.WORDS) == set(example.COLORS) - {"unknown"} == {status.value for status in MemberStatus}


@contextlib.contextmanager
def on_a_terminal(nodes: int, port: str) -> Iterator[Terminal]:
    """The example, once its cluster has formed. Afterwards the key q must end it and its nodes."""
    master, slave = pty.openpty()
    fcntl.ioctl(slave, termios.TIOCSWINSZ, struct.pack("HHHH", 30, 110, 0, 0))
    command = [sys.executable, str(EXAMPLE), "--nodes", str(nodes), "--port", port]
    environment = {**os.environ, "TERM": "xterm", "COLUMNS": "110", "LINES": "30"}
    with subprocess.Popen(command, stdin=slave, stdout=slave, stderr=slave, env=environment, start_new_session=True) as process:
        os.close(slave)
        try:
            seen = Terminal(master)
            seen.wait(f"all {nodes} see all")
            yield seen
            seen.press("q")
            seen.drain()
            assert process.wait(PATIENCE_SECONDS) == 0
        finally:
            process.terminate()  # it takes its nodes along
    os.close(master)
    assert not running(port)


class Terminal:
    def __init__(self, master: int) -> None:
        self.master = master
        self.text = ""

    def press(self, keys: str) -> None:
        os.write(self.master, keys.encode())

    def read(self) -> bool:
        if not select.select([self.master], [], [], 0.5)[0]:
            return True
        try:
            data = os.read(self.master, 65536)
        except OSError:  # EIO: the other end is closed
            return False
        self.text += re.sub(r"\x1b\[[0-9;?]*[a-zA-Z]", "", data.decode(errors="replace"))
        return bool(data)

    def wait(self, words: str, seconds: float = PATIENCE_SECONDS) -> None:
        """Until something is shown that was not when the last wait ended."""
        deadline = time.perf_counter() + seconds
        while words not in self.text:
            assert time.perf_counter() < deadline, self.text[-2000:]
            assert self.read(), self.text[-2000:]
        self.text = self.text.rpartition(words)[2]

    def drain(self) -> None:
        while self.read():
            pass


def running(port: str) -> list[int]:
    """Nodes of the example that was given this port."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            words = path.read_bytes().split(b"\0")
        except OSError:
            continue
        if b"members" in words and any(word.startswith(f"127.0.0.1:{port[:4]}".encode()) for word in words):
            found.append(int(path.parent.name))
    return found
