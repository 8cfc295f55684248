"""Where a host reaches the containers that it runs itself."""

from dataclasses import replace
from math import inf

import pytest

from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey
from pyminuteman.vips.resolution import Reach, Reason
from pyminuteman.vips.table.desired import DesiredTable

NODE, FURTHER, OTHER = "10.0.0.1", "10.1.0.1", "10.0.0.2"


def table_of(*backends):
    table = DesiredTable(own_addresses=[NODE])
    table.replace([Claim(VIP.tcp("198.18.0.1", 80, backends))])
    return table


def destinations(table):
    (resolution,) = table.refresh(lambda _host: Reach.UP).resolutions.values()
    return [row.address for _, rows in resolution.services for row in rows], [out.reason for out in resolution.exclusions]


def test_a_container_behind_a_further_address_of_this_host_is_reached_inside():
    table = table_of(Backend(FURTHER, 2000, local=BackendKey("172.26.64.2", 80)))
    table.set_host_addresses(frozenset({FURTHER}))
    for own, expected in ((), FURTHER), ((FURTHER,), "172.26.64.2"), ((), FURTHER):
        table.set_near({"": frozenset(own)})
        assert destinations(table) == ([expected], [])


def test_without_dockers_proxy_a_host_leaves_out_only_its_own_containers_that_need_it():
    table = table_of(Backend(NODE, 1), *(Backend(host, 2, needs_docker_proxy=True) for host in (NODE, OTHER)))
    for is_lacking in (False, True, False):
        table.lacks_docker_proxy = lambda _containers, is_lacking=is_lacking: is_lacking
        assert destinations(table) == (([NODE, OTHER], [Reason.NO_DOCKER_PROXY]) if is_lacking else ([NODE, NODE, OTHER], []))


def test_dockers_setting_is_read_again_without_any_news_only_while_it_matters():
    for needs_proxy, again_at in (True, 105), (False, inf):
        table = table_of(Backend(NODE, 2, needs_docker_proxy=needs_proxy))
        table.set_time(100)
        destinations(table)
        assert table.again_at == again_at


@pytest.mark.parametrize(
    "claims",
    ["a:web:2 me:web:3", "a:web:2 b:web:2 me:web:3", "a:web:2 b:web:3 c:web:3", "a::2 b::2 c:web:3"],
    ids=["this node", "this node against most", "most nodes", "the newer release"],
)
def test_a_stale_claim_does_not_bring_a_tasks_former_address_back(claims):
    def claim(node, service, number):
        backend = Backend(NODE, 2000, agent=NODE, local=BackendKey(f"172.26.64.{number}", 80))
        return Claim(replace(VIP.tcp("198.18.0.1", 80, [backend]), service=service), "nomad", node)

    table = DesiredTable(own_addresses=[NODE])
    table.node = "me"
    table.replace(claim(*text.split(":")) for text in claims.split())
    assert destinations(table) == (["172.26.64.3"], [])
    assert not table.refresh(lambda _host: Reach.UP).conflicts
