"""When a holder hands its addresses to another node, and what the desired state says of their services."""

from itertools import pairwise, product

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.controller.floating.fitness import Fitness, why_hand_over
from pyminuteman.controller.floating.services import FloatingService, name_of, services_at
from pyminuteman.ipvs import ForwardingMethod, ServiceKey
from pyminuteman.vips.address_book import AddressBook
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPSettings
from pyminuteman.vips.resolution import Adjustments, Conditions, Reach, resolve
from pyminuteman.vips.table.desired import DesiredState, DesiredTable

WEB, MAIL = frozenset({"tcp://192.0.2.10:80"}), frozenset({"tcp://192.0.2.10:25"})
FIT = Fitness()


@pytest.mark.parametrize(
    ("holder", "standby", "reason"),
    [
        pytest.param(Fitness(is_drained=True), FIT, "drained", id="drained"),
        pytest.param(Fitness(is_drained=True, broken=MAIL), Fitness(broken=MAIL), "drained", id="one VIP fails everywhere"),
        pytest.param(Fitness(is_drained=True), Fitness(is_resting=True), "drained", id="a rest does not block a drain"),
        pytest.param(Fitness(forwards=False), Fitness(is_drained=True), "does not forward", id="a drained node still serves"),
        pytest.param(Fitness(broken=WEB), Fitness(proven=WEB), "192.0.2.10:80 does not work", id="the standby has tried it"),
    ],
)
def test_a_holder_leaves_its_addresses_to_a_node_that_does_better(holder: Fitness, standby: Fitness, reason: str) -> None:
    assert reason in why_hand_over(holder, standby)


@pytest.mark.parametrize(
    ("holder", "standby"),
    [
        pytest.param(FIT, FIT, id="equals"),
        pytest.param(Fitness(is_drained=True), Fitness(is_drained=True), id="all are drained"),
        pytest.param(Fitness(is_drained=True), Fitness(forwards=False), id="the standby does not forward"),
        pytest.param(Fitness(is_drained=True), Fitness(broken=WEB), id="the move would break a VIP"),
        pytest.param(Fitness(broken=WEB), FIT, id="the standby has not noticed yet"),
        pytest.param(Fitness(broken=WEB), Fitness(broken=MAIL, proven=WEB), id="each has its own fault"),
        pytest.param(Fitness(broken=WEB), Fitness(proven=WEB, is_resting=True), id="the standby has just failed as holder"),
    ],
)
def test_a_holder_stays(holder: Fitness, standby: Fitness) -> None:
    assert why_hand_over(holder, standby) == ""


def test_two_nodes_never_hand_an_address_back_and_forth() -> None:
    results = [
        (frozenset(), frozenset()),
        (WEB, frozenset()),
        (WEB, MAIL),
        (MAIL, WEB),
        (frozenset(), WEB),
        (WEB | MAIL, frozenset()),
    ]
    nodes = [
        Fitness(forwards, broken, proven, is_drained)
        for forwards, (broken, proven), is_drained in product((True, False), results, (True, False))
    ]
    for first, other in product(nodes, nodes):
        assert not (why_hand_over(first, other) and why_hand_over(other, first)), (first, other)


def test_the_order_of_standbys_puts_the_clients_first() -> None:
    order = [FIT, Fitness(is_resting=True), Fitness(is_drained=True), Fitness(broken=WEB), Fitness(forwards=False)]
    assert all(better.handicap < worse.handicap for better, worse in pairwise(order))


def test_a_host_port_of_a_floating_vip_is_not_at_the_floating_address() -> None:
    vip, table = VIP.tcp("192.0.2.10", 80, [Backend("10.0.0.5", 8080)]), DesiredTable()
    table.replace([Claim(vip)])
    table.set_host_ports({ServiceKey.tcp("192.0.2.1", 5000): vip.key})
    state = table.refresh(lambda _: Reach.UP)
    assert len(state.services) == 2
    assert list(services_at({"192.0.2.10"}, state)) == [ServiceKey.tcp("192.0.2.10", 80)]


def test_a_service_that_fails_open_has_no_working_backend() -> None:
    good, bad = Backend("10.0.0.5", 8080), Backend("10.0.0.6", 8080)
    vips = [
        VIP.tcp("192.0.2.10", 80, [good, bad]),
        VIP.tcp("192.0.2.10", 81, [bad]),
        VIP.tcp("192.0.2.10", 82, []),
        VIP.tcp("192.0.2.10", 8080, [bad, good], VIPSettings(forward=ForwardingMethod.ROUTE)),
        VIP.tcp("198.18.0.1", 80, [good]),
    ]
    conditions = Conditions(
        lambda _: Reach.UP, adjustments=Adjustments(unhealthy=frozenset({(None, BackendKey("10.0.0.6", 8080))}))
    )
    state = DesiredState(resolutions={vip.key: resolve(vip, AddressBook(()), conditions) for vip in vips})
    first, second = Endpoint("10.0.0.5", 8080), Endpoint("10.0.0.6", 8080)
    assert services_at({"192.0.2.10"}, state) == {
        ServiceKey.tcp("192.0.2.10", 80): FloatingService(True, frozenset({first, second})),
        ServiceKey.tcp("192.0.2.10", 81): FloatingService(False, frozenset({second})),
        ServiceKey.tcp("192.0.2.10", 82): FloatingService(False, frozenset()),
        ServiceKey.tcp("192.0.2.10", 8080): FloatingService(True, frozenset(), (first, second)),
    }


def test_a_service_is_named_like_its_vip() -> None:
    assert name_of(ServiceKey.udp("2001:db8::10", 53)) == "udp://[2001:db8::10]:53"
