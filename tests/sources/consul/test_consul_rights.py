"""A Consul whose token may not see everything: what is hidden is not known, and is never taken for gone."""

from collections.abc import AsyncIterator

import pytest
import trio

from pyminuteman.sources.base import SourceState
from pyminuteman.vips.model import VIPKey
from tests.sources.consul_sources import PATIENCE, TAG, consul, following, settled, shown, source_of
from tests.support.servers.consul_double import ConsulDouble
from tests.support.waiting import until_async

__all__ = ["consul"]


@pytest.mark.parametrize("streams", [False, True])
@pytest.mark.trio
async def test_what_the_token_may_no_longer_see_stays(consul: ConsulDouble, streams: bool) -> None:
    consul.streams = streams
    for number in (1, 2, 3):
        consul.register("web", f"10.0.0.{number}", tags=(TAG,), node=f"n{number}")
    source = source_of(consul, wait_seconds=1.0)
    async with source.states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.2*1", "10.0.0.3*1"]}
        for hidden in (["n1"], ["n1", "n2"], ["web", "consul"], ["n2"]):
            consul.hide(*hidden)
            asked = len(consul.requests)
            consul.stir()
            await until_async(lambda asked=asked: len(consul.requests) > asked + 3 and consul.waiting == 2)
            assert "service web: the token may not see all of its instances" in source.status.reason
            assert source.status.counters["states"] <= 2, "the same VIP, and a problem"
        consul.register("web", "10.0.0.4", tags=(TAG,), node="n4")
        assert len((await last(states, 4))["tcp://11.0.0.1:80"]) == 4
        consul.set_status("web", "web-10.0.0.3-8080", "critical")
        assert await last(states, 3) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.2*1", "10.0.0.4*1"]}, (
            "that one is seen to fail"
        )
        consul.deregister("web", "web-10.0.0.2-8080")
        consul.hide()
        assert await last(states, 2) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.4*1"]}
        await until_async(lambda: source.status.reason == "")


async def last(states: AsyncIterator[SourceState], backends: int) -> dict[str, list[str]]:
    """The first state whose VIP has so many backends; there may be some before it that differ in their problems."""
    while len((found := await following(states))["tcp://11.0.0.1:80"]) != backends:
        pass
    return found


@pytest.mark.trio
async def test_deleted_services_are_distinguished_from_hidden_ones(consul: ConsulDouble) -> None:
    """With few rights Consul always leaves something out of its catalog."""
    at = consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.register("api", "10.0.0.2", tags=("minuteman.vip=tcp://11.0.0.2:80",))
    consul.hide("consul")
    source = source_of(consul, wait_seconds=1.0)
    async with settled(consul, source, 3) as states:
        assert source.status.reason == ""
        consul.hide("consul", "api")
        await until_async(lambda: "service api: the token may not see" in source.status.reason)
        consul.deregister("web", at)
        while (found := await following(states)) != {"tcp://11.0.0.2:80": ["10.0.0.2*1"]}:
            assert found["tcp://11.0.0.2:80"] == ["10.0.0.2*1"]


@pytest.mark.trio
async def test_a_reopened_source_remembers_hidden_instances(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.register("web", "10.0.0.2", tags=(TAG,), node="n2")
    source = source_of(consul)
    async with settled(consul, source, 2):
        consul.register("web", "10.0.0.1", tags=(TAG, "minuteman.drain=soon"))
    for hidden in ("n2", "web"):
        consul.hide(hidden)
        async with source.states() as states:
            with trio.fail_after(PATIENCE):
                state = await anext(states)
            assert (shown(state), state.unknown) == ({"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.2*1"]}, frozenset())


@pytest.mark.trio
async def test_a_token_that_was_always_restricted_is_not_a_failure(consul: ConsulDouble) -> None:
    at = consul.register("web", "10.0.0.1", tags=(TAG,))
    consul.register("web", "10.0.0.2", tags=(TAG,))
    consul.register("web", "10.0.0.3", tags=(TAG,), node="n3")
    consul.hide("n3")
    source = source_of(consul)
    async with source.states() as states:
        assert await following(states) == {"tcp://11.0.0.1:80": ["10.0.0.1*1", "10.0.0.2*1"]}
        await until_async(lambda: source.status.last_good_at is not None)
        consul.deregister("web", at)
        with trio.fail_after(PATIENCE):
            state = await anext(states)
        assert shown(state) == {"tcp://11.0.0.1:80": ["10.0.0.2*1"]}
        assert "the token may not see all of its instances" in state.problems[0].reason
        assert source.status.failures == 0


@pytest.mark.trio
async def test_a_token_without_rights_from_the_start_says_so_and_takes_nothing_away(consul: ConsulDouble) -> None:
    consul.register("web", "10.0.0.1", tags=(TAG,))
    for hidden, unknown, reason in (
        ("n1", VIPKey.tcp("11.0.0.1", 80), "service web: the token may not see all of its instances"),
        ("web", None, "catalog: the token sees no service that claims a VIP, but some services are hidden from it"),
    ):
        consul.hide(hidden)
        source = source_of(consul, wait_seconds=1.0)
        async with source.states() as states:
            with trio.fail_after(PATIENCE):
                state = await anext(states)
            assert (state.vips, state.unknown) == ((), {unknown})
            assert reason in str(state.problems[0])
            assert reason in source.status.reason
            consul.hide()
            while await following(states) != {"tcp://11.0.0.1:80": ["10.0.0.1*1"]}:
                pass
