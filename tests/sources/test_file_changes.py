"""What the file source does when files break, vanish or are replaced. inotify delivers at once, so the clock can be virtual."""

import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from pyminuteman.sources import file
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.file import FileSource
from tests.sources.unix_server import collecting, weights
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

ONE, TWO = {"10.0.0.1": 1}, {"10.0.0.2": 1}


def document(backend: int, vip: int = 1, **settings: object) -> str:
    backends = [{"address": f"10.0.0.{backend}", "port": 80}]
    return json.dumps({"vip": [{"listen": f"tcp://11.0.0.{vip}:80", "backend": backends, **settings}]})


@asynccontextmanager
async def watching(directory: Path) -> AsyncIterator[tuple[FileSource, list[SourceState]]]:
    """Begins with the file a.json. The wall clock runs ahead, so that no file counts as being written."""
    directory.mkdir(exist_ok=True)  # noqa: ASYNC240 - it takes no time
    (directory / "a.json").write_text(document(1))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(file, "time", SimpleNamespace(time=lambda: time.time() + 60))  # noqa: TID251
        async with collecting(source := FileSource(directory)) as states:
            await trio.sleep(1)
            assert list(map(weights, states)) == [ONE]
            yield source, states


@pytest.mark.parametrize("text", ["", " \n", '{"vip": ['])
@on_virtual_clock
async def test_a_broken_file_keeps_its_vips_blocks_removals_and_lets_other_files_apply(tmp_path: Path, text: str) -> None:
    async with watching(tmp_path) as (source, states):
        (tmp_path / "a.json").write_text(text)
        (tmp_path / "b.json").write_text(document(2, vip=2))
        await trio.sleep(3)
        assert (weights(states[-1]), states[-1].unknown, source.status.failures > 0) == (ONE | TWO, {None}, True)
        (tmp_path / "a.json").write_text("{}")
        await trio.sleep(3)
        assert (weights(states[-1]), states[-1].unknown, source.status.failures) == (TWO, set(), 0)


@on_virtual_clock
async def test_an_invalid_vip_keeps_its_last_backends(tmp_path: Path) -> None:
    async with watching(tmp_path) as (_, states):
        (tmp_path / "a.json").write_text(document(999))
        await until_async(lambda: states[-1].problems, seconds=3)
        assert weights(states[-1]) == ONE


@on_virtual_clock
async def test_a_vip_whose_check_program_is_missing_applies_once_that_is_installed(tmp_path: Path) -> None:
    async with watching(directory := tmp_path / "vips") as (_, states):
        (directory / "a.json").write_text(document(2, check=f"exec:{tmp_path}/check"))
        await until_async(lambda: states[-1].problems, seconds=3)
        assert weights(states[-1]) == ONE
        (tmp_path / "check").touch(0o700)
        await until_async(lambda: weights(states[-1]) == TWO, seconds=32)


@on_virtual_clock
async def test_a_file_may_be_missing_for_a_second_while_an_editor_replaces_it(tmp_path: Path) -> None:
    async with watching(tmp_path) as (_, states):
        for backend in (2, 1):
            (tmp_path / "a.json").rename(tmp_path / "a.json~")
            await trio.sleep(0.7)
            (tmp_path / "a.json").write_text(document(backend))
            await trio.sleep(3)
        assert list(map(weights, states)) == [ONE, ONE | TWO, TWO, ONE | TWO, ONE]
        (tmp_path / "a.json").unlink()
        await until_async(lambda: not states[-1].vips, seconds=3)


@on_virtual_clock
async def test_the_first_file_by_name_wins_and_only_unexpected_files_are_reported(tmp_path: Path) -> None:
    async with watching(tmp_path) as (_, states):
        for name in ("0.JSON", ".hidden.json", "a.json.bak", "README.md", "c.yaml"):
            (tmp_path / name).write_text(document(2))
        await trio.sleep(3)
        assert weights(states[-1]) == TWO
        assert [Path(problem.where).name for problem in states[-1].problems] == ["a.json", "c.yaml"]


@on_virtual_clock
async def test_a_missing_directory_keeps_the_state_and_its_replacement_is_watched(tmp_path: Path) -> None:
    async with watching(directory := tmp_path / "vips") as (source, states):
        directory.rename(tmp_path / "old")
        await trio.sleep(10)
        assert (len(states), source.status.failures > 0) == (1, True)
        directory.mkdir()
        for backend, expected in ((2, TWO), (1, ONE)):
            (directory / "a.json").write_text(document(backend))
            await trio.sleep(3)
            assert (weights(states[-1]), source.status.failures) == (expected, 0)


@on_virtual_clock
async def test_a_change_behind_a_symbolic_link_is_found_by_the_periodic_scan(tmp_path: Path) -> None:
    async with watching(directory := tmp_path / "vips") as (_, states):
        (target := tmp_path / "target").write_text("{}")
        (directory / "b.json").symlink_to(target)
        await trio.sleep(3)
        target.write_text(document(2, vip=2))
        await until_async(lambda: weights(states[-1]) == ONE | TWO, seconds=31)
        target.unlink()
        await until_async(lambda: states[-1].problems, seconds=31)
        assert weights(states[-1]) == ONE | TWO
