"""The rules by which an address is exported."""

from random import Random

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.controller import exports as rules
from pyminuteman.controller.exports import Answer, Export, ExportVerdict, Question, ServiceInUse
from pyminuteman.ipvs import Counters, ServiceKey, Snapshot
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
    resolutions = rules.resolutions_at([ADDRESS], table.refresh(lambda _host: Reach.UP).resolutions.values())
    assert list(resolutions) == [WEB.service]
    kernel = Snapshot.of(dict(resolutions[WEB.service].services))
    spares = rules.service_in_use(WEB.service, kernel, resolutions[WEB.service]).spares
    assert [question.backend.address for question in spares] == spare.split()
    first, *others = export().questions([ServiceInUse((ROUTED,), spares=spares)])
    assert (first, set(others)) == (ROUTED, set(spares))
    assert rules.service_in_use(WEB.service, kernel, None) == ServiceInUse(() if drained else (WEB,))


def test_a_blocked_service_keeps_no_address_and_takes_none_from_another() -> None:
    blocked = {WEB.service: "dropped"}
    assert rules.past_firewall([working(WEB), working()], blocked) == ([working()], "dropped")
    assert rules.past_firewall([working(WEB), working(DNS)], blocked) == ([working(DNS)], "")


@pytest.mark.parametrize(
    ("has_plain_check", "at_first", "is_isolated", "verdict"),
    [
        pytest.param(False, Answer.ACCEPTS, False, rules.EXPORTED, id="a firewall begins to drop TCP"),
        pytest.param(False, Answer.ACCEPTS, True, rules.NO_ANSWER, id="cut off"),
        pytest.param(False, Answer.SILENT, True, rules.EXPORTED, id="always silent, and the other nodes have died"),
        pytest.param(True, Answer.ACCEPTS, False, rules.NO_ANSWER, id="the plain check no longer gets through"),
        pytest.param(True, Answer.SILENT, False, rules.EXPORTED, id="it never did"),
    ],
)
def test_udp_servers_fall_silent(at_first: Answer, verdict: ExportVerdict, *, has_plain_check: bool, is_isolated: bool) -> None:
    address, services = export(), [ServiceInUse((DNS,), has_plain_check=has_plain_check)]
    address.follow(address.judge(services, {DNS: at_first}), began=0, now=0)
    address.begin(1, is_isolated=is_isolated)
    assert (address.routine_question(services) == DNS) == (verdict == rules.NO_ANSWER)
    address.take_routine_answer(DNS, Answer.SILENT, services)
    assert address.judge(services, dict.fromkeys(address.questions(services), Answer.SILENT)) == verdict


@pytest.mark.parametrize(
    ("fails_open", "is_isolated", "goes_at"),
    [
        pytest.param(False, False, 9, id="nothing else is wrong"),
        pytest.param(True, False, 3, id="its check fails too"),
        pytest.param(False, True, 3, id="isolated"),
    ],
)
def test_a_server_that_misses_the_routine_handshake(fails_open, is_isolated, goes_at):
    address, services = export(), [ServiceInUse((WEB,))]
    address.follow(address.judge(services, {WEB: Answer.ACCEPTS}), began=0, now=0)
    address.begin(1, is_isolated=is_isolated)
    address.take_routine_answer(address.routine_question(services), Answer.SILENT, services)
    gone = []
    for now in range(2, 30):
        address.begin(now, is_isolated=is_isolated)
        address.follow(address.judge([ServiceInUse((WEB,), fails_open)], {WEB: Answer.SILENT}), began=now, now=now)
        gone += [now] * (not address.is_exported)
    assert gone == list(range(goes_at, 30))


def test_an_isolated_node_does_not_begin_to_export_for_silent_servers() -> None:
    address = export()
    address.begin(0, is_isolated=True)
    assert address.judge([working(DNS)], {DNS: Answer.SILENT}) == rules.NO_ANSWER


@pytest.mark.parametrize(
    ("service", "before", "after", "seconds", "verdict"),
    [
        pytest.param(working(DNS), (9, 9), (20, 9), 2, rules.NO_ANSWER, id="clients get nothing any more"),
        pytest.param(working(DNS), (9, 9), (10, 9), 2, rules.EXPORTED, id="idle"),
        pytest.param(working(DNS), (9, 0), (20, 0), 2, rules.EXPORTED, id="it never replies"),
        pytest.param(failing(DNS), (9, 9), (20, 20), 2, rules.EXPORTED, id="clients are served"),
        pytest.param(failing(DNS), (9, 9), (20, 20), 60, rules.NO_ANSWER, id="they were at some time"),
    ],
)
def test_the_replies_to_clients_are_answers(
    service: ServiceInUse, before: tuple[int, int], after: tuple[int, int], seconds: float, verdict: ExportVerdict
) -> None:
    address = export(was_exported=True)
    address.begin(0, is_isolated=True)
    for now, (sent, replies) in (0, before), (seconds, after):
        address.replies.follow({DNS.service: Counters(in_packets=sent, out_packets=replies)}, now)
    assert address.judge([service], {DNS: Answer.SILENT}) == verdict


@pytest.mark.parametrize("service", [working(DNS), failing(DNS)])
@pytest.mark.parametrize(
    ("seconds", "has_reply", "verdict"),
    [
        pytest.param(1, False, rules.NO_ANSWER, id="only errors come"),
        pytest.param(1, True, rules.EXPORTED, id="clients are served"),
        pytest.param(4, False, rules.EXPORTED, id="a scanner now and then"),
    ],
)
def test_icmp_errors_are_no_replies_although_ipvs_counts_them(service, seconds, has_reply, verdict):
    address = export(was_exported=True)
    address.begin(0, is_isolated=True)
    for step in range(8):
        address.replies.follow({DNS.service: Counters(in_packets=step, out_packets=step)}, step * seconds)
        address.replies.follow_flows({DNS.service: {"old": True} | dict.fromkeys(range(step), has_reply)}, step * seconds)
    assert address.judge([service], {DNS: Answer.SILENT}) == verdict


def test_a_route_waits_for_the_first_result_but_not_for_ever() -> None:
    address = export()
    for now in 0, 9:
        address.begin(now, is_isolated=False)
        assert address.judge([working(WEB)], {WEB: Answer.UNCHECKED}) == rules.STARTING
        assert address.waits_for_checks
    address.begin(11, is_isolated=False)
    assert not address.waits_for_checks
    assert address.judge([working(WEB)], {WEB: Answer.NOT_READY}) == rules.NOT_READY
    assert address.waits_for_checks
