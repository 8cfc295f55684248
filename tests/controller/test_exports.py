"""The rules by which an address is exported."""

from __future__ import annotations

from random import Random

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.controller import exports as rules
from pyminuteman.controller.exports import Answer, Export, ExportVerdict, Question, ServiceInUse
from pyminuteman.ipvs import ServiceKey
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey
from pyminuteman.vips.resolution import Adjustments, Reach
from pyminuteman.vips.table.desired import DesiredTable

ADDRESS = "192.0.2.100"
WEB = Question(ServiceKey.tcp(ADDRESS, 80), Endpoint("10.0.0.5", 8080))
ROUTED = Question(ServiceKey.tcp(ADDRESS, 443), Endpoint("10.0.0.5", 443), is_routed=True)
DNS = Question(ServiceKey.udp(ADDRESS, 53), Endpoint("10.0.0.5", 53))


def export(*, was_exported: bool = False) -> Export:
    return Export(ADDRESS, Random(1), was_exported=was_exported)  # noqa: S311 - no secret


def working(*backends: Question) -> ServiceInUse:
    return ServiceInUse(backends)


def failing(*backends: Question) -> ServiceInUse:
    return ServiceInUse(backends, fails_open=True)


@pytest.mark.parametrize(
    ("services", "answers", "verdict"),
    [
        pytest.param([], {}, rules.NO_VIP, id="no VIP"),
        pytest.param([working()], {}, rules.NO_BACKEND, id="the VIP refuses"),
        pytest.param([ServiceInUse((), spares=(WEB,))], {WEB: Answer.ACCEPTS}, rules.EXPORTED, id="the last is drained"),
        pytest.param([failing(WEB)], {WEB: Answer.ACCEPTS}, rules.EXPORTED, id="a wrong check"),
        pytest.param([failing(WEB)], {WEB: Answer.ONLY_HOST}, rules.NO_ANSWER, id="stopped"),
        pytest.param([working(WEB)], {WEB: Answer.SILENT}, rules.NO_ANSWER, id="booted without its network"),
        pytest.param([failing(WEB)], {WEB: Answer.UNKNOWN}, None, id="this host cannot ask"),
        pytest.param([failing(ROUTED)], {ROUTED: Answer.ONLY_HOST}, rules.EXPORTED, id="it listens on the VIP alone"),
        pytest.param([failing(ROUTED)], {ROUTED: Answer.SILENT}, rules.NO_ANSWER, id="routed and out of reach"),
        pytest.param([working(DNS)], {DNS: Answer.SILENT}, rules.EXPORTED, id="UDP behind a firewall"),
        pytest.param([failing(DNS)], {DNS: Answer.SILENT}, rules.NO_ANSWER, id="UDP out of reach"),
        pytest.param([working(DNS)], {DNS: Answer.CLOSED}, rules.NO_ANSWER, id="UDP stopped"),
        pytest.param([working(), working(DNS)], {DNS: Answer.ACCEPTS}, rules.EXPORTED, id="one VIP of two"),
        pytest.param(
            [failing(WEB), working(DNS)],
            {WEB: Answer.SILENT, DNS: Answer.SILENT},
            rules.NO_ANSWER,
            id="an unchecked UDP VIP does not hide a lost network",
        ),
    ],
)
def test_verdicts(services: list[ServiceInUse], answers: dict[Question, Answer], verdict: ExportVerdict | None) -> None:
    assert set(export().questions(services)) == answers.keys()
    assert export().judge(services, answers) == verdict


def test_a_routed_server_that_has_accepted_must_go_on_accepting() -> None:
    address = export()
    address.judge([working(ROUTED)], {ROUTED: Answer.ACCEPTS})
    assert address.judge([failing(ROUTED)], {ROUTED: Answer.ONLY_HOST}) == rules.NO_ANSWER


def test_new_backends_must_answer_too() -> None:
    address, other = export(), WEB._replace(backend=Endpoint("10.0.0.6", 8080))
    address.judge([working(WEB)], {WEB: Answer.ACCEPTS})
    assert address.questions([working(WEB, other)]) == []
    assert address.questions([working(other)]) == [other]


def test_few_backends_are_asked_and_the_last_good_one_comes_first() -> None:
    many = [WEB._replace(backend=Endpoint("10.0.1.1", port)) for port in range(1, 100)]
    address = export()
    assert address.questions([failing(*many), working(DNS)])[0] == DNS
    address.judge([working(WEB)], {WEB: Answer.ACCEPTS})
    asked = address.questions([failing(*many, WEB)])
    assert (asked[0], len(asked)) == (WEB, 8)


@pytest.mark.parametrize("was_exported", [True, False])
def test_what_is_not_known_changes_nothing(*, was_exported: bool) -> None:
    address = export(was_exported=was_exported)
    address.follow(None, began=0, now=100)
    assert address.is_exported == was_exported


def test_each_fault_must_last() -> None:
    address = export(was_exported=True)
    for now, verdict in enumerate([rules.NO_ANSWER, rules.EXPORTED, rules.NO_VIP]):
        address.follow(verdict, began=now, now=now + 0.5)
        assert address.is_exported
    assert address.is_waiting
    address.follow(rules.NO_VIP, began=3, now=3)
    assert address.verdict == rules.NO_VIP


@pytest.mark.parametrize(("drained", "spare"), [([], "10.0.0.6"), (["10.0.0.5", "10.0.0.6"], "10.0.0.5 10.0.0.6")])
def test_a_backup_and_the_last_drained_backends_are_asked_last(drained: list[str], spare: str) -> None:
    backends = [Backend("10.0.0.5", 8080), Backend("10.0.0.6", 8080, backup=True)]
    table = DesiredTable()
    table.replace(Claim(VIP.tcp(address, 80, backends)) for address in (ADDRESS, "192.0.2.101"))
    table.adjust(Adjustments(drained=frozenset((None, BackendKey(address, 8080)) for address in drained)))
    spares = rules.spare_backends(table.refresh(lambda _host: Reach.UP).resolutions.values(), [ADDRESS])
    assert list(spares) == [WEB.service]
    assert [question.backend.address for question in spares[WEB.service]] == spare.split()
    first, *others = export().questions([ServiceInUse((ROUTED,), spares=spares[WEB.service])])
    assert (first, set(others)) == (ROUTED, set(spares[WEB.service]))
