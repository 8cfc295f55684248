"""Daemons learn from each other which sources operators write. Whole nodes on loopback, with doubles of the kernel."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from pyminuteman.api.problems import problems
from pyminuteman.config.load import load_config
from pyminuteman.kv import Enable, SharedKey
from pyminuteman.node import open_node, operator_sources
from pyminuteman.node.node import Parts, parts_of
from pyminuteman.sources import kinds
from pyminuteman.sources.base import SourceState
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.model import VIP, Backend, VIPKey
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio

WEB = VIP(VIPKey.tcp("11.0.0.1", 80), (Backend("10.0.0.5", 8080),))
PUSH = 'source = [{ name = "apps", place = "push:" }]'
FLAG = SharedKey.flag("operator-source/apps")


@asynccontextmanager
async def daemon(directory: Path, text: str = "", contact: Parts | None = None) -> AsyncIterator[Parts]:
    """A node that is configured as a daemon is. It has a file source with nothing in it, unless the text names sources."""
    await trio.Path(directory).mkdir(exist_ok=True)
    (directory / "empty.toml").write_text("vip = []\n")
    if "source = [" not in text:
        text += f'\nsource = [{{ name = "files", place = "file:{directory}/empty.toml" }}]'
    contacts = "" if contact is None else f'"{contact.runner.membership.me.endpoint}"'
    (directory / "config.toml").write_text(
        f'node = {{ name = "{directory.name}", bind = "127.0.0.1:0", state_directory = "{directory}" }}\n'
        f'cluster = {{ insecure = true, contacts = [{contacts}] }}\napi.socket = "{directory}/api.sock"\n'
        f'ipvs.managed = ["11.0.0.0/8"]\n{text}\n'
    )
    async with open_node(settings=load_config(directory / "config.toml"), kernel=FakeKernel(real_checks=False)) as node:
        yield parts_of(node)


def accepted(node: Parts) -> set[str]:
    return {str(claim.vip.key) for claim in node.runner.parts.builder.judgement.accepted}


def refused(node: Parts) -> set[str]:
    return {str(refusal.vip) for refusal in node.runner.parts.builder.judgement.refusals}


async def texts(node: Parts, kind: str) -> str:
    return "\n".join(problem.text for problem in problems(await node.status.observe()) if problem.kind == kind)


@pytest.fixture
def labels(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A source called ``apps`` that is trusted as Docker is, and asks for an address."""
    factory = kinds.KINDS["file"]
    monkeypatch.setitem(kinds.KINDS, "labels", factory)
    monkeypatch.setitem(kinds._kinds, "labels", kinds.Kind(factory, "backends"))
    (tmp_path / "labels.toml").write_text('vip = [{ listen = "tcp://11.0.0.9:80", backend = [{ address = "10.0.0.9" }] }]')
    return f'source = [{{ name = "apps", place = "labels:{tmp_path}/labels.toml" }}]'


async def test_a_vip_pushed_on_one_host_is_accepted_by_all_that_have_no_rules(tmp_path: Path) -> None:
    rules = 'policy.rule = [{ principal = "nobody" }, {}]'
    async with daemon(tmp_path / "a", PUSH) as a, daemon(tmp_path / "b", "", a) as b, daemon(tmp_path / "c", rules, a) as c:
        a.commands.push("apps", SourceState((WEB,)))
        await until_async(lambda: accepted(b) == {str(WEB.key)})
        await until_async(lambda: c.runner.store.read(FLAG) and refused(c) == {str(WEB.key)})
        assert "Rules replace the default" in await texts(c, "refused")


async def test_labels_gain_nothing_when_their_source_changes_its_kind(tmp_path: Path, labels: str) -> None:
    async with daemon(tmp_path / "c") as c:
        async with daemon(tmp_path / "b", labels, c):
            await until_async(lambda: refused(c))
        async with daemon(tmp_path / "b", PUSH, c) as b:
            await b.runner.wait_applied()
            await b.runner.wait_applied()
            assert operator_sources.trusted(b.runner.store) == {"files"}
            b.commands.push("apps", SourceState((WEB,)))
            await until_async(lambda: accepted(c) == {str(WEB.key)})


async def test_labels_gain_nothing_when_their_node_has_gone(tmp_path: Path, labels: str) -> None:
    async with daemon(tmp_path / "a", PUSH) as a:
        store = a.runner.store
        async with daemon(tmp_path / "b", labels, a) as b:
            await until_async(lambda: store.read(SharedKey.flag("label-source/apps")))
            await b.runner.store.leave()
        await until_async(lambda: not store.entries("label-source/"))
        await operator_sources.declare(store, written=["apps"], labelled=[])
        assert operator_sources.trusted(store) == set()
        assert "Rename this source" in await texts(a, "settings")


@pytest.mark.heavy
async def test_labels_gain_nothing_from_a_flag_of_the_same_name(tmp_path: Path, labels: str) -> None:
    async with daemon(tmp_path / "c") as c:
        async with daemon(tmp_path / "b", labels, c):
            await until_async(lambda: refused(c))
            await c.runner.store.update(FLAG, Enable())  # as a node of 0.2.0 with such a source would
            assert "apps" not in operator_sources.trusted(c.runner.store)
            async with daemon(tmp_path / "a", PUSH, c) as a:
                await until_async(lambda: not c.runner.store.read(FLAG))
                await until_async(
                    lambda: operator_sources.readers_of_labels(a.runner.store).get("apps") in a.runner.membership.members()
                )
                assert "on b that is the name of a source which may not choose addresses" in await texts(a, "settings")
                assert accepted(c) == set()
        async with daemon(tmp_path / "a", PUSH, c) as a, daemon(tmp_path / "b", "", c):
            a.commands.push("apps", SourceState((WEB,)))
            await until_async(lambda: accepted(c) == {str(WEB.key)})
            assert await texts(a, "settings") == ""
