"""Which addresses of host names outlast a restart."""

import json

import pytest
import trio

from pyminuteman.sources.file import FileSource
from pyminuteman.sources.host_names.saved_addresses import SavedAddresses, read_addresses
from tests.sources.support import Resolver
from tests.support.waiting import PATIENCE_SECONDS, until_async

pytestmark = pytest.mark.trio

ONE, TWO = ("10.9.0.1",), ("10.9.0.2",)


def loaded(path):
    saved = SavedAddresses(path)
    saved.load()
    return saved


async def test_programs_that_share_the_file_keep_each_others_names_and_the_newest_count(tmp_path):
    first, second = loaded(tmp_path / "saved"), loaded(tmp_path / "saved")
    first.remember("/old", {"a": ONE, "b": ONE}, is_complete=True)
    second.remember("/new", {"a": TWO}, is_complete=True)
    await first.save()
    await second.save()
    assert [loaded(tmp_path / "saved").last(name) for name in "abc"] == [TWO, ONE, ()]


async def test_sources_that_are_never_seen_again_do_not_fill_the_file(tmp_path):
    saved = loaded(tmp_path / "saved")
    for number in range(150):
        saved.remember(f"/{number}", {"a": ONE}, is_complete=True)
    await saved.save()
    assert list(read_addresses(tmp_path / "saved")) == [f"/{number}" for number in range(50, 150)]


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\xff",
        b"[]",
        b'{"version": 2, "sources": {"/": {"a": ["10.9.0.1"]}}}',
        b'{"version": 1, "sources": {"/": ["a"]}}',
        b'{"version": 1, "sources": {"/": {"a": ["10.9.0.256"]}}}',
        b'{"version": 1, "sources": {"/": {"a": [null]}}}',
    ],
)
async def test_a_damaged_file_is_logged_and_replaced(tmp_path, caplog, content):
    (tmp_path / "saved").write_bytes(content)
    saved = loaded(tmp_path / "saved")
    assert saved.last("a") == ()
    assert "saved cannot be read" in caplog.text
    saved.remember("/", {"a": TWO}, is_complete=True)
    await saved.save()
    assert loaded(tmp_path / "saved").last("a") == TWO


async def test_a_failure_to_save_is_reported_until_a_later_attempt_succeeds(tmp_path, monkeypatch):
    monkeypatch.setattr("pyminuteman.sources.host_names.saved_addresses._RETRY_SECONDS", 0.01)
    saved = loaded(tmp_path / "later" / "saved")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(saved.run)
        saved.remember("/", {"a": ONE}, is_complete=True)
        await until_async(lambda: "cannot be written (No such file" in str(list(saved.problems())))
        (tmp_path / "later").mkdir()
        await until_async(lambda: not list(saved.problems()))
        nursery.cancel_scope.cancel()
    assert loaded(tmp_path / "later" / "saved").last("a") == ONE


async def test_a_name_is_forgotten_when_it_is_deleted_but_not_while_its_file_is_unreadable(tmp_path, monkeypatch):
    async def read(text):
        (tmp_path / "web.json").write_text(text)
        source = FileSource(tmp_path)
        source.name_context.saved = saved
        with trio.fail_after(PATIENCE_SECONDS):
            async with source.states() as states:
                return [backend.address for vip in (await anext(states)).vips for backend in vip.backends]

    def listing(*backends):
        return json.dumps({"vip": [{"listen": "tcp://11.0.0.1:80", "backend": ["10.9.0.7", *backends]}]})

    Resolver(monkeypatch, {})
    saved = SavedAddresses()
    saved.remember(str(tmp_path), {"a": ONE}, is_complete=True)
    assert await read("{") == []
    assert await read(listing("a")) == [*ONE, "10.9.0.7"]
    assert await read(listing()) == ["10.9.0.7"]
    assert await read(listing("a")) == ["10.9.0.7"]
