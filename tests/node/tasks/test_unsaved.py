"""Files that the disk has refused are noticed and saved. ``tests/kernel/test_full_disk.py`` has a real disk."""

from math import inf
from pathlib import Path

import pytest
import trio
import trio.testing

from pyminuteman._system.state_files import spare_of, write_state
from pyminuteman.node.tasks import unsaved
from pyminuteman.node.tasks.unsaved import UnsavedFiles
from tests.support.waiting import until_async


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A state directory that cannot be made while a file is in its way."""
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(tmp_path))
    monkeypatch.setattr(unsaved, "_RETRY_SECONDS", 1 / 64)
    (tmp_path / "state").touch()
    return tmp_path / "state"


@pytest.mark.trio
async def test_a_refused_file_is_reported_without_a_timer_and_saved_later(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unsaved, "_LOOK_SECONDS", inf)
    with UnsavedFiles([state]) as files:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(files.run)
            await trio.testing.wait_all_tasks_blocked()
            await trio.to_thread.run_sync(write_state, state / "ledger.json", b"{}")
            await until_async(lambda: list(files.problems()))
            await trio.Path(state).unlink()
            await until_async(lambda: not list(files.problems()))
            assert (state / "ledger.json").read_bytes() == b"{}"
            nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_a_file_of_another_process_is_saved_too(state: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unsaved, "_LOOK_SECONDS", 1 / 64)
    await trio.Path(state).unlink()
    with UnsavedFiles([state]) as files:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(files.run)
            await trio.testing.wait_all_tasks_blocked()
            (spare_of(state) / "host-undo.json").write_bytes(b"{}")
            await until_async((state / "host-undo.json").exists)
            nursery.cancel_scope.cancel()
