"""What whole nodes make of mistakes in a VIP file: in their kernels, their status and their log."""

import logging

import pytest

from pyminuteman import open_node
from pyminuteman.node.node import parts_of
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.node.one_vip import member
from tests.support.node.problems import problem
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio

VIP = '[[vip]]\nlisten = "tcp://{}:80"\nbackend = [{{ address = "10.0.0.5", port = 8080 }}]\n'


def save(directory, text):
    (directory / ".new").write_text(text)
    (directory / ".new").rename(directory / "web.toml")


def addresses(kernel):
    return sorted(service.key.address for service in kernel.read())


async def test_a_mistyped_vip_stays_on_all_hosts_and_across_a_restart(tmp_path, caplog):
    (files := tmp_path / "vips").mkdir()
    save(files, VIP.format("198.18.0.1") + VIP.format("198.18.0.2"))
    here, there = FakeKernel(), FakeKernel()
    options = {"sources": {"files": files}, "state_directory": tmp_path / "state"}
    async with member("other", there) as other:
        async with member("host", here, other, **options) as host:
            await until_async(lambda: addresses(there) == ["198.18.0.1", "198.18.0.2"])
            save(files, VIP.format("192.18.0.1") + VIP.format("198.18.0.2"))
            assert "tcp://198.18.0.1:80 stays in use" in await problem(host, "source_problem")
            assert "192.18.0.1" in await problem(other, "refused")
            assert addresses(here) == addresses(there) == ["198.18.0.1", "198.18.0.2"]
        assert caplog.text.count("tcp://198.18.0.1:80 stays in use") == 1
        save(files, VIP.format("192.18.0.1"))
        async with member("host", here, other, **options) as host:
            await until_async(lambda: addresses(here) == addresses(there) == ["198.18.0.1"])
            assert "added tcp://192.18.0.1:80" in await problem(host, "source_problem")
            save(files, "# nothing\n")
            await until_async(lambda: addresses(here) == addresses(there) == [])
            await until_async(lambda: not parts_of(other).runner.store.entries("edit/"))


async def test_each_mistake_is_logged_once(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("pyminuteman.controller.claims.sources.REPORT_AFTER_SECONDS", 0)
    caplog.set_level(logging.INFO, "pyminuteman")
    wrong = VIP.format("198.18.0.1") + "shape = 1\n"
    save(tmp_path, wrong)
    kernel = FakeKernel()
    async with open_node(kernel=kernel, sources={"files": tmp_path}) as node:
        await problem(node, "source_problem")
        save(tmp_path, VIP.format("198.18.0.2") + wrong)  # the mistake moves to another line
        await until_async(lambda: addresses(kernel) == ["198.18.0.2"])
        save(tmp_path, "[vip]\n")
        await until_async(lambda: parts_of(node).runner.events.counts["source_failing"])
        assert [problem.kind for problem in (await node.status()).problems] == ["source_failing"]
        assert (caplog.text.count("unknown key 'shape'"), caplog.text.count("write [[vip]]")) == (1, 1)
        save(tmp_path, "".join(VIP.format(f"198.18.1.{number}") + "size = 1\n" for number in range(25)))
        await until_async(lambda: "5 more lines" in caplog.text)
