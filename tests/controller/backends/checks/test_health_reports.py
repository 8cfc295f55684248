"""What a node publishes of its checks, and whose word on a backend counts."""

import pytest

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.controller.backends.checks.verdicts import Verdicts, entry_of_failure, finding_of, reports
from pyminuteman.controller.backends.decision import Decision
from pyminuteman.controller.backends.evidence.shared_results import BAD, GOOD, UNHEALTHY, Nodes, key_of_default_pass
from pyminuteman.health.checks import CommandCheck, HTTPCheck, TCPCheck
from pyminuteman.health.monitor import Health, Target
from pyminuteman.kv.store import Changes
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey
from pyminuteman.vips.table.desired import DesiredTable
from tests.support.controller.results_store import ONE, THREE, TWO, Store

ADDRESSES = {ONE: ("10.0.0.1", "fd00::1"), TWO: ("10.0.0.2",)}
WEB, API = VIPKey.tcp("11.0.0.1", 80), VIPKey.tcp("11.0.0.2", 80)
HERE, SIX, CONTAINER = BackendKey("10.0.0.1", 8080), BackendKey("fd00::1", 80), BackendKey("172.17.0.2", 80)
DATABASE = BackendKey("192.0.2.1", 1)


def at(key: BackendKey, agent: str = "") -> Backend:
    return Backend(key.address, key.port, agent=agent)


def report_key(backend: BackendKey) -> str:
    return f"{UNHEALTHY}{backend}"


def decided(*said: tuple[NodeId, str], claimants=(ONE,), live=(TWO, THREE), value: bytes = b"refused"):
    web = VIP(WEB, (at(HERE), at(SIX), at(CONTAINER, "10.0.0.1"), at(DATABASE)))
    table = DesiredTable()
    table.replace(
        [*(Claim(web, node=str(node)) for node in claimants), Claim(VIP(API, (Backend("172.17.0.2", 80, agent="10.0.0.2"),)))]
    )
    verdicts = Verdicts(table, Store(*said, value=value))
    verdicts.update(Changes(everything=True))
    return at_once(verdicts.deciding({}, Nodes(addresses=ADDRESSES, live=dict.fromkeys(live, ())), Decision(), 0.0))


def read(*said: tuple[NodeId, str], **more):
    """The accepted reports, and the faults."""
    checks = decided(*said, **more)
    return reports(checks), checks.faults


def test_the_host_of_a_backend_is_believed() -> None:
    assert read((ONE, report_key(HERE)), (ONE, report_key(SIX))) == ({(WEB, HERE): None, (WEB, SIX): None}, ())


def test_health_reports_from_other_hosts_are_faults() -> None:
    for owner in (TWO, THREE):
        assert read((owner, report_key(HERE))) == ({}, ((owner, report_key(HERE), "it is not on a host of that node"),))
    reports, faults = read((TWO, report_key(DATABASE)))
    assert (reports, len(faults)) == ({}, 1)


def test_a_report_on_a_container_applies_only_to_vips_that_place_it_on_that_host() -> None:
    assert read((ONE, report_key(CONTAINER))) == ({(WEB, CONTAINER): None}, ())
    assert read((TWO, report_key(CONTAINER))) == ({(API, CONTAINER): None}, ())


def test_a_backend_that_no_vip_has_is_no_fault() -> None:
    assert read((TWO, "unhealthy/172.17.0.9:80"), (TWO, f"{BAD}nobody")) == ({}, ())


@pytest.mark.parametrize(
    "key", ["unhealthy/", "unhealthy/x", "unhealthy/10.0.0.1:0", "unhealthy/10.0.0.1:+1", "unhealthy/10.0.0.1:\u00b2",
            "unhealthy/10.0.0.1:08080", "unhealthy/[10.0.0.1]:8080", "unhealthy/x:80", "unhealthy/10.0.0.1:" + "9" * 20]
)  # fmt: skip
def test_a_report_key_without_a_backend_is_a_fault(key: str) -> None:
    assert read((ONE, key)) == ({}, ((ONE, key, "it names no backend"),))


@pytest.mark.parametrize(
    ("claimants", "bad", "good", "is_out"),
    [
        ([ONE], [ONE], [], True),
        ([ONE, TWO], [ONE], [], True),  # the other has yet to find out
        ([ONE, TWO], [ONE], [TWO], False),
        ([ONE, TWO], [ONE, TWO], [], True),
        ([ONE], [TWO], [], False),
        ([ONE], [ONE], [THREE], True),
    ],
)
def test_one_good_verdict_of_a_claimant_keeps_a_backend(claimants, bad, good, is_out: bool) -> None:
    said = [*((node, f"{BAD}{DATABASE}") for node in bad), *((node, f"{GOOD}{DATABASE}") for node in good)]
    assert read(*said, claimants=claimants)[0] == ({(WEB, DATABASE): None} if is_out else {})


def test_the_pass_of_a_dead_claimant_gives_way_to_the_failure_of_a_live_one() -> None:
    said = (TWO, f"{GOOD}{DATABASE}"), (THREE, f"{BAD}{DATABASE}")
    assert read(*said, claimants=(TWO, THREE), live=[THREE])[0] == {(WEB, DATABASE): None}


@pytest.mark.parametrize(("live", "is_out"), [([TWO], True), ([], False)])
def test_a_claimants_pass_outweighs_the_backends_host_only_if_that_is_dead(live, is_out: bool) -> None:
    table = DesiredTable()
    table.replace([Claim(VIP(API, (at(CONTAINER, "10.0.0.2"),)), node=str(ONE))])
    verdicts = Verdicts(table, Store((TWO, report_key(CONTAINER)), (ONE, f"{GOOD}{CONTAINER}")))
    verdicts.update(Changes(everything=True))
    checks = at_once(verdicts.deciding({}, Nodes(addresses=ADDRESSES, live=dict.fromkeys(live, ())), Decision(), 0.0))
    assert bool(checks.failures) is is_out


def test_a_failure_without_a_reason_is_no_pass() -> None:
    assert read((ONE, report_key(HERE)), value=b"")[0] == {(WEB, HERE): None}


def test_a_finding_has_the_reporting_node_and_text() -> None:
    said = (ONE, f"unhealthy/{HERE}"), (TWO, f"{BAD}{SIX}"), (ONE, "unhealthy/nobody"), (THREE, f"{BAD}{DATABASE}")
    checks = decided(*said, claimants=[TWO], value=b"\xff" * 999)
    found = [finding_of(checks, (WEB, key)) for key in (HERE, SIX, DATABASE)]
    assert [(finding.node, finding.words) for finding in found] == [(None, "\ufffd" * 200), (TWO, "\ufffd" * 200), (None, "")]


def published(health: Health, check=None) -> dict[str, bytes]:
    target = Target(check or TCPCheck("10.0.0.1", 1))
    return dict(entry_of_failure(key, target, health, is_here=key == HERE) for key in (HERE, DATABASE))


def test_verdicts_are_published_by_where_the_backend_is_and_stand_until_the_next() -> None:
    ill = Health(healthy=False, confirmed=True, since=0.0, reason="no")
    earlier = Store((ONE, report_key(HERE)), (ONE, f"{GOOD}{DATABASE}"), (TWO, f"{BAD}{DATABASE}"))
    assert published(ill) == {report_key(HERE): b"[tcp] no", f"{BAD}{DATABASE}": b"[tcp] no"}
    passes = [key_of_default_pass(key) for key in (HERE, DATABASE)]
    assert Verdicts(DesiredTable(), Store()).stored_defaults(passes) == {}
    verdicts = Verdicts(DesiredTable(), earlier)
    assert verdicts.stored_defaults(passes) == {report_key(HERE): b"refused", f"{GOOD}{DATABASE}": b"refused"}
    assert verdicts.stored_defaults(passes[:1]) == {report_key(HERE): b"refused"}


@pytest.mark.parametrize(
    ("check", "repeated"),
    [
        (TCPCheck("10.0.0.1", 8080), ""),
        (HTTPCheck(address="10.0.0.1", port=8080, path="/a;b=[c]"), "/a;b=[c]"),
        (HTTPCheck(address="10.0.0.1", port=8080, path="/a?token=b"), None),
        (HTTPCheck(address="10.0.0.1", port=8080, path="/" + "x" * 300), None),
        (HTTPCheck(address="10.0.0.1", port=8080, host="web"), None),
        (CommandCheck(("/bin/false",)), None),
    ],
)
def test_a_report_names_its_check_if_other_nodes_can_make_it(check, repeated) -> None:
    value = published(Health(healthy=False, confirmed=True, since=0.0, reason="[fd00::1]:80: no"), check=check)[
        report_key(HERE)
    ]
    assert read((ONE, report_key(HERE)), value=value)[0] == {(WEB, HERE): repeated}
    assert finding_of(decided((ONE, report_key(HERE)), value=value), (WEB, HERE)).words == "[fd00::1]:80: no"
