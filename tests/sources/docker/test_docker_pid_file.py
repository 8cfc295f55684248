"""When to try an engine again whose answers have ended."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from pyminuteman.sources.docker.pid_file import PidFile


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Of an engine that answers."""
    path = tmp_path / "docker.pid"
    path.write_text("1")
    return path


def seconds(path: Path | None, *changes: Callable[[Path], object], is_ending: bool = True) -> float:
    """How long it waits, an hour at most, when the file is changed every ten seconds."""

    async def change() -> None:
        for change in changes:
            await trio.sleep(10)
            change(path)

    async def wait() -> float:
        pid_file = PidFile(path)
        pid_file.engine_answers()
        with trio.move_on_after(3600):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(change)
                await pid_file.wait_for_engine(is_ending=is_ending)
                nursery.cancel_scope.cancel()
        return trio.current_time()

    return trio.run(wait, clock=MockClock(autojump_threshold=0))


def write_anew(path: Path) -> None:
    path.write_text("1")
    os.utime(path, (0, 0))  # this clock runs faster than the one of files


def test_an_engine_that_has_only_broken_off_is_tried_after_a_while(path: Path) -> None:
    assert seconds(path) == pytest.approx(30, abs=1)


def test_a_stopped_engine_is_not_retried_until_it_restarts(path: Path) -> None:
    assert seconds(path, Path.unlink) == 3600
    path.write_text("1")
    assert seconds(path, Path.unlink, write_anew) == pytest.approx(20, abs=1)


def test_a_running_engine_is_retried_at_once(path: Path) -> None:
    assert seconds(path, is_ending=False) == 0


def test_an_engine_without_a_pid_file_is_retried_at_once(tmp_path: Path) -> None:
    assert seconds(tmp_path / "none.pid") == 0
    assert seconds(None) == 0
