"""Whole nodes whose store is in a real etcd, which is then reinstalled."""

import pytest
import trio

from pyminuteman.sources.base import SourceState
from tests.support.node.pushed_sources import FLAG, PUSH, WEB, accepted, daemon, refused, texts
from tests.support.servers.etcd_server import EtcdCluster, why_no_etcd
from tests.support.tools import missing
from tests.support.waiting import until_async

pytestmark = [pytest.mark.trio, pytest.mark.servers]


async def test_the_outage_shows_and_all_nodes_accept_the_same_sources_afterwards(tmp_path):
    if reason := why_no_etcd():
        missing(reason)
    with EtcdCluster(tmp_path) as etcd:
        store = f'store = {{ engine = "etcd", etcd.endpoints = ["{etcd.urls[0]}"] }}\n'
        async with daemon(tmp_path / "reader", store + PUSH) as reader, daemon(tmp_path / "other", store, reader) as other:
            reader.runner.runners[0].source.push(SourceState((WEB,)))
            await until_async(lambda: accepted(other))
            (member,) = etcd.members
            member.kill()
            await until_async(lambda: all(node.runner.controller.steering.fallbacks.are_wanted for node in (reader, other)))
            assert "are not arriving" in await texts(other, "check")
            assert not await texts(reader, "check")
            member.wipe()
            await trio.to_thread.run_sync(member.start)
            await until_async(lambda: not reader.runner.store.problem and not other.runner.store.problem)
            async with daemon(tmp_path / "newcomer", store, reader) as newcomer:
                await until_async(lambda: newcomer.runner.store.read(FLAG) and accepted(newcomer) and accepted(other))
            assert not refused(other)
