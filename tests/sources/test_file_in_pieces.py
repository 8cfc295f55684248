"""A file that is written in place loses nothing until it is quiet. inotify delivers at once, so the clock can be virtual."""

import errno
import os
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from pyminuteman.sources import file, inotify
from pyminuteman.sources.file import FileSource, read_again, read_text_as
from pyminuteman.sources.file_contents import NOT_QUIET
from pyminuteman.sources.waiting_removals import Listing, with_lost_parts
from tests.sources.unix_server import collecting
from tests.support.virtual_time import on_virtual_clock


def vip(number, *backends, more=""):
    listed = ", ".join(f'"10.0.0.{backend}"' if isinstance(backend, int) else f'"{backend}"' for backend in backends)
    return f'[[vip]]\nlisten = "tcp://198.18.0.{number}:80"\nbackend = [{listed}]\n{more}\n'


def shown(state):
    """The last digits of the VIPs, and those of their backends."""
    return {int(vip.key.host[-1]): [int(backend.address[-1]) for backend in vip.backends] for vip in state.vips}


def append(path, text):
    with path.open("a") as writer:
        writer.write(text)


TEXT, WHOLE = vip(1, 1) + vip(2, 2, 3), {1: [1], 2: [2, 3]}


@pytest.fixture
def path(tmp_path, monkeypatch):
    monkeypatch.setattr(file, "_SETTLE_SECONDS", 0)  # the age of a file is in real time
    (tmp_path / "vips.d").mkdir()
    (tmp_path / "vips.d" / "a.toml").write_text(TEXT)
    return tmp_path / "vips.d" / "a.toml"


@asynccontextmanager
async def watching(source):
    async with collecting(source) as states:
        await trio.sleep(5)
        yield states


@pytest.mark.parametrize("is_single", [False, True])
@pytest.mark.parametrize("begin", [lambda path: path.write_text(""), Path.unlink], ids=["emptied", "deleted"])
@on_virtual_clock
async def test_a_file_in_pieces_loses_nothing(path, begin, is_single):
    pieces = ['[[vip]]\nlisten = "tcp://198.18.0.2:80"\n', 'backend = ["10.0.0.2",', '"10.0.0.3"]\n', vip(1, 1)]
    async with watching(FileSource(path if is_single else path.parent)) as states:
        begin(path)
        for piece in pieces:
            await trio.sleep(0.8)
            append(path, piece)
        await trio.sleep(5)
        assert all(shown(state) == WHOLE for state in states)
        assert states[-1] == states[0]


@on_virtual_clock
async def test_an_addition_applies_at_once_and_a_removal_after_two_seconds(path):
    async with watching(FileSource(path)) as states:
        path.write_text(vip(2, 2, 4) + vip(3, 5))
        await trio.sleep(0.2)
        assert shown(states[-1]) == {1: [1], 2: [2, 3, 4], 3: [5]}
        await trio.sleep(1.7)
        path.chmod(0o600)
        assert len(states) == 2
        await trio.sleep(0.3)
        assert shown(states[-1]) == {2: [2, 4], 3: [5]}


@pytest.mark.parametrize("how", ["reload", "rename", "directory", "link"])
@on_virtual_clock
async def test_a_reload_or_a_rename_removes_at_once(path, tmp_path, how):
    async with watching(source := FileSource(path.parent)) as states:
        path.write_text(vip(2, 2))
        await trio.sleep(0.2)
        (new := tmp_path / "new").mkdir()
        (new / "a.toml").write_text(vip(2, 2))
        match how:
            case "reload":
                assert await read_again(source)
            case "rename":
                (new / "a.toml").replace(path)
            case "directory":
                path.parent.rename(tmp_path / "old")
                new.rename(path.parent)
            case _:
                path.unlink()
                path.symlink_to(new / "a.toml")
        await trio.sleep(0.2)
        assert shown(states[-1]) == {2: [2]}


@on_virtual_clock
async def test_a_directory_that_is_renamed_before_its_files_have_settled_removes_at_once(path, tmp_path, monkeypatch):
    async with watching(FileSource(path.parent)) as states:
        monkeypatch.setattr(file, "_SETTLE_SECONDS", 0.25)
        monkeypatch.setattr(file, "time", SimpleNamespace(time=lambda: written_at + trio.current_time() - began))
        (new := tmp_path / "new").mkdir()
        (new / "a.toml").write_text(vip(2, 2))
        written_at, began = (new / "a.toml").stat().st_ctime, trio.current_time()
        os.utime(new / "a.toml")  # both times are equal, as after a write in place
        path.parent.rename(tmp_path / "old")
        new.rename(path.parent)
        await trio.sleep(1)
        assert shown(states[-1]) == {2: [2]}


@on_virtual_clock
async def test_a_vip_that_moves_to_another_file_is_neither_lost_nor_a_duplicate(path):
    async with watching(FileSource(path.parent)) as states:
        path.write_text(vip(1, 1))
        await trio.sleep(1)
        path.with_name("b.toml").write_text(vip(2, 4))
        await trio.sleep(0.2)
        assert shown(states[-1]) == {1: [1], 2: [4]}
        await trio.sleep(5)
        assert all(len(state.vips) == 2 and not state.problems for state in states)


@on_virtual_clock
async def test_a_file_that_is_never_quiet_loses_after_a_minute_only_what_it_never_lists(path):
    async with watching(FileSource(path)) as states:
        for turn in range(35):
            path.write_text("# generated\n")
            await trio.sleep(1)
            append(path, vip(2, 2))
            await trio.sleep(1)
            if turn == 25:
                assert (shown(states[-1]), [problem.reason for problem in states[-1].problems]) == (WHOLE, [NOT_QUIET])
        assert (shown(states[-1]), states[-1].problems) == ({2: [2]}, ())
        assert all(2 in shown(state)[2] for state in states)


@on_virtual_clock
async def test_a_removal_waits_for_a_slow_command_that_has_opened_the_file(path):
    async with watching(FileSource(path)) as states:
        path.write_text(vip(1, 1))
        await trio.sleep(0.5)
        with path.open("a") as writer:
            await trio.sleep(10)
            writer.write(vip(2, 2, 3))
        await trio.sleep(5)
        assert all(shown(state) == WHOLE for state in states)


@on_virtual_clock
async def test_a_writer_that_goes_on_after_its_minute_adds_and_removes_nothing(path):
    async with watching(FileSource(path)) as states:
        with path.open("w") as writer:
            writer.write(vip(3, 1))
            for _ in range(60):
                print("# still at work", file=writer, flush=True)
                await trio.sleep(1.5)
            assert 3 in shown(states[-1])
            writer.write(TEXT)
        await trio.sleep(5)
        assert all(WHOLE.items() <= shown(state).items() for state in states)


@on_virtual_clock
async def test_polling_finds_a_write_in_place_behind_a_link(path, tmp_path, monkeypatch):
    def none_left():
        raise OSError(errno.EMFILE, "no inotify")

    monkeypatch.setattr(inotify, "Inotify", none_left)
    (link := tmp_path / "link.toml").symlink_to(path)
    async with watching(FileSource(link)) as states:
        path.write_text(vip(3, 1))
        await trio.sleep(10)
        assert list(map(shown, states)) == [WHOLE, WHOLE | {3: [1]}, {3: [1]}]


@on_virtual_clock
async def test_a_reader_that_goes_on_removes_nothing_until_a_new_file_is_quiet(path):
    source = FileSource(path)
    source.doubts_new_writes = True
    async with watching(source) as states:
        assert [(shown(state), state.unknown) for state in states] == [(WHOLE, {None}), (WHOLE, set())]


def listing(text):
    reading = read_text_as("toml", text, Path("a.toml"))
    return Listing(reading.vips, reading.named)


RR, ROUTED = 'scheduler = "rr"', 'forward = "route"'


@pytest.mark.parametrize(
    ("before", "read", "in_effect"),
    [
        (vip(1, 1, more=RR), vip(1, 2), vip(1, 1, 2, more=RR)),
        (vip(1, 1), vip(1, 1, more=RR), vip(1, 1, more=RR)),
        (vip(1, 1, more=ROUTED), vip(1, 2), vip(1, 1, more=ROUTED)),
        (vip(1, 1), vip(1, 2, more=ROUTED), vip(1, 2, more=ROUTED)),
        (vip(1, "a.test"), vip(1, "b.test"), vip(1, "b.test", "a.test")),
        (vip(1, "a.test"), vip(1, "a.test"), vip(1, "a.test")),
        (vip(1, "a.test"), vip(1, 1), vip(1, 1, "a.test")),
        (vip(1, "a.test"), "", vip(1, "a.test")),
    ],
)
def test_lost_settings_and_host_names_stay_until_their_deadline(before, read, in_effect):
    waiting = with_lost_parts(listing(before), listing(read), 0, 60)
    assert replace(waiting, missing_since={}) == listing(in_effect)
    assert with_lost_parts(waiting, listing(read), 60, 60) == listing(read)
