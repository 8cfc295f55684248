"""The host follows the table beside it."""

import threading
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from random import Random

import pytest
import trio

from pyminuteman.controller.kernel.host_follower import HashedAddresses, HostFollower
from pyminuteman.host.errors import HostSetupError
from pyminuteman.ipvs import Persistence, ServiceKey
from pyminuteman.vips.model import VIPKey
from tests.support.controller import probing_host
from tests.support.waiting import PATIENCE_SECONDS, until_async

WEB, API, MARK = ServiceKey.tcp("11.0.0.1", 80), ServiceKey.tcp("11.0.0.2", 80), ServiceKey.fwmark(7)


class Host:
    """Takes as long as the test says."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, set[str], list[ServiceKey]]] = []
        self.free = threading.Event()
        self.free.set()
        self.failing: set[str] = set()

    def _call(self, name: str, addresses: Iterable[str], services: Iterable[ServiceKey]) -> None:
        self.calls.append((name, set(addresses), list(services)))
        assert self.free.wait(PATIENCE_SECONDS)
        if name in self.failing:
            raise HostSetupError("firewall", f"{name} fails")

    def before_ipvs(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> None:
        self._call("before", addresses, services)

    def after_ipvs(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> None:
        self._call("after", addresses, services)

    def audit(self, addresses: Iterable[str], services: Iterable[ServiceKey]) -> bool:
        self._call("audit", addresses, services)
        return False


def test_the_addresses_that_tell_clients_apart_are_followed() -> None:
    def resolutions(*settings: dict) -> Mapping:
        vips = [probing_host.web(at=VIPKey.tcp(f"11.0.0.{last}", 80), **setting) for last, setting in enumerate(settings, 1)]
        return probing_host.Host(*vips).state.resolutions

    hashed = HashedAddresses()
    sticky = {"persistence": Persistence()}
    assert hashed.follow(resolutions({}, {"scheduler": "sh"}, {"scheduler": "dh"}, sticky)) == {"11.0.0.2", "11.0.0.4"}
    assert hashed.follow(resolutions({"scheduler": "mh"}, {})) == {"11.0.0.1"}


@asynccontextmanager
async def following(host: Host, told: list[tuple[str, ...]]) -> AsyncIterator[HostFollower]:
    one = HostFollower(host, on_errors=told.append, limiter=None, rng=Random(1))  # noqa: S311 - of a test
    async with trio.open_nursery() as nursery:
        nursery.start_soon(one.run)
        with trio.fail_after(PATIENCE_SECONDS):
            yield one
        nursery.cancel_scope.cancel()


@pytest.mark.trio
async def test_the_host_is_updated_only_on_changes() -> None:
    host, then = Host(), list[int]()
    async with following(host, []) as one:
        await one.caught_up()  # with nothing to follow
        assert one.announced() is None
        one.follow(frozenset({WEB, MARK}), audit=False, then=lambda: then.append(1))
        await one.caught_up()
        assert host.calls == [
            (name, {"11.0.0.1"}, sorted([WEB, MARK], key=lambda key: key.packed)) for name in ("before", "after")
        ]
        one.follow(frozenset({WEB, MARK}), audit=False, then=lambda: then.append(2))
        assert then == [1, 2], "there was nothing to wait for"
        one.follow(frozenset({WEB, MARK}), audit=True, then=lambda: then.append(3))
        await one.caught_up()
        assert [name for name, _, _ in host.calls] == ["before", "after", "before", "audit", "after"]
        assert then == [1, 2, 3]


@pytest.mark.trio
async def test_the_newest_host_update_wins_and_keeps_a_pending_audit() -> None:
    host, then = Host(), list[int]()
    async with following(host, []) as one:
        one.follow(frozenset(), audit=False, then=lambda: then.append(0))
        await one.caught_up()
        host.free.clear()
        try:
            one.follow(frozenset({WEB}), audit=False, then=lambda: then.append(1))
            await until_async(lambda: len(host.calls) >= 3)
            one.follow(frozenset(), audit=True, then=lambda: then.append(2))
            assert one.announced() == (frozenset(), {WEB}, frozenset())
            one.follow(frozenset({API}), audit=False, then=lambda: then.append(4))
            assert one.announced() == (frozenset(), {WEB}, {API}), "either may be there, or come"
            one.follow(frozenset(), audit=False, then=lambda: then.append(3))
        finally:
            host.free.set()
        await one.caught_up()
        assert then == [0, 1, 3]
        assert [(name, len(services)) for name, _, services in host.calls[2:]] == [
            ("before", 1), ("after", 1), ("before", 0), ("audit", 0), ("after", 0)]  # fmt: skip


@pytest.mark.trio
async def test_a_failed_host_update_is_reported_and_retried() -> None:
    host, told, then = Host(), list[tuple[str, ...]](), list[int]()
    async with following(host, told) as one:
        host.failing = {"before", "after"}
        one.follow(frozenset({WEB}), audit=False, then=lambda: then.append(1))
        await one.caught_up()
        assert told == [("firewall: before fails", "firewall: after fails")]
        assert then == [1], "names do not wait for what may never be"
        host.failing = {"after"}
        await until_async(lambda: len(told) >= 2)
        host.failing = set()
        one.follow(frozenset({WEB}), audit=False, then=lambda: then.append(2))  # and at once when something is to follow
        await one.caught_up()
        assert told[1:] == [("firewall: after fails",), ()]
