"""The recipe for BGP, taken from its page: three nodes with BIRD, and a router that spreads clients over them."""

import signal
from collections.abc import Iterator

import pytest

from tests.support.cluster.daemon_cluster import DaemonCluster
from tests.support.sites.bgp import ADDRESSES, NODES, SIZE, BGPSite

pytestmark = pytest.mark.kernel

WRONG_CHECK = 'check = { kind = "syn", port = 9, interval = "0.5s" }'


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BGPSite]:
    with DaemonCluster(SIZE, tmp_path_factory.mktemp("bgp"), ipv6=True) as cluster:
        site = BGPSite(cluster)
        try:
            site.start_routing()
            site.define()
            cluster.start(NODES)
            yield site
        finally:
            site.stop_server()


@pytest.fixture
def site(running: BGPSite) -> BGPSite:
    running.wait_announced(NODES)
    return running


def test_the_router_spreads_clients_over_all_nodes(site: BGPSite) -> None:
    for address in ADDRESSES:
        assert site.nodes_that_serve(address) == set(NODES)
    assert site.cluster.ask(0, "/v1/status")["export"] == [
        {"address": address, "state": "exported", "reason": ""} for address in ADDRESSES
    ]


def test_a_restart_withdraws_nothing(site: BGPSite) -> None:
    with site.watching_routes(2) as changes:
        site.stop(2, signal.SIGTERM)
        site.cluster.start([2])
        site.wait(lambda: site.cluster.ask(2, "/v1/status")["state"] != "waiting")
        site.stays_announced(seconds=2)
    assert changes == []


def test_a_wrong_check_withdraws_nothing_and_stopped_backends_do(site: BGPSite) -> None:
    site.define(WRONG_CHECK)
    site.wait(lambda: all(site.fails_open(node) for node in NODES))
    site.stays_announced(seconds=2)
    site.stop_server()
    site.wait_announced([])
    assert site.states(0) == {"no_answer"}
    site.start_server()
    site.wait_announced(NODES)
    site.define()


def test_a_5xx_keeps_a_route_and_brings_none(site: BGPSite) -> None:
    site.status = 503
    # Other nodes do not repeat this check, so they have only the first node's results.
    site.define('check = { kind = "http", host = "shop.test", interval = "0.5s" }', nodes=[0])
    site.wait(lambda: all(site.fails_open(node) for node in NODES))
    site.stays_announced(seconds=2)
    site.stop_server()
    site.wait_announced([])
    with site.watching_routes(2) as changes:
        site.start_server()
        site.wait(lambda: all(site.states(node) == {"not_ready"} for node in NODES))
    assert changes == []
    site.status = 404
    site.wait_announced(NODES)
    site.define()


def test_a_node_that_loses_its_private_network_withdraws(site: BGPSite) -> None:
    site.cluster.namespaces.take_down([2])
    site.wait_announced([0, 1])
    for address in ADDRESSES:
        assert site.nodes_that_serve(address) == {0, 1}
    site.cluster.namespaces.bring_up([2])


def test_a_drain_withdraws_only_where_that_was_chosen(site: BGPSite) -> None:
    site.edit(1, "drain_export = true", "drain_export = false")
    site.cluster.post(1, "/v1/reload")
    site.wait(lambda: [len(row["drainable_exports"]) for row in site.cluster.ask(0, "/v1/members")["members"]] == [2, 0, 2])
    for node in 1, 2:
        site.minuteman(0, "drain", "node", f"n{node}", "--yes", "--wait", "30s", "--socket", str(site.cluster.socket(0)))
    assert (site.states(1), site.states(2)) == ({"exported"}, {"drained"})
    site.wait_announced([0, 1])
    for node in 1, 2:
        site.cluster.post(0, "/v1/undrain", {"node": f"n{node}"})


def test_a_host_that_has_shut_down_announces_again_only_when_it_forwards(site: BGPSite) -> None:
    site.stop(2, signal.SIGPWR)
    site.wait_announced([0, 1])
    site.forward(2, is_on=False)
    site.cluster.start([2])
    site.wait(lambda: site.states(2) == {"not_forwarding"})
    assert site.routes(2) == set()
    site.forward(2, is_on=True)


def test_each_way_out_removes_our_routes_and_no_others(site: BGPSite) -> None:
    site.ip(0, "route add 192.0.2.7 dev lo table 77")
    site.stop(0, signal.SIGUSR2)
    assert site.routes(0) == {"192.0.2.7"}

    site.stop(1, signal.SIGKILL)
    site.edit(1, f'export = ["{ADDRESSES[0]}", ', "export = [")
    site.edit(1, "[ipvs]", '[ipvs]\non_exit = "flush"')
    site.cluster.start([1])
    site.wait(lambda: site.states(1) == {"exported"})
    assert site.routes(1) == {ADDRESSES[1]}
    site.stop(1, signal.SIGTERM)
    assert site.routes(1) == set()

    site.stop(2, signal.SIGTERM)
    assert site.routes(2) == set(ADDRESSES)
    site.minuteman(2, "doctor", "--undo", "--config", str(site.cluster.directory(2) / "config.toml"))
    assert site.routes(2) == set()
