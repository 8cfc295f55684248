"""A pushed document outlasts its daemon. Whole nodes, with doubles of the kernel."""

import json
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from pyminuteman.config.load import load_config
from pyminuteman.daemon.reloading import Reloader
from pyminuteman.node import open_node
from pyminuteman.node.node import Parts, parts_of
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.document import parse_document
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.daemon_log import log  # noqa: F401 - a fixture
from tests.support.node.pushed_sources import PUSH, accepted, daemon, texts
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio

CHECK = {"kind": "http", "path": "/?hush", "headers": {"Authorization": "hush"}}
FILE = "pushed-apps.json"


def document(number: int) -> SourceState:
    vip = {"listen": f"tcp://11.0.0.{number}:80", "backend": [{"address": "10.0.0.5", "weight": 3}], "check": CHECK}
    return parse_document({"vip": [{**vip, "scheduler": "rr", "slow_start": 5}]}, "")


OLD, NEW = document(1), document(2)


@pytest.fixture(autouse=True)
def no_wait_for_neighbours(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyminuteman.node.parts.composition.ALONE_SECONDS", 0.0)
    monkeypatch.setattr("pyminuteman.node.tasks.saved_pushes._RETRY_SECONDS", 0.1)


@asynccontextmanager
async def started(directory: Path, text: str = PUSH) -> AsyncIterator[Parts]:
    async with daemon(directory, text) as node:
        await node.runner.wait_applied()
        yield node


async def push(node: Parts, state: SourceState) -> None:
    """Push as the API does, and wait until the store has the serial."""
    store = node.runner.store
    before = store.get(store.me, "pushed/apps")
    node.commands.push("apps", state)
    await node.pushes.save("apps", state)
    await until_async(lambda: store.get(store.me, "pushed/apps") != before)


def state_of(node: Parts) -> SourceState | None:
    return node.runner.runners[0].state


async def test_a_document_returns_with_its_checks_and_an_empty_one_stays_empty(tmp_path: Path) -> None:
    for last, state in ((None, OLD), (OLD, SourceState())):
        async with started(tmp_path) as node:
            assert state_of(node) == last
            await push(node, state)
            assert not any(b"hush" in value for value in node.runner.store.own().values())
        assert (tmp_path / FILE).stat().st_mode & 0o777 == 0o600
    async with started(tmp_path) as node:
        assert (state_of(node), accepted(node)) == (SourceState(), set())


async def test_the_file_counts_when_the_store_is_behind_it(tmp_path: Path) -> None:
    async with started(tmp_path) as node:
        await push(node, OLD)
    shutil.copy(tmp_path / "store.db", tmp_path / "behind")
    async with started(tmp_path) as node:
        await push(node, NEW)
    shutil.copy(tmp_path / "behind", tmp_path / "store.db")
    async with started(tmp_path) as node:
        assert (state_of(node), accepted(node)) == (NEW, {"tcp://11.0.0.2:80"})


@pytest.mark.parametrize("has_serial", [False, True], ids=["pushed to a release that saves nothing", "the file is an old one"])
async def test_a_stale_file_brings_nothing_back(tmp_path: Path, has_serial: bool) -> None:
    async with started(tmp_path) as node:
        await push(node, OLD)
        old = (tmp_path / FILE).read_bytes()
        if has_serial:
            await push(node, NEW)
        node.commands.push("apps", NEW)
        await until_async(lambda: accepted(node) == {"tcp://11.0.0.2:80"})
    (tmp_path / FILE).write_bytes(old)
    async with started(tmp_path) as node:
        assert (state_of(node), accepted(node)) == (None, {"tcp://11.0.0.2:80"})
        assert "older than its last push" in await texts(node, "state")
        assert "checks of tcp://11.0.0.2:80 have stopped" in await texts(node, "check")
        await push(node, NEW)
        await node.runner.wait_applied()
        assert await texts(node, "state") == ""
        assert "have stopped" not in await texts(node, "check")


async def test_a_damaged_file_is_kept_and_reported_and_the_vips_stay(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with started(tmp_path) as node:
        await push(node, OLD)
    plain = json.loads((tmp_path / FILE).read_text())
    plain["document"]["vip"][0]["check"]["headers"] = "hush"
    (tmp_path / FILE).write_text(json.dumps(plain))
    async with started(tmp_path) as node:
        assert accepted(node) == {"tcp://11.0.0.1:80"}
        problem = await texts(node, "state")
    assert "is damaged" in problem
    assert "hush" not in problem + caplog.text
    assert json.loads((tmp_path / f"{FILE}.damaged").read_text()) == plain


async def test_a_push_that_cannot_be_saved_applies_and_is_saved_later(tmp_path: Path) -> None:
    async with started(tmp_path) as node:
        (tmp_path / FILE).mkdir()
        await push(node, NEW)
        assert accepted(node) == {"tcp://11.0.0.2:80"}
        assert "cannot be saved" in await texts(node, "state")
        (tmp_path / FILE).rmdir()
        await until_async(lambda: not list(node.pushes.problems()))
    assert (tmp_path / FILE).is_file()


async def test_a_push_that_a_reboot_has_lost_is_reported(tmp_path: Path) -> None:
    state = tmp_path / "a"
    async with daemon(tmp_path / "peer") as peer:
        async with daemon(state, PUSH, peer) as node:
            await push(node, OLD)
        shutil.copytree(state, tmp_path / "read-only")
        async with daemon(state, PUSH, peer) as node:
            await push(node, NEW)
            await until_async(lambda: list(peer.runner.store.shared("pushed/").values()) == [b"2"])
        for name in (FILE, "store.db"):
            shutil.copy(tmp_path / "read-only" / name, state)
        async with daemon(state, PUSH, peer) as node:
            await until_async(lambda: any("last push was lost" in text for _, text in node.pushes.problems()))
            await node.pushes.save("apps", OLD)
            assert list(node.pushes.problems()) == []
            await until_async(lambda: list(peer.runner.store.shared("pushed/").values()) == [b"1"])


async def test_nothing_returns_after_leaving(tmp_path: Path) -> None:
    async with started(tmp_path) as node:
        await push(node, OLD)
    async with open_node(
        settings=load_config(tmp_path / "config.toml"), kernel=FakeKernel(real_checks=False), leave_at_end=True
    ) as leaving:
        await parts_of(leaving).runner.wait_applied()
    async with started(tmp_path) as node:
        assert accepted(node) == set()


async def test_the_document_goes_with_its_source(tmp_path: Path) -> None:
    async with started(tmp_path) as node:
        await push(node, OLD)
        await Reloader(parts=node, load=lambda: replace(node.configurator.config, sources=())).reload()
        assert not (tmp_path / FILE).exists()
        await until_async(lambda: "pushed/apps" not in node.runner.store.own())
