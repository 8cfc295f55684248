"""A claimant whom the policy refuses does not get a VIP that another claimant of the same source asks for."""

from typing import Any

import pytest
import trio

from pyminuteman import open_node
from pyminuteman.testing.fake_kernel import FakeKernel
from tests.support.servers.consul_double import ConsulDouble
from tests.support.waiting import until

TAGS = ("minuteman.vip=tcp://198.18.0.1:80",)
RULE = {"vip_networks": ["198.18.0.0/24"], "backend_networks": ["10.0.0.0/24"]}


def backends_at_start(settings: dict[str, Any]) -> set[str]:
    with open_node(kernel=FakeKernel(), settings=settings) as node:
        until(lambda: bool(node.vips() or node.backends().refused))
        return {backend.address for vip in node.vips() for backend in vip.backends}


@pytest.mark.trio
@pytest.mark.parametrize(
    ("rule", "address", "winner"),
    [
        pytest.param(RULE | {"principal": "web"}, "10.0.0.9", "10.0.0.5", id="its claim is refused"),
        pytest.param(RULE, "10.9.9.9", "10.0.0.5", id="its backends are refused"),
        pytest.param(RULE, "10.0.0.9", "10.0.0.9", id="it is accepted"),
    ],
)
async def test_the_first_consul_service_by_name_wins_only_if_accepted(rule: dict[str, Any], address: str, winner: str) -> None:
    async with ConsulDouble().serving() as double:
        double.register("aaa", address, tags=TAGS)
        double.register("web", "10.0.0.5", tags=TAGS)
        settings = {"source": [{"name": "consul", "place": f"consul:{double.url}"}], "policy": {"rule": [rule]}}
        assert await trio.to_thread.run_sync(backends_at_start, settings) == {winner}


@pytest.mark.trio
async def test_a_service_keeps_its_vip_across_a_restart_although_another_comes_first_by_name(tmp_path) -> None:
    def backends(problems: int) -> set[str]:
        with open_node(kernel=FakeKernel(), settings=settings, state_directory=tmp_path) as node:
            until(lambda: node.vips() and len(node.status().sources[0].problems) == problems)
            node.set_vips([])  # it returns after the next round
            return {backend.address for vip in node.vips() for backend in vip.backends}

    async with ConsulDouble().serving() as double:
        settings = {"source": [{"name": "consul", "place": f"consul:{double.url}"}], "policy": {"rule": [RULE]}}
        double.register("web", "10.0.0.5", tags=TAGS)
        assert await trio.to_thread.run_sync(backends, 0) == {"10.0.0.5"}
        double.register("aaa", "10.0.0.9", tags=TAGS)
        assert await trio.to_thread.run_sync(backends, 1) == {"10.0.0.5"}
