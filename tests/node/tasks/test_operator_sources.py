"""Daemons learn from each other which sources operators write. Whole nodes on loopback, with doubles of the kernel."""

from pathlib import Path

import pytest

from pyminuteman.kv import Enable, SharedKey
from pyminuteman.node.tasks import operator_sources
from pyminuteman.sources import kinds
from pyminuteman.sources.base import SourceState
from tests.support.node.pushed_sources import FLAG, PUSH, WEB, accepted, daemon, refused, texts
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio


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


async def test_labels_gain_nothing_from_a_flag_of_the_same_name(tmp_path: Path, labels: str) -> None:
    async with daemon(tmp_path / "c") as c:
        async with daemon(tmp_path / "b", labels, c):
            await until_async(lambda: refused(c))
            await c.runner.store.update(FLAG, Enable())  # as a node would that has not seen the mark yet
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
