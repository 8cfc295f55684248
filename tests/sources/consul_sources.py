"""Sources of a stand-in for a Consul, for tests."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest
import trio

from pyminuteman.http_client import HttpOptions
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import SourceState
from pyminuteman.sources.consul.source import ConsulOptions, ConsulSource
from tests.support.servers.consul_double import ConsulDouble
from tests.support.waiting import PATIENCE_SECONDS, until_async

PATIENCE = PATIENCE_SECONDS
TAG = "minuteman.vip=tcp://11.0.0.1:80"
QUICK: dict[str, Any] = {"pause_seconds": 0.01, "settle_seconds": 0.0}


@pytest.fixture
async def consul() -> AsyncIterator[ConsulDouble]:
    async with ConsulDouble().serving() as double:
        yield double


def source_of(consul: ConsulDouble, http: HttpOptions | None = None, **options: Any) -> ConsulSource:
    http = HttpOptions(timeout_seconds=PATIENCE) if http is None else http
    return ConsulSource(consul.url, ConsulOptions(**(QUICK | options)), http, random=Random(1), backoff=Backoff(0.02, 0.1))  # noqa: S311


def shown(state: SourceState) -> dict[str, list[str]]:
    return {str(vip.key): [f"{backend.address}*{backend.weight}" for backend in vip.backends] for vip in state.vips}


async def following(states: AsyncIterator[SourceState]) -> dict[str, list[str]]:
    with trio.fail_after(PATIENCE):
        return shown(await anext(states))


@asynccontextmanager
async def settled(consul: ConsulDouble, source: ConsulSource, queries: int) -> AsyncIterator[AsyncIterator[SourceState]]:
    """Its first state was read, and so many blocking queries are open."""
    async with source.states() as states:
        await following(states)
        await until_async(lambda: consul.waiting == queries)
        yield states
