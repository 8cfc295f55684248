"""The mirror beside a server that gives answers which a real etcd cannot be made to repeat."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from types import SimpleNamespace
from typing import cast

import trio

from pyminuteman.etcd.client import EtcdClient
from pyminuteman.etcd.errors import EtcdCompacted
from pyminuteman.etcd.mirror import PrefixMirror
from tests.support.virtual_time import on_virtual_clock


class AlwaysCompacted:
    """An empty prefix at revision 5, for which no watch begins."""

    async def read_prefix(self, *_: object, **_limits: int) -> tuple[list[object], int, int]:
        return [], 5, 1

    async def range(self, *_: object, **_options: int) -> SimpleNamespace:
        return SimpleNamespace(items=(), count=0, header=SimpleNamespace(revision=5, cluster_id=1))

    @asynccontextmanager
    async def watch(self, _prefix: bytes, revision: int) -> AsyncIterator[None]:
        await trio.sleep(0.001)
        if revision:
            raise EtcdCompacted("compacted", revision + 1)
        yield


@on_virtual_clock
async def test_watches_that_all_end_as_compacted_are_repeated_with_a_pause() -> None:
    mirror = PrefixMirror(cast("EtcdClient", AlwaysCompacted()), b"/a/", Random(1))  # noqa: S311 - of a test
    with trio.move_on_after(10):
        await mirror.follow(len)
    assert 10 <= mirror.compactions <= 25
