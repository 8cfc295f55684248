"""Standard output and standard error of a process whose reader hangs, or comes late."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from queue import SimpleQueue

import pytest
import trio

from pyminuteman._system.output import QueuedOutput
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.concurrent

PROGRAM = """
import logging, signal, sys, threading, warnings
import trio
from pyminuteman.config.settings import LogConfig
from pyminuteman.daemon.logs import start_log
from pyminuteman._system.output import lines_dropped

start_log(LogConfig())
start_log(LogConfig())
log = logging.getLogger("pyminuteman.daemon")
log.info("before the loop, with %d thread", threading.active_count())

async def main():
    with trio.open_signal_receiver(signal.SIGTERM) as signals:
        for number in range(LINES):
            log.info("line %d %s", number, "x" * 100)
            if number % 1000 == 0:
                print("on standard output", number, "x" * 5000)
                warnings.warn(f"a warning, {number}")
                await trio.lowlevel.checkpoint()
        with open(sys.argv[1], "w") as told:
            told.write(f"{lines_dropped()} lines")
        async for _ in signals:
            break
    log.info("the loop has ended")

trio.run(main)
log.info("the last line")
"""


def begin(lines: int, told: Path, **streams: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen([sys.executable, "-c", PROGRAM.replace("LINES", str(lines)), str(told)], **streams)


def dropped_when_all_is_written(told: Path) -> int:
    until(lambda: told.exists() and told.read_text().endswith("lines"), "the loop has written all lines")
    return int(told.read_text().split()[0])


def test_a_reader_that_hangs_holds_up_neither_the_loop_nor_the_end(tmp_path: Path) -> None:
    for hanging in ("stderr", "stdout"):
        told = tmp_path / hanging
        process = begin(50_000, told, **{"stderr": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, hanging: subprocess.PIPE})
        try:
            dropped = dropped_when_all_is_written(told)
            assert (dropped > 10_000) is (hanging == "stderr")
            process.send_signal(signal.SIGTERM)
            assert process.wait(PATIENCE_SECONDS) == 0
        finally:
            process.kill()
            process.communicate()


def test_dropped_lines_are_reported_when_the_reader_resumes(tmp_path: Path) -> None:
    process = begin(50_000, tmp_path / "told", stderr=subprocess.PIPE, stdout=subprocess.DEVNULL)
    try:
        dropped = dropped_when_all_is_written(tmp_path / "told")
        assert process.stderr is not None
        text = b""
        while b"are missing here" not in text:
            more = os.read(process.stderr.fileno(), 1 << 16)
            assert more, "it has ended"
            text += more
        process.send_signal(signal.SIGTERM)
        text += process.communicate(timeout=PATIENCE_SECONDS)[0] or b""
    finally:
        process.kill()
    lines = text.decode().splitlines()
    (missing,) = [line for line in lines if "are missing here" in line]
    assert f" {dropped} lines are missing here" in missing
    assert lines[0].endswith("before the loop, with 1 thread")


@pytest.mark.parametrize("blocking", [True, False])
def test_a_reader_that_reads_gets_every_line_in_order(tmp_path: Path, *, blocking: bool) -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, blocking)
    process = begin(3000, tmp_path / "told", stderr=writing, stdout=subprocess.DEVNULL)
    os.close(writing)
    try:
        with os.fdopen(reading, "rb") as pipe:
            time.sleep(1)  # more than a pipe holds is waiting by then
            text = b""
            while b"line 2999 " not in text:
                text += os.read(pipe.fileno(), 1 << 16)
            process.send_signal(signal.SIGTERM)
            lines = (text + pipe.read()).decode().splitlines()
        assert process.wait(PATIENCE_SECONDS) == 0
    finally:
        process.kill()
    numbers = [int(line.split(" line ")[1].split()[0]) for line in lines if " line " in line]
    assert numbers == list(range(3000))
    assert lines[-1].endswith("the last line")
    assert any("a warning, 2000" in line for line in lines)


def test_failed_writes_are_reported_only_once_writing_works(monkeypatch: pytest.MonkeyPatch) -> None:
    stderr = QueuedOutput(2)
    attempts: SimpleQueue[bytes] = SimpleQueue()

    def write_all(_descriptor: int, data: bytes) -> None:
        attempts.put(data)
        if data == b"first\n":
            stderr.write(b"second\n")
            raise OSError("the disk is full")

    async def begin_writing() -> None:
        stderr.write(b"first\n")

    monkeypatch.setattr("pyminuteman._system.output._write_all", write_all)
    monkeypatch.setattr("pyminuteman._system.output._log.warning", lambda _text, lost: stderr.write(b"%d missing\n" % lost))
    trio.run(begin_writing)
    for expected in (b"first\n", b"second\n", b"1 missing\n"):
        assert attempts.get(timeout=PATIENCE_SECONDS) == expected
