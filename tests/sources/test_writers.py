"""A file that is still being written removes nothing, unless a reload says that it is complete."""

import ctypes
import json
import os
from pathlib import Path

import pytest
import trio

from pyminuteman._system.libc import libc
from pyminuteman.sources.file import FileSource, read_again
from pyminuteman.sources.file_contents import BEING_WRITTEN
from pyminuteman.sources.writers import is_being_written
from tests.sources.support import keys, reading, settled, write

ONE, TWO, THREE = (f'[[vip]]\nlisten = "tcp://198.18.0.{number}:80"\n' for number in (1, 2, 3))


def is_awaited(state):
    return [problem.reason for problem in state.problems] == [BEING_WRITTEN]


@pytest.fixture(params=["with leases", "without leases"])
def _either_way(request, monkeypatch):
    def refuse(*_):
        raise PermissionError  # as for another user's file

    if request.param == "without leases":
        monkeypatch.setattr("pyminuteman.sources.writers.file_system_type", refuse)


@pytest.mark.trio
@pytest.mark.usefixtures("_either_way")
async def test_nothing_reads_a_file_between_a_write_and_its_close(tmp_path: Path) -> None:
    path = tmp_path / "web.toml"
    write(path, ONE + TWO)
    source = FileSource(tmp_path)
    async with reading(source) as states:
        await anext(states)
        with path.open("w") as writer:
            print(ONE, file=writer, flush=True)
            state = await anext(states)
            state = state if is_awaited(state) else await settled(states, is_awaited)
            path.chmod(0o600)
            write(tmp_path / "other.toml", THREE)
            state = await settled(states, lambda state: "198.18.0.3:80" in keys(state))
            assert keys(state) == ["198.18.0.1:80", "198.18.0.2:80", "198.18.0.3:80"]
            (tmp_path / "other.toml").unlink()
            state = await settled(states, lambda state: "198.18.0.3:80" not in keys(state))
            assert (keys(state), state.unknown) == (["198.18.0.1:80", "198.18.0.2:80"], set())
        state = await settled(states, lambda state: not state.problems and not state.awaits_removals)
        assert keys(state) == ["198.18.0.1:80"]


@pytest.mark.trio
async def test_a_writer_is_found_behind_a_link_and_after_another_has_closed_the_file(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("pyminuteman.sources.file._RESCAN_SECONDS", 0.2)  # no event tells of a link's target
    (tmp_path / "vips.d").mkdir()
    target, link = tmp_path / "target", tmp_path / "vips.d" / "web.toml"
    write(target, ONE + TWO)
    link.symlink_to(target)
    source = FileSource(link.parent)
    async with reading(source) as states:
        await anext(states)
        with target.open("w") as writer:
            print(ONE, file=writer, flush=True)
            link.open("a").close()
            assert len((await settled(states, is_awaited)).vips) == 2
        assert len((await settled(states, lambda state: not state.problems and not state.awaits_removals)).vips) == 1


@pytest.mark.trio
@pytest.mark.usefixtures("_either_way")
async def test_a_writer_that_never_ends_delays_its_edit_only_for_a_while(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("pyminuteman.sources.file.WRITER_SECONDS", 1.0)
    monkeypatch.setattr("pyminuteman.sources.file_contents.WRITER_SECONDS", 1.0)
    path = tmp_path / "web.toml"
    write(path, ONE + TWO)

    async def go_on(writer) -> None:
        while True:
            await trio.sleep(0.1)
            print("# more", file=writer, flush=True)

    async with reading(FileSource(path)) as states, trio.open_nursery() as nursery:
        await anext(states)
        with path.open("w") as writer:
            print(ONE, file=writer, flush=True)
            nursery.start_soon(go_on, writer)
            assert len((await settled(states, lambda state: state.awaits_removals)).vips) == 2
            await settled(states, lambda state: len(state.vips) == 1)
            nursery.cancel_scope.cancel()


@pytest.mark.trio
@pytest.mark.usefixtures("_either_way")
async def test_a_reload_reads_a_file_that_is_still_open(tmp_path: Path) -> None:
    path = tmp_path / "web.toml"
    write(path, ONE + TWO)
    source = FileSource(tmp_path)
    async with reading(source) as states:
        await anext(states)
        with path.open("w") as writer:
            print(THREE, file=writer, flush=True)
            assert await read_again(source)
            state = await anext(states)
            assert (keys(state), state.problems) == (["198.18.0.3:80"], ())


@pytest.mark.trio
@pytest.mark.usefixtures("_either_way")
async def test_setting_only_a_files_time_delays_nothing(tmp_path: Path) -> None:
    path = tmp_path / "web.toml"
    write(path, ONE)
    async with reading(FileSource(path)) as states:
        await anext(states)
        path.write_text(ONE + TWO)
        omit = (1 << 30) - 2  # UTIME_OMIT. If both times are set, inotify reports no write.
        assert libc().utimensat(0, bytes(path), (ctypes.c_long * 4)(0, omit, 1_000_000_000, 0), 0) == 0
        state = await anext(states)
        assert (len(state.vips), state.problems) == (2, ())


@pytest.mark.trio
async def test_a_source_that_starts_beside_a_writer_adds_its_vips_and_removes_none(tmp_path: Path) -> None:
    path = tmp_path / "web.toml"
    with path.open("w") as writer:
        print(ONE, file=writer, flush=True)
        async with reading(FileSource(path)) as states:
            state = await anext(states)
            assert is_awaited(state)
            assert (keys(state), state.unknown, state.unfinished) == (["198.18.0.1:80"], {None}, {state.vips[0].key})
            writer.close()
            state = await settled(states, lambda state: not state.problems)
            assert (keys(state), state.unknown, state.unfinished) == (["198.18.0.1:80"], set(), set())


@pytest.mark.trio
async def test_valid_json_is_whole_at_the_start_although_it_is_open(tmp_path: Path) -> None:
    path = tmp_path / "web.json"
    with path.open("w") as writer:
        print(json.dumps({"vip": [{"listen": "tcp://198.18.0.1:80"}]}), file=writer, flush=True)
        async with reading(FileSource(path)) as states:
            state = await anext(states)
            assert (keys(state), state.unknown, state.problems) == (["198.18.0.1:80"], set(), ())


@pytest.mark.trio
async def test_writes_to_a_log_beside_the_file_cause_no_reading(tmp_path: Path) -> None:
    write(tmp_path / "web.toml", ONE)
    source = FileSource(tmp_path / "web.toml")
    with (tmp_path / "log").open("w") as log:
        async with reading(source) as states:
            await anext(states)
            looks = source.status.counters["looks"]
            for _ in range(30):
                print("a line", file=log, flush=True)
                await trio.sleep(0.01)
            await trio.sleep(0.3)
            assert source.status.counters["looks"] == looks


def test_asking_leaves_no_lease_that_would_hold_up_a_writer(tmp_path: Path) -> None:
    path = tmp_path / "web.toml"
    write(path, ONE)
    assert not is_being_written(str(path), was_seen_writing=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_NONBLOCK)
    try:
        assert is_being_written(str(path), was_seen_writing=False)
    finally:
        os.close(descriptor)
