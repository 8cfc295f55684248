"""VIPs with several ports: how they are written and judged, and what their services need."""

from dataclasses import replace
from random import Random

import pytest

from pyminuteman._util.port_ranges import common, has_port, joined, without
from pyminuteman.ipvs import ForwardingMethod, Persistence, ServiceKey
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.document import parse_vip, plain_vip
from pyminuteman.sources.tags import setting, vip_document
from pyminuteman.vips.choosing.client_addresses import WaysBack
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, InvalidVIPError, VIPKey, VIPSettings
from pyminuteman.vips.policy import Networks, Policy, Rule
from pyminuteman.vips.ports import ftp_warning, overlaps
from pyminuteman.vips.resolution import Adjustments, Reach, Reason, Resolution
from pyminuteman.vips.table.desired import DesiredTable

ADDRESS, HOST, OTHER = "198.18.0.1", "10.0.0.1", "10.0.0.2"
PASSIVE, STICKY = VIPSettings(more_ports=["30000-30099"]), VIPSettings(persistence=Persistence(60))
BACKENDS = Backend(HOST, 21), Backend(OTHER, 21)


def resolved(vip: VIP, adjustments: Adjustments | None = None, host_port: ServiceKey | None = None) -> Resolution:
    table = DesiredTable(own_addresses=[HOST])
    table.put(vip.key, [Claim(vip)])
    table.adjust(adjustments or Adjustments())
    table.set_host_ports({host_port: vip.key} if host_port else {})
    return table.refresh(lambda _: Reach.UP).resolutions[vip.key]


def test_ranges_behave_like_sets_of_ports() -> None:
    dice = Random(1)  # noqa: S311 - dice that a seed replays

    def ports_of(ranges: tuple) -> set[int]:
        return {port for port in range(40) if has_port(ranges, port)}

    for _ in range(200):
        one, other = (joined(sorted(dice.choices(range(1, 40), k=2)) for _ in range(dice.randrange(4))) for _ in range(2))
        assert ports_of(common(one, other)) == ports_of(one) & ports_of(other)
        assert without(one, other) == joined((port, port) for port in ports_of(one) - ports_of(other))


@pytest.mark.parametrize(
    ("document", "ports"),
    [
        ({"listen": "udp://198.18.0.1:10000-20000"}, ("10001-20000",)),
        ({"listen": "udp://[fd00::1]:1812 - 1813", "more_ports": [3799, "1814"]}, ("1813-1814", "3799")),
        ({"listen": "udp://198.18.0.1:53-53"}, ()),
        (vip_document("udp://radius:1812-1813"), ("1813",)),
        ({"listen": "tcp://198.18.0.1:80", "more_ports": 443}, ("443",)),
        ({"listen": "tcp://198.18.0.1:80", "more_ports": []}, ()),
        (
            vip_document("tcp://[fd00::1]:80-81") | {"more_ports": setting("more_ports", "443, 8000-8010")},
            ("81", "443", "8000-8010"),
        ),
    ],
)
def test_ports_are_read_as_people_write_them(document: dict, ports: tuple[str, ...]) -> None:
    vip = parse_vip(document, "")
    assert vip.settings.more_ports == ports
    assert parse_vip(plain_vip(vip), "") == vip


@pytest.mark.parametrize(
    ("document", "words"),
    [
        ({"listen": "udp://198.18.0.1:20-10"}, "the lower one first"),
        ({"listen": "sctp://198.18.0.1:10-20"}, "only with TCP and UDP"),
        ({"listen": "udp://198.18.0.1:10-20", "flags": ["ops"]}, "would have no effect"),
        ({"more_ports": ["0-5"]}, "is not a port"),
        ({"more_ports": ["1-70000"]}, "is not a port"),
        ({"more_ports": {"from": 1}}, "is not a list"),
        ({"more_ports": list(range(100, 200, 2))}, "the limit is 16"),
        ({"more_ports": [443], "scheduler": "dh"}, "the scheduler dh"),
        ({"more_ports": [443], "backend": ["10.0.0.1:8080"]}, "a backend at port 8080"),
    ],
)
def test_what_cannot_work_is_refused(document: dict, words: str) -> None:
    with pytest.raises(SourceError, match=words):
        parse_vip({"listen": "tcp://198.18.0.1:80"} | document, "")


def test_a_program_cannot_give_sctp_more_ports() -> None:
    with pytest.raises(InvalidVIPError, match="only with TCP and UDP"):
        VIP(VIPKey.parse("sctp://198.18.0.1:80"), settings=PASSIVE)


@pytest.mark.parametrize(("more", "refused"), [("30000-30099", []), ("61000-62000", ["GUARDED_PORT"]), ("63000", ["PORT"])])
def test_the_policy_applies_to_every_port(more: str, refused: list[str]) -> None:
    everywhere = Networks("0.0.0.0/0")
    policy = Policy((Rule(vip_networks=everywhere, backend_networks=everywhere, ports=((1, 40000), (40001, 62000))),))
    claim = Claim(VIP.tcp(ADDRESS, 21, BACKENDS, VIPSettings(more_ports=[more])))
    assert [refusal.reason.name for refusal in policy.judge([claim], [HOST]).refusals] == refused
    assert policy.depends_on_hosts(claim, [HOST]) == (refused == ["GUARDED_PORT"])


def test_each_overlap_is_named_once() -> None:
    ranged, wide = VIP.tcp(ADDRESS, 21, settings=PASSIVE), VIP.tcp(ADDRESS, 30099, settings=VIPSettings(more_ports=[30100]))
    vips = VIP.tcp(ADDRESS, 30000), ranged, wide, VIP.udp(ADDRESS, 30001), VIP.tcp("198.18.0.2", 30001)
    assert [(found.other.port, found.ports) for found in overlaps(vips)] == [
        (30000, ((30000, 30000),)),
        (30099, ((30099, 30099),)),
    ]
    assert "both have port 30000" in str(next(overlaps(vips)))


def test_no_masqueraded_service_at_port_21_is_persistent() -> None:
    web, door = VIP.tcp(ADDRESS, 80, BACKENDS, STICKY), ServiceKey.tcp(HOST, 21)
    for resolution in resolved(VIP.tcp(ADDRESS, 21, BACKENDS, STICKY)), resolved(web, host_port=door):
        kinds = {service.key.port: (service.scheduler, service.persistence) for service, _ in resolution.services}
        assert kinds == {21: ("sh", None)} | ({80: ("wlc", STICKY.persistence)} if resolution.vip is web else {})
        assert bool(ftp_warning(resolution.vip)) == (resolution.vip is not web)
    ((first_choice, _),) = resolved(VIP.tcp(ADDRESS, 21, BACKENDS, replace(STICKY, scheduler="fo"))).services
    assert (first_choice.scheduler, first_choice.persistence) == ("fo", None)
    routed = resolved(VIP.tcp(ADDRESS, 21, BACKENDS, replace(STICKY, forward=ForwardingMethod.ROUTE)))
    assert (routed.twins, routed.services[0][0].persistence) == ((), STICKY.persistence)


def test_only_a_failing_server_loses_its_sessions_at_once() -> None:
    adjustments = Adjustments(drained=frozenset({(None, BACKENDS[0].key)}), unhealthy=frozenset({(None, BACKENDS[1].key)}))
    vip = VIP.tcp(ADDRESS, 21, (*BACKENDS, Backend("10.0.0.3", 21), Backend("10.0.0.4", 2121)), PASSIVE)
    resolution = resolved(vip, adjustments)
    assert resolution.twins[0][1:] == (((21, 21), (30000, 30099)), Persistence(300), {OTHER, "10.0.0.4"})
    assert [row.reason for row in resolution.exclusions] == [Reason.DRAINED, Reason.UNHEALTHY, Reason.INVALID]


def test_the_clients_of_a_relay_are_not_sticky() -> None:
    assert resolved(VIP.udp(ADDRESS, 21, BACKENDS, replace(PASSIVE, scheduler="fo"))).twins[0].persistence is None


def test_a_container_at_another_port_is_reached_through_its_published_one() -> None:
    container = Backend(HOST, 21, agent=HOST, local=BackendKey("172.17.0.2", 2121))
    vip = VIP.tcp(ADDRESS, 21, [container], PASSIVE)
    assert [row.address for _, rows in resolved(vip).services for row in rows] == [HOST]
    assert "its own number" in WaysBack().obstacle(vip, container, [HOST])
