"""A VIP without a working backend is named in the status, the lists and the metrics, with its title."""

import getpass
import json
import os
from dataclasses import replace
from datetime import UTC, datetime

import pytest

from pyminuteman import VIP, Backend, VIPSettings, open_node
from pyminuteman.api.async_client import AsyncDaemonClient
from pyminuteman.cli.backends import backend_lines, filter_backends
from pyminuteman.cli.status import status_lines
from pyminuteman.cli.vips.list import vip_lines
from pyminuteman.controller.refusals import RECENT_SECONDS, Refusals
from pyminuteman.node.node import parts_of
from pyminuteman.server.answers import dump_chunks
from pyminuteman.server.metrics.table import exposition
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.views.node import status_view
from pyminuteman.views.vips import backends_view
from pyminuteman.vips.claims import Claim, join
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio
TITLE = 'the "shop"'


def vip(number, backends=2, **settings):
    listed = [Backend(f"10.0.{number}.{host + 1}", 80) for host in range(backends)]
    return VIP.tcp(f"198.18.0.{number}", 80, listed, VIPSettings(**settings))


def plain(answer):
    return json.loads(b"".join(dump_chunks(answer)))


def metrics(observation):
    return b"".join(exposition(observation, {}, ())).decode()


async def test_dead_vips_differ_from_one_that_lacks_a_backend():
    kernel = FakeKernel()
    async with open_node(kernel=kernel) as node:
        await node.set_vips([vip(1), vip(2), vip(3, title=TITLE), vip(4, 1, when_all_fail="refuse"), vip(5, 0)])
        await node.drain(backend="10.0.1.1:80")
        for backend in "10.0.2.1:80", "10.0.3.1:80", "10.0.3.2:80", "10.0.4.1:80":
            kernel.set_healthy(backend, False)
        history = parts_of(node).runner.change_events.failures
        await until_async(lambda: sum(map(len, history.known.values())) == 4)
        seen = await parts_of(node).status.observe()
    backends, status = plain(backends_view(seen)), status_view(seen)
    assert [line.split()[1:6] for line in vip_lines(backends, wide=False)][1:] == [
        ["up", "1", "0", "1", "0"],
        ["degraded", "1", "1", "0", "0"],
        ["down", "0", "2", "0", "0"],
        ["down", "0", "1", "0", "0"],
        ["empty", "0", "0", "0", "0"],
    ]
    assert [row["outage"] for row in backends["vips"]] == ["", "", "failed_open", "down", "empty"]
    text = "\n".join(backend_lines(filter_backends(backends, None, out_only=True), datetime.now(UTC)))
    assert f"tcp://198.18.0.3:80 ({TITLE})" in text
    assert [text.count(words) for words in ("since ", "has failed 1 time", "clients are refused")] == [4, 4, 2]
    assert status.summary.verdict == "bad"
    assert [finding.state for finding in status.summary.findings] == ["out", "out", "degraded", "empty"]
    lines = metrics(seen).splitlines()
    assert 'minuteman_vip_working_backends{service="tcp://198.18.0.3:80",title="the \\"shop\\""} 0' in lines
    assert 'minuteman_backend_failures_total{service="tcp://198.18.0.2:80",title="",backend="10.0.2.1:80"} 1' in lines
    assert sum(line.startswith("minuteman_backend_failing{") for line in lines) == 4


async def test_an_empty_vip_is_shown_but_is_a_problem_only_while_it_has_clients():
    async with open_node(kernel=FakeKernel()) as node:
        await node.set_vips([empty := vip(1, 0)])
        seen = await parts_of(node).status.observe()
    status = status_view(seen)
    assert (status.state, status.problems, status.summary.verdict) == ("running", [], "degraded")
    assert "  ! empty: tcp://198.18.0.1:80 refuses its clients" in "\n".join(status_lines(plain(status), datetime.now(UTC)))
    asked = replace(seen, refused={empty.key: Refusals(7, seen.moment.clock - 1)})
    status = status_view(asked)
    assert (status.state, [problem.kind for problem in status.problems], status.summary.verdict) == (
        "degraded",
        ["backends"],
        "bad",
    )
    assert 'minuteman_connections_failed_total{service="tcp://198.18.0.1:80",backend=""} 7' in metrics(asked)
    assert status_view(replace(seen, refused={empty.key: Refusals(7, seen.moment.clock - RECENT_SECONDS)})).state == "running"


async def test_a_few_dead_vips_keep_their_names_among_many_degraded_ones():
    kernel = FakeKernel()
    async with open_node(kernel=kernel) as node:
        await node.set_vips([*(vip(number) for number in range(1, 7)), vip(9, 1)])
        for number in (*range(1, 7), 9):
            kernel.set_healthy(f"10.0.{number}.1:80", False)
        await until_async(lambda: len(parts_of(node).runner.change_events.failures.known) == 7)
        brief = (await node.status()).summary.brief
    assert [(finding.state, finding.vip) for finding in brief] == [("out", "tcp://198.18.0.9:80"), ("degraded", None)]


async def test_a_title_that_only_one_copy_has_is_no_conflict():
    joined, conflicts = join([Claim(vip(1), "files", "a"), Claim(vip(1, title="shop"), "files", "b")])
    assert (joined.settings.title, conflicts) == ("shop", ())
    joined, conflicts = join([Claim(vip(1, title="store"), "files", "a"), Claim(vip(1, title="shop"), "files", "b")])
    assert (joined.settings.title, len(conflicts)) == ("store", 1)


async def test_a_drain_names_its_host_and_the_user_behind_sudo(tmp_path, monkeypatch):
    monkeypatch.setenv("SUDO_USER", "alice")
    settings = {"api": {"socket": str(tmp_path / "api.sock")}}
    async with open_node(kernel=FakeKernel(), name="web1", api=True, settings=settings) as node:
        await node.set_vips([vip(1)])
        async with AsyncDaemonClient(tmp_path / "api.sock") as client:
            await client.drain(backend="10.0.1.1:80")
        drained = (await node.status()).summary.drained
    user = "alice" if os.geteuid() == 0 else getpass.getuser()  # only root may speak for another
    assert f"drained by {user} on web1" in drained[0].text
