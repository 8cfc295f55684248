"""What runs on trio says, where trio does not run, how to run it."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest

from pyminuteman import MinutemanError
from pyminuteman.addresses import NodeId
from pyminuteman.errors import NoTrioLoop
from pyminuteman.etcd.client import EtcdClient
from pyminuteman.health.checks import CommandCheck, HTTPCheck, TCPCheck
from pyminuteman.health.monitor import open_monitor
from pyminuteman.kv.etcd import open_etcd_store
from pyminuteman.sources.consul.source import ConsulSource
from pyminuteman.sources.etcd import EtcdSource
from pyminuteman.sources.options import parse_source
from pyminuteman.sources.push import PushSource

ETCD = ["http://127.0.0.1:2379"]
OPENED: dict[str, Callable[[], AbstractAsyncContextManager[Any]]] = {
    "etcd store": lambda: open_etcd_store(ETCD, NodeId(bytes(16))),
    "etcd client": lambda: EtcdClient(ETCD),
    "file source": lambda: parse_source(Path("/nonexistent")).states(),
    "push source": lambda: PushSource().states(),
    "etcd source": lambda: EtcdSource(ETCD, "/vips/").states(),
    "consul source": lambda: ConsulSource("http://127.0.0.1:8500").states(),
    "monitor": open_monitor,
}
RUN: dict[str, Callable[[], Awaitable[object]]] = {
    "tcp check": lambda: TCPCheck("127.0.0.1", 1).run(),
    "http check": lambda: HTTPCheck(address="127.0.0.1", port=1).run(),
    "command check": lambda: CommandCheck(["/bin/true"]).run(),
}


async def enter(opened: AbstractAsyncContextManager[object]) -> None:
    async with opened:
        pytest.fail("it has opened")


@pytest.mark.parametrize(
    "run", [*({name: lambda make=make: enter(make()) for name, make in OPENED.items()} | RUN).values()], ids=[*OPENED, *RUN]
)
def test_under_asyncio_the_error_says_what_to_do(run: Callable[[], Any]) -> None:
    with pytest.raises(NoTrioLoop, match=r"trio\.run\(function\).*asyncio\.to_thread.*pyminuteman\.open_node"):
        asyncio.run(run())


def test_the_error_is_ours_and_of_the_kind_that_trio_raises() -> None:
    assert issubclass(NoTrioLoop, MinutemanError)
    assert issubclass(NoTrioLoop, RuntimeError)  # as trio's own
