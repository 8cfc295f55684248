"""The other nodes of a LAN, and what follows from their ways back for a VIP's backends."""

from dataclasses import replace

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.controller.floating.neighbours import MISSES_MAX, Neighbours
from pyminuteman.controller.floating.peers import Peer, Role, decode, encode
from pyminuteman.host.way_back.plan import NUMBERS, Offer
from pyminuteman.ipvs import ForwardingMethod, Protocol
from pyminuteman.vips.choosing.client_addresses import WayBack, WaysBack, may_be_published
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, InvalidVIPError, VIPKey, VIPSettings
from pyminuteman.vips.policy import Networks, Policy, RefusalReason, Rule
from pyminuteman.vips.resolution import Reach, Reason
from pyminuteman.vips.table.desired import DesiredTable
from pyminuteman.vips.table.failures import failing

LAN, OWN, GOOD, SECOND, BAD, PLAIN = (f"192.0.2.{number}" for number in (200, 1, 2, 3, 4, 5))
KEEP = VIPSettings(client_address="keep")
WAYS = WaysBack({LAN: {GOOD: WayBack(), SECOND: WayBack(is_source=False), BAD: WayBack("no answer")}})
CONTAINER = Backend(OWN, 81, agent=OWN, local=BackendKey("172.17.0.2", 80))


def peer(number: int, *, holds: bool = False) -> Peer:
    address = f"192.0.2.{number}"
    return Peer(
        NodeId(number.to_bytes(16)), f"n{number}", Role(1, holds=holds, offer=Offer(address, (number.to_bytes(6),), (address,)))
    )


def numbers(neighbours: Neighbours) -> dict[str, int]:
    return {neighbour.offer.gateway: neighbour.number for neighbour in neighbours.all()}


def test_an_offer_survives_its_entry() -> None:
    assert decode(encode(peer(2).role)) == peer(2).role


def test_a_member_keeps_its_number_without_an_entry_and_through_a_restart() -> None:
    neighbours = Neighbours()
    neighbours.follow(LAN, [peer(2), peer(3), peer(4)._replace(role=Role(1))])
    neighbours.keep_only([LAN], [str(peer(3).id)])
    restarted = Neighbours(neighbours.all(), returning=[SECOND])
    restarted.follow(LAN, [peer(5), peer(3)])
    assert numbers(restarted) == {SECOND: 2, PLAIN: 1}
    assert [address for address, way in restarted.ways_back(LAN).items() if not way.obstacle] == [SECOND]
    assert Neighbours(neighbours.all()).ways_back(LAN)[SECOND].obstacle


def test_a_host_that_was_installed_again_replaces_its_former_node() -> None:
    neighbours = Neighbours()
    neighbours.follow(LAN, [peer(2), peer(2)._replace(id=peer(9).id)])
    assert [(neighbour.node, neighbour.number) for neighbour in neighbours.all()] == [(str(peer(9).id), 1)]


def test_only_a_holder_gets_a_number_when_none_is_left() -> None:
    neighbours = Neighbours()
    neighbours.follow(LAN, [*map(peer, NUMBERS), peer(100), peer(101, holds=True)])
    assert [numbers(neighbours)[f"192.0.2.{number}"] for number in (1, 100, 101)] == [0, 0, 1]


def test_a_way_back_counts_from_one_answer_until_several_rounds_get_none() -> None:
    neighbours = Neighbours()
    neighbours.follow(LAN, [peer(2)])
    works = []
    for answered in [[], [(2).to_bytes(6)], *[[]] * MISSES_MAX]:
        neighbours.note_round(neighbours.on(LAN), answered)
        works.append((not neighbours.ways_back(LAN)[GOOD].obstacle, neighbours.are_in_doubt))
    assert works == [(False, False), (True, False), *[(True, True)] * (MISSES_MAX - 1), (False, False)]
    assert len(neighbours.on(LAN, only_doubtful=True)) == 1


@pytest.mark.parametrize(
    ("ways", "protocol", "settings", "seeing"),
    [
        (WAYS, Protocol.TCP, VIPSettings(), [OWN, OWN, GOOD, SECOND]),
        (WAYS, Protocol.UDP, VIPSettings(), [OWN, OWN, GOOD]),
        (WAYS, Protocol.UDP, KEEP, [OWN, OWN, GOOD, SECOND]),
        (WAYS, Protocol.SCTP, VIPSettings(), [OWN]),
        (replace(WAYS, fault="iptables"), Protocol.TCP, KEEP, [OWN]),
        (replace(WAYS, masquerades=False), Protocol.TCP, KEEP, [OWN, OWN, GOOD, SECOND, BAD, PLAIN]),
    ],
)
def test_which_backends_see_their_clients(ways: WaysBack, protocol: Protocol, settings: VIPSettings, seeing: list[str]) -> None:
    backends = CONTAINER, *(Backend(address, 80) for address in (OWN, GOOD, SECOND, BAD, PLAIN))
    vip = VIP(VIPKey(protocol, LAN, 80), backends, settings)
    assert [backend.address for backend in vip.backends if not ways.obstacle(vip, backend, [OWN])] == seeing


def test_keep_takes_a_backend_out_without_a_cut_and_never_falls_back_on_it() -> None:
    vip = VIP.tcp(LAN, 80, [Backend(GOOD, 80, agent=GOOD), Backend(BAD, 80, agent=BAD)], KEEP)
    table = DesiredTable(own_addresses=[OWN])
    table.put(vip.key, [Claim(vip)])
    table.set_ways_back(WAYS)
    resolution = table.refresh(lambda _: Reach.UP).resolutions[vip.key]
    assert [(row.reason, row.detail, row.held) for row in resolution.exclusions] == [(Reason.MASQUERADED, "no answer", True)]
    table.set_ways_back(WaysBack({LAN: {}}))
    resolution = table.refresh(lambda host: Reach.DOWN if host == BAD else Reach.UP).resolutions[vip.key]
    assert [row.weight for _, rows in resolution.services for row in rows] == [0]
    assert list(failing(resolution).values()) == [Reason.MASQUERADED, Reason.DOWN]


def test_only_keep_reaches_a_published_container_without_its_proxy() -> None:
    published, inside = Backend(OWN, 8080), BackendKey("172.17.0.2", 80)
    table = DesiredTable(own_addresses=[OWN])
    for settings, place, is_seen in (VIPSettings(), published.key, False), (KEEP, inside, True):
        vip = VIP.tcp(LAN, 80, [published], settings)
        assert may_be_published(vip, published, [OWN])
        table.put(vip.key, [Claim(vip)])
        table.set_ways_back(replace(WAYS, containers={vip.key: {published.key: inside}}))
        resolution = table.refresh(lambda _: Reach.UP).resolutions[vip.key]
        ((_, (row,)),) = resolution.services
        assert (BackendKey(row.address, row.port), not resolution.masqueraded) == (place, is_seen)
    assert not may_be_published(replace(vip, settings=VIPSettings(forward=ForwardingMethod.ROUTE)), published, [OWN])


def test_keep_is_refused_where_it_has_no_effect() -> None:
    policy = Policy((Rule(vip_networks=Networks("192.0.2.0/24")),), floating=frozenset([LAN]))
    refusals = policy.judge(Claim(VIP.tcp(address, 80, settings=KEEP)) for address in (LAN, PLAIN)).refusals
    assert [(refusal.vip.host, refusal.reason) for refusal in refusals] == [(PLAIN, RefusalReason.NOT_FLOATING)]
    with pytest.raises(InvalidVIPError, match="no effect on a routed"):
        replace(KEEP, forward=ForwardingMethod.ROUTE)
    with pytest.raises(InvalidVIPError, match="client_address"):
        VIPSettings(client_address="hide")
