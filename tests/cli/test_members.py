"""``minuteman members run``: real processes on the loopback."""

import fcntl
import json
import os
import re
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from pyminuteman.membership import Key, save_key_file
from tests.support.members import COMMAND, NodeProcess
from tests.support.tools import needs, root
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.concurrent

Start = Callable[..., NodeProcess]

PATIENT_MAIN = f"""
import dataclasses, sys
from pyminuteman.cli import main
from pyminuteman.membership import MembershipConfig
names = ("timeout_min_seconds", "timeout_max_seconds", "timeout_stretched_max_seconds", "stall_seconds")
config = dataclasses.replace(MembershipConfig(), **dict.fromkeys(names, {PATIENCE_SECONDS}))
MembershipConfig.profile = lambda name: config
sys.exit(main())
"""


def patient(command: list[str], **more: Any) -> subprocess.Popen[str]:
    """Start the command with timeouts so long that a node which a busy machine stalls is not suspected."""
    return subprocess.Popen([sys.executable, "-c", PATIENT_MAIN, *command[command.index("members") :]], **more)


@pytest.fixture
def start() -> Iterator[Start]:
    started: list[NodeProcess] = []

    def make(*options: str, contact: NodeProcess | None = None, usual_timeouts: bool = False, **more: Any) -> NodeProcess:
        contacts = [] if contact is None else ["--contact", contact.me["address"]]
        started.append(
            NodeProcess(["--bind", "127.0.0.1:0", *contacts, *options], subprocess.Popen if usual_timeouts else patient, **more)
        )
        return started[-1]

    yield make
    for node in started:
        node.kill()


def run(*options: str, **more: Any) -> subprocess.CompletedProcess[str]:
    return subprocess.run([*COMMAND, *options], capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False, **more)


def rss_mb(node: NodeProcess) -> float:
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    found = re.search(r"VmRSS:\s+(\d+) kB", status)
    assert found
    return int(found[1]) / 1024


def test_a_node_prints_its_own_up_event_and_its_state(start: Start) -> None:
    before = time.time_ns()
    one = start("--name", "one")
    assert list(one.me) == ["time_ns", "event", "node", "name", "address"]
    assert before < one.me["time_ns"] < time.time_ns()
    assert one.me["name"] == "one"
    assert re.fullmatch(r"127\.0\.0\.1:\d+", one.me["address"])
    two = start("--name", "two", "--tag", "zone=east", "--address", "10.0.0.7", contact=one)
    up = one.wait_event("up", two.id)
    assert (up["name"], up["address"]) == ("two", two.me["address"])
    two.wait_event("up", one.id)
    state = one.wait_state(lambda state: state["active_view"])
    assert state["active_view"] == [two.id]
    assert state["passive_view"] == []
    assert state["members"] == {
        node.id: {"name": name, "status": "alive", "address": node.me["address"]} for node, name in ((one, "one"), (two, "two"))
    }
    assert state["metrics"]["members_alive"] == 1
    assert state["metrics"]["internal_faults_total"] == 0
    two.end()
    one.wait_event("left", two.id)
    assert not [event for event in one.events if event["event"] in {"suspect", "down"}]
    one.end(signal.SIGINT)
    assert one.talk == two.talk == ""


@pytest.mark.quiet
def test_a_killed_node_is_suspect_then_down(start: Start) -> None:
    one = start("--name", "one", usual_timeouts=True)
    two, three = (start("--name", name, contact=one, usual_timeouts=True) for name in ("two", "three"))
    for node in (one, two):
        node.wait_members(3)
    three.process.kill()
    for node in (one, two):
        node.wait_event("suspect", three.id)
        node.wait_event("down", three.id)
    one.wait_state(lambda state: state["members"][three.id]["status"] == "down")


def test_two_nodes_with_one_name(start: Start) -> None:
    one = start("--name", "twin")
    two = start("--name", "twin", contact=one)
    conflict = one.wait_for(lambda event: event["event"] == "conflict", "conflict")
    assert {conflict["node"], conflict["other"]} == {one.id, two.id}
    assert "twin" in conflict["reason"]


def test_members_run_text_output(start: Start) -> None:
    one = start("--name", "one")
    command = [sys.executable, "-m", "pyminuteman", "members", "run", "--name", "two", "--bind", "127.0.0.1:0"]
    with subprocess.Popen(
        [*command, "--contact", one.me["address"]], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(2)]
        process.terminate()
        _, talk = process.communicate(timeout=PATIENCE_SECONDS)
    assert process.returncode == 0
    assert re.fullmatch(r"\d\d:\d\d:\d\d\.\d{3}  up        two  127\.0\.0\.1:\d+  [0-9a-f]{8}\n", lines[0])
    assert re.fullmatch(r"\d\d:\d\d:\d\d\.\d{3}  up        one  127\.0\.0\.1:\d+  [0-9a-f]{8}\n", lines[1])
    assert re.match(r"minuteman: two \([0-9a-f]{32}\) in cluster minuteman, epoch \d+, no keys; reached at 127", talk)


def test_the_state_directory(start: Start, tmp_path: Path) -> None:
    directory = str(tmp_path / "state")
    one = start("--state-dir", directory)
    epoch = one.state()["epoch"]
    assert "another process" in run("--bind", "127.0.0.1:0", "--state-dir", directory).stderr
    one.end()
    again = start("--state-dir", directory)
    assert again.id == one.id
    assert again.state()["epoch"] > epoch


def wait_talk(node: NodeProcess, text: str) -> None:
    """A node's messages arrive independently of its events, and of what the others see of it."""
    until(lambda: text in node.talk, lambda: f"{text!r} in {node.talk!r}")


def test_keys_are_read_again_and_rotated(start: Start, tmp_path: Path) -> None:
    old, new = Key.generate(), Key.generate()
    paths = [tmp_path / "one", tmp_path / "two"]
    for path in paths:
        save_key_file(path, [old])
    one = start("--name", "one", "--key-file", str(paths[0]))
    two = start("--name", "two", "--key-file", str(paths[1]), contact=one)
    one.wait_event("up", two.id)

    def change_one(node: NodeProcess, keys: list[Key]) -> None:
        """Change its file, and wait until the other one sees which keys it holds now."""
        other, path = (two, paths[0]) if node is one else (one, paths[1])
        save_key_file(path, keys)
        after = len(other.events)
        node.process.send_signal(signal.SIGHUP)
        other.wait_event("updated", node.id, after=after)

    def change(keys: list[Key]) -> None:
        for node in (one, two):
            change_one(node, keys)

    change([old, new])
    change([new, old])
    change([new])
    wait_talk(one, f"now has the keys {new}; the first seals")
    newer = Key.generate()
    change([new, newer])
    change_one(one, [newer])  # too early: the other one still seals with the key that is gone from the file
    wait_talk(one, f"{new} is not in the file, but is kept while other nodes use it")
    one.wait_members(2)
    change_one(two, [newer])
    change_one(one, [newer])
    one.wait_members(2)
    one.process.send_signal(signal.SIGHUP)
    paths[0].write_text("nonsense")
    one.process.send_signal(signal.SIGHUP)
    wait_talk(one, "line 1: not a key")
    one.wait_members(2)
    assert "nonsense" not in one.talk
    stranger = start("--name", "stranger", contact=one)

    def refused(state: dict[str, Any]) -> int:
        return sum(count for name, count in state["metrics"].items() if name.startswith("refused_"))

    before = refused(one.state())
    one.wait_state(lambda state: refused(state) >= before + 2)
    assert len(stranger.state()["members"]) == 1
    stranger.process.send_signal(signal.SIGHUP)
    wait_talk(stranger, "started without one")
    stranger.end()


def test_a_reader_that_goes_away_ends_the_node_in_good_order(start: Start) -> None:
    one = start("--name", "one")
    read, write = os.pipe()
    two = start("--name", "two", contact=one, stdout=write)
    os.close(write)
    up = one.wait_for(lambda event: event["name"] == "two", "two")
    os.close(read)
    assert two.process.wait(PATIENCE_SECONDS) == 141
    one.wait_event("left", up["node"])


def fill(node: NodeProcess, write: int) -> None:
    """Make the node print more than its pipe holds, and close our copy of the pipe's writing end."""

    def is_full() -> bool:
        is_writable = select.select([], [write], [], 0)[1]
        node.process.send_signal(signal.SIGUSR1)  # a line of 2 kB, and one more once the pipe is full
        return not is_writable

    fcntl.fcntl(write, fcntl.F_SETPIPE_SZ, 16384)
    until(is_full, "the pipe is full")
    os.close(write)


def test_a_reader_may_go_away_in_the_middle_of_a_line(start: Start) -> None:
    one = start("--name", "one")
    read, write = os.pipe()
    two = start("--name", "two", contact=one, stdout=write)
    up = one.wait_for(lambda event: event["name"] == "two", "two")
    fill(two, write)
    os.close(read)
    assert two.process.wait(PATIENCE_SECONDS) == 141
    one.wait_event("left", up["node"])


def test_a_reader_that_sleeps_does_not_stop_the_node(start: Start) -> None:
    one = start("--name", "one")
    read, write = os.pipe()
    two = start("--name", "two", contact=one, stdout=write)
    up = one.wait_for(lambda event: event["name"] == "two", "two")
    fill(two, write)
    before = one.state()["metrics"]["datagrams_received_total"]
    one.wait_state(lambda state: state["metrics"]["datagrams_received_total"] >= before + 20)
    # Heartbeats come from a thread of their own. Only a join shows that the node's main loop still runs.
    start("--name", "three", "--contact", up["address"]).wait_event("up", up["node"])
    assert one.wait_members(3)
    assert [event["event"] for event in one.events if event["node"] == up["node"]] == ["up"]
    with os.fdopen(read) as stream:
        two.process.terminate()
        assert json.loads(stream.readline())["event"] == "up"
        assert two.process.wait(PATIENCE_SECONDS) == 0


def test_a_second_signal_stops_the_node_at_once(start: Start) -> None:
    one = start()
    one.process.send_signal(signal.SIGSTOP)  # or it could exit between the two signals
    os.waitid(os.P_PID, one.process.pid, os.WSTOPPED)
    one.process.send_signal(signal.SIGTERM)
    one.process.send_signal(signal.SIGINT)  # a different signal, because two of a kind may arrive as one
    one.process.send_signal(signal.SIGCONT)
    assert one.process.wait(PATIENCE_SECONDS) == 130


@pytest.mark.parametrize(
    ("options", "code", "words"),
    [
        ([], 2, "Missing option '--bind'"),
        (["--bind", "nonsense"], 2, "'nonsense' is not an IP address; write it as 10.0.0.1:61420"),
        (["--bind", "127.0.0.1:70000"], 2, "'70000' is not a port (0 to 65535)"),
        (["--bind", "127.0.0.1:0", "--contact", "11.0.0.256:1"], 2, "neither ADDRESS:PORT nor NAME:PORT"),
        (["--bind", "127.0.0.1:0", "--tag", "zone"], 2, "'zone' is not NAME=VALUE, as in zone=east"),
        (["--bind", "127.0.0.1:0", "--profile", "moon"], 2, "is not one of 'lan', 'wan', 'local'"),
        (["--bind", "127.0.0.1:0", "--priority", "high"], 2, "is not one of 'normal', 'realtime'"),
        (["--bind", "127.0.0.1:0", "-o", "xml"], 2, "is not one of 'text', 'json'"),
        (["--bind", "0.0.0.0:0", "--advertise", "192.0.2.7"], 78, "use --key-file, or --insecure to allow it"),
        (["--bind", "fe80::1"], 78, "bind: fe80::1 is link-local"),
        (["--bind", "127.0.0.1:0", "--advertise", "::"], 78, "advertise: :: means every address"),
        (["--bind", "127.0.0.1:0", "--dual-stack"], 78, "dual_stack: requires a bind address of [::]"),
        (["--bind", "127.0.0.1:0", "--key-file", "/nowhere"], 78, "--key-file: /nowhere: cannot be read"),
        (["--bind", "127.0.0.1:0", "--state-dir", "/dev/null/x"], 78, "/dev/null/x: cannot be used as the state directory"),
        (["--bind", "127.0.0.1:0", "--name", ""], 78, "name: '' is not 1 to 64 bytes"),
        (["--bind", "127.0.0.1:0", "--name", "x\x1b[31m"], 78, "name: "),
        (["--bind", "127.0.0.1:0", "--cluster", ""], 78, "cluster: '' is not a name"),
        (["--bind", "127.0.0.1:0", "--address", "10.0.0"], 78, "addresses: '10.0.0' is not an IP address"),
        (["--bind", "127.0.0.1:0", "--tag", "x=" + "y" * 2000], 78, "at most 1024 are allowed"),
        (["--bind", "192.0.2.1:1", "--insecure"], 1, "cannot listen on 192.0.2.1:1: Cannot assign requested address"),
    ],
)
def test_usage_errors_show_the_accepted_forms(options: list[str], code: int, words: str) -> None:
    done = run(*options)
    assert done.returncode == code, done
    assert words in done.stderr
    assert done.stdout == ""
    assert "Traceback" not in done.stderr
    assert "\x1b" not in done.stderr


def test_a_taken_port(start: Start) -> None:
    one = start()
    done = run("--bind", one.me["address"])
    assert done.returncode == 1
    assert f"cannot listen on {one.me['address']}: Address already in use" in done.stderr


def test_real_time_priority_or_a_reason(start: Start) -> None:
    one = start("--priority", "realtime")
    if any(
        os.sched_getscheduler(int(thread.name)) == os.SCHED_FIFO for thread in Path(f"/proc/{one.process.pid}/task").iterdir()
    ):
        assert one.talk == ""
    else:
        wait_talk(one, "at normal priority, because real-time priority is")


@needs(root())  # else there is nothing to give up
def test_real_time_priority_refused() -> None:
    script = (
        "import os, resource; from pyminuteman.membership.driver.priority import take_realtime_priority; "
        "resource.setrlimit(resource.RLIMIT_RTPRIO, (0, 0)); os.setgroups([]); os.setgid(65534); os.setuid(65534); "
        "print(take_realtime_priority())"
    )
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert "granted=False, reason='not permitted" in done.stdout


@pytest.mark.quiet
def test_a_node_has_a_small_footprint(start: Start) -> None:
    one = start(usual_timeouts=True)
    two = start(contact=one)
    one.wait_event("up", two.id)
    assert rss_mb(one) <= 45


def test_help_does_not_load_the_membership() -> None:
    script = "import sys; from pyminuteman.cli import main; main(['members', 'run', '--help']); print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert '"event": "suspect"' in done.stdout
    assert "trio" not in done.stdout.splitlines()[-1].split()
