"""What an operator sees of a VIP's own check: in the status, the API, a dump, and by ``minuteman vips check``."""

import logging
from dataclasses import replace
from functools import partial

import pytest
import trio

from pyminuteman import VIP, Backend, HealthCheck, open_node
from pyminuteman.controller.status.reader import vip_verdicts
from pyminuteman.node.node import parts_of
from pyminuteman.testing.fake_kernel import FakeKernel
from pyminuteman.vips.health_check import InvalidHealthCheck
from pyminuteman.vips.model import VIPSettings
from tests.support.cli.dumps import (
    contents,
    quick,  # noqa: F401 - a fixture
)
from tests.support.controller.command_checks import by_file
from tests.support.node.one_vip import ONE, TWO, member, rows
from tests.support.node.operating import (
    minuteman,
    nowhere,  # noqa: F401 - a fixture
    serving,
)
from tests.support.node.problems import problem
from tests.support.waiting import until_async

pytestmark = pytest.mark.trio


async def test_vips_check_fails_when_the_vip_only_fails_open(tmp_path):
    (tmp_path / "up-10.0.0.5").touch()
    kernel, check = FakeKernel(real_checks=True), partial(minuteman, tmp_path, "vips", "check", "tcp://198.18.0.1:80")
    async with open_node(kernel=kernel) as node, serving(node, tmp_path):
        await node.set_vips([VIP.tcp("198.18.0.1", 80, [ONE, TWO], by_file(tmp_path, "up"))])
        assert "exited with status 1" in await problem(node, "backends")
        await until_async(lambda: rows(kernel) == {"198.18.0.1:80": {"10.0.0.5": 1, "10.0.0.6": 0}})
        assert await check() == await check("--at-least", "2", expect=1) == "tcp://198.18.0.1:80: 1 working backend\n"
        (tmp_path / "up-10.0.0.5").unlink()
        assert "exited with status 1" in await problem(node, "failed_open")
        await trio.sleep(0.3)  # the API repeats its last answer for a quarter of a second
        assert "0 working backends" in await check(expect=1)
        await minuteman(tmp_path, "vips", "check", "tcp://198.18.0.2:80", expect=1)


async def test_a_replica_is_no_problem_until_it_has_no_role_at_all(tmp_path):
    for name in ("primary-10.0.0.5", "replica-10.0.0.6"):
        (tmp_path / name).touch()
    primary = VIP.tcp("198.18.0.1", 80, [ONE, TWO], by_file(tmp_path, "primary", when_all_fail="refuse"))
    replicas = VIP.tcp("198.18.0.2", 80, [ONE, TWO], by_file(tmp_path, "replica"))

    def in_other_roles():
        return sum(exclusion.has_other_role for exclusion in parts_of(node).runner.state.exclusions)

    async with open_node(kernel=FakeKernel(real_checks=True)) as node:
        await node.set_vips([primary, replicas])
        await until_async(lambda: in_other_roles() == 2)
        assert [problem.text for problem in (await node.status()).problems] == []
        (tmp_path / "replica-10.0.0.6").unlink()
        assert "10.0.0.6" in await problem(node, "backends")


async def test_a_backup_that_stands_by_is_no_problem_and_a_missing_tag_or_program_is():
    async with open_node(kernel=FakeKernel()) as node:
        await node.set_vips([VIP.tcp("198.18.0.1", 80, [ONE, replace(TWO, backup=True)])])
        assert (await node.status()).summary.text == "All is well: 1 VIP, 1 node"
        with pytest.raises(InvalidHealthCheck, match="is not an executable program"):
            await node.set_vips([VIP.tcp("198.18.0.1", 80, [ONE], VIPSettings(check=HealthCheck("exec", command=["/no"])))])
        await node.set_vips([VIP.tcp("198.18.0.1", 80, [ONE], VIPSettings(prefer="zone"))])
        assert "prefer = 'zone' has no effect here" in await problem(node, "prefer")


async def test_a_check_of_a_guarded_port_is_not_made_and_the_status_says_so():
    async with open_node(kernel=FakeKernel(), settings={"node": {"addresses": ["10.0.0.5"]}}) as node:
        await node.set_vips([VIP.tcp("198.18.0.1", 80, [ONE], VIPSettings(check=HealthCheck("tcp", port=22)))])
        assert "10.0.0.5:22 is a guarded port of a host" in await problem(node, "check")


@pytest.mark.usefixtures("quick")
async def test_no_secret_of_a_check_is_shown_or_leaves_its_node(tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    check = {"kind": "http", "path": "/up?key=hush", "headers": {"Key": "hush"}}
    settings = VIPSettings(check=HealthCheck(**check), when_all_fail="refuse")
    async with (
        member("a", FakeKernel(), settings={"health": {"check": check}}) as a,
        member("b", FakeKernel(), a, settings={"health": {"check": "http:/up?key=hush"}}) as b,
    ):
        await a.set_vips([VIP.tcp("198.18.0.1", 80, [Backend("10.0.0.5", 80)], settings)])
        await until_async(lambda: any("unreachable" in verdict.reason for verdict in vip_verdicts(parts_of(b).runner).values()))
        assert b"hush" not in b"".join(parts_of(a).runner.store.own().values())
        for name, node in (("a", a), ("b", b)):
            async with serving(node, tmp_path):
                await minuteman(tmp_path, "dump", "--output", str(tmp_path / name))
            files, _ = contents(tmp_path / name)
            assert "Network is unreachable" in files["api/backends.json"]
            assert "/up?***" in files["api/config.json"]
            assert [path for path, text in files.items() if "hush" in text] == []
    assert "hush" not in caplog.text
