"""Deleting a file is an order, and losing the directory is not."""

import pytest
import trio

from pyminuteman.sources.file import FileSource
from tests.support.waiting import PATIENCE_SECONDS, until_async

pytestmark = pytest.mark.trio


async def test_an_empty_directory_in_the_place_of_ours_removes_nothing(tmp_path) -> None:
    directory = tmp_path / "vips.d"
    directory.mkdir()
    (directory / "web.toml").write_text('[[vip]]\nlisten = "tcp://198.18.0.1:80"\n')
    source = FileSource(directory)
    with trio.fail_after(PATIENCE_SECONDS):
        async with source.states() as states:
            assert (await anext(states)).vips
            directory.rename(tmp_path / "gone")
            directory.mkdir()
            await until_async(lambda: "replaced by an empty directory" in source.status.reason)
            assert source.status.counters["states"] == 1
            (directory / "empty.toml").write_text("# no VIPs\n")
            while (await anext(states)).vips:
                pass


async def test_an_ignored_file_is_reported_without_a_rescan(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("pyminuteman.sources.file._RESCAN_SECONDS", 3600)
    with trio.fail_after(PATIENCE_SECONDS):
        async with FileSource(tmp_path).states() as states:
            await anext(states)
            (tmp_path / "web.conf").write_text("[[vip]]\n")
            assert "web.conf: this file is ignored" in str((await anext(states)).problems[0])
