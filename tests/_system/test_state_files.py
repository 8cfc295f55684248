"""What the disk refuses goes to a spare directory, and comes back. tests/kernel/test_full_disk.py has real disks."""

from pathlib import Path

import pytest

from pyminuteman._system.state_files import make_spare, read_state, remove_spare, save_spares, spare_of, write_state


@pytest.fixture
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "run").mkdir()
    monkeypatch.setenv("RUNTIME_DIRECTORY", str(tmp_path / "run"))
    return tmp_path / "state"


def test_without_a_spare_directory_the_error_is_raised(state: Path) -> None:
    with pytest.raises(FileNotFoundError):
        write_state(state / "a.json", b"1")


def test_a_spare_file_is_read_until_it_is_saved(state: Path) -> None:
    make_spare(state)
    state.touch()
    assert isinstance(write_state(state / "a.json", b"1"), NotADirectoryError)
    assert list(save_spares(state)) == ["a.json"]
    remove_spare(state)
    assert read_state(state / "a.json") == b"1"
    state.unlink()
    assert save_spares(state) == {}
    remove_spare(state)
    assert (spare_of(state), (state / "a.json").read_bytes()) == (None, b"1")


def test_a_spare_file_does_not_hide_a_later_write_to_the_disk(state: Path) -> None:
    make_spare(state)
    write_state(state / "a.json", b"1")
    state.mkdir()
    assert write_state(state / "a.json", b"2") is None
    assert save_spares(state) == {}
    assert read_state(state / "a.json") == b"2"
