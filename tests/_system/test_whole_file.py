"""Files that are there as a whole, or as they were."""

import errno
import os
from pathlib import Path

import pytest

from pyminuteman._system.whole_file import set_aside, write_whole


def test_it_replaces_what_was_there_for_its_owner_alone(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_text("old")
    path.chmod(0o644)
    write_whole(path, b"new")
    assert (path.read_text(), path.stat().st_mode & 0o777) == ("new", 0o600)
    assert list(tmp_path.iterdir()) == [path]


@pytest.mark.parametrize("step", ["fsync", "replace"])
def test_a_disk_that_refuses_leaves_the_old_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    path = tmp_path / "a"
    path.write_text("old")

    def refuse(*_: object) -> None:
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(*((os, "fsync") if step == "fsync" else (Path, "replace")), refuse)
    with pytest.raises(OSError, match="full"):
        write_whole(path, b"new")
    assert path.read_text() == "old"
    assert list(tmp_path.iterdir()) == [path]


def test_a_name_that_is_taken_is_left_alone_where_that_is_wanted(tmp_path: Path) -> None:
    path = tmp_path / "a"
    write_whole(path, b"first", overwrite=False)
    with pytest.raises(FileExistsError):
        write_whole(path, b"second", overwrite=False)
    assert path.read_text() == "first"
    assert list(tmp_path.iterdir()) == [path]


def test_what_is_damaged_is_kept_under_another_name(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_text("damaged")
    assert set_aside(path) == "set aside as a.damaged"
    assert [path.name for path in tmp_path.iterdir()] == ["a.damaged"]
    assert set_aside(path) == "it cannot be set aside (No such file or directory)"
