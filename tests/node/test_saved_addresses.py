"""A daemon that starts before the name server. Whole nodes, with doubles of the kernel."""

import pytest

from tests.sources.support import Resolver
from tests.support.node.pushed_sources import daemon, texts
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio


def served(node):
    claims = node.runner.parts.builder.judgement.accepted
    return {(str(claim.vip.key), str(backend.key), backend.weight) for claim in claims for backend in claim.vip.backends}


async def test_edits_take_effect_with_the_addresses_from_before_the_restart(tmp_path, monkeypatch):
    monkeypatch.setattr("pyminuteman.node.parts.composition.ALONE_SECONDS", 0.0)
    resolver, path = Resolver(monkeypatch, {"web": ["10.9.0.1"]}), tmp_path / "web.toml"
    text = f'health.check = ""\nsource = [{{ name = "files", place = "file:{path}" }}]'
    path.write_text('[[vip]]\nlisten = "tcp://11.0.0.1:80"\nbackend = ["web", "typo", "10.9.0.7"]\n')
    async with daemon(tmp_path, text) as node:
        await until_async(lambda: len(served(node)) == 2)
        await until_async((tmp_path / "host-names.json").exists)

    resolver.names.clear()
    path.write_text('[[vip]]\nlisten = "tcp://11.0.0.2:80"\nbackend = [{ address = "web", port = 81, weight = 3 }, "typo"]\n')
    async with daemon(tmp_path, text) as node:
        await until_async(lambda: served(node) == {("tcp://11.0.0.2:80", "10.9.0.1:81", 3)})
        await node.waits.applied(["files"])
        assert "web cannot be looked up (web); it keeps its last addresses" in await texts(node, "source_problem")
