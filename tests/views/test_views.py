"""What the answers of the API say, and why."""

from dataclasses import replace
from typing import Any

import pytest

from pyminuteman.addresses import NodeId
from pyminuteman.api.schema import Problem
from pyminuteman.controller.kernel.status import KernelStatus
from pyminuteman.controller.members.clones import Clone
from pyminuteman.controller.members.names import Names
from pyminuteman.controller.operators.overrides import Override
from pyminuteman.controller.status.snapshot import EntryFault, Faults, Moment, Observation, StoreSummary, rfc3339
from pyminuteman.health.monitor import Health
from pyminuteman.health.results import Obstacle
from pyminuteman.host.findings import StepStatus
from pyminuteman.ipvs import Counters, ServiceFlags, ServiceKey
from pyminuteman.ipvs.planning.shrinkage import Shrinkage
from pyminuteman.ipvs.traffic_history import TrafficHistory
from pyminuteman.membership import Member, MemberStatus
from pyminuteman.sources.base import SourceState, SourceStatus
from pyminuteman.views.node import events_view, members_view, missed_view, status_view, topology_view
from pyminuteman.views.problems import node_state, problems, source_state
from pyminuteman.views.selection import backends_called, not_working, whole
from pyminuteman.views.traffic import history_view, service_text, statistics_view
from pyminuteman.views.vips import legacy_vips_view
from pyminuteman.vips.choosing.standing import Finder, Finding, Standing
from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, BackendKey, VIPKey, VIPName, VIPSettings
from pyminuteman.vips.naming.names import vip_name
from pyminuteman.vips.policy import Judgement
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredState, DesiredTable
from pyminuteman.vips.table.one_packet import Masquerading
from pyminuteman.vips.table.state_times import VIPTimes
from tests.api.double import CLOCK, DEAD, ME, NAMED, ONE, OTHER, THREE, TWO, WALL, WEB, Event, observation, record
from tests.support.api.answers import backends, written

MARK = Override("root", WALL - 1, "disk")
MARKED = {"by": "root", "at": "2026-11-28T04:17:59.123Z", "reason": "disk"}


def members(seen: Observation) -> Any:
    return written(members_view(seen))


def status(seen: Observation) -> Any:
    return written(status_view(seen))


def topology(seen: Observation) -> Any:
    return written(topology_view(seen))


def statistics(seen: Observation) -> Any:
    return written(statistics_view(seen))


def test_times_are_rfc_3339() -> None:
    assert rfc3339(0) == "1970-01-01T00:00:00.000Z"
    moment = Moment(WALL, CLOCK)
    assert (moment.now, moment.text(CLOCK - 1.5), moment.text(None)) == (
        "2026-11-28T04:18:00.123Z",
        "2026-11-28T04:17:58.623Z",
        None,
    )


def test_status_view() -> None:
    found = status(observation())
    assert found["node"] == {
        "id": str(ME),
        "name": "one",
        "endpoint": "10.0.0.1:61420",
        "addresses": ["192.0.2.1"],
        "epoch": 7,
        "started_at": "2026-11-28T03:18:00.123Z",
    }
    assert found["members"] == {"alive": 2, "suspect": 0, "down": 1, "left": 0, "unheard": 0}
    assert [(row["name"], row["state"], row["vips"], row["age_seconds"]) for row in found["sources"]] == [
        ("web", "good", 1, 1.0),
        ("empty", "waiting", 0, None),
    ]
    assert found["sources"][0]["problems"] == [{"where": "web.toml: line 3", "reason": "no address", "kind": "invalid"}]
    assert found["kernel"] == [
        {
            "namespace": "",
            "services": 2,
            "destinations": 4,
            "last_sync_at": "2026-11-28T04:17:50.123Z",
            "last_sync_seconds": 0.012346,
            "syncs": 5,
            "draining": 0,
            "held_back": None,
            "foreign": ["tcp 11.0.0.9:80"],
            "error": "",
        }
    ]
    assert found["host"][0] == {"step": "dummy", "ok": True, "reason": ""}


def untroubled(**changes: Any) -> Observation:
    """The example without its dead member, its refusal and its foreign service."""
    calm = {"members": {}, "desired": DesiredState(), "judgement": Judgement(), "kernels": (KernelStatus(last_sync_at=1.0),)}
    return observation(**calm | changes)


def test_everything_that_does_not_work_is_in_the_one_list() -> None:
    assert [problem.kind for problem in problems(observation(runners=()))] == ["foreign", "refused", "backends", "member"]


@pytest.mark.parametrize(
    ("changes", "kind", "words"),
    [
        (
            {"clones": (Clone("two", ("10.0.0.2:1", "10.0.0.9:1")),)},
            "clone",
            "10.0.0.2:1 and 10.0.0.9:1, have the identity of two",
        ),
        ({"skews": {OTHER: 45.0}}, "clock", "45 seconds behind that of"),
        ({"skews": {OTHER: -3 * 3600.0, DEAD: 50.0}}, "clock", "3 hours ahead of that of"),
        ({"notices": (("dns", "no port"),)}, "dns", "no port"),
        ({"unmanaged": ("tcp 10.200.0.1:80",)}, "unmanaged", "ipvs.managed"),
        ({"store_metrics": {"store_internal_faults_total": 2}}, "internal", "2 messages caused an internal error"),
        (
            {"health": {BackendKey("10.0.0.1", 1): Health(True, False, 0.0, "no descriptor", obstacle=Obstacle.HOST_FAULT)}},
            "check",
            "no descriptor",
        ),
    ],
)
def test_a_problem_names_its_cause(changes: dict[str, Any], kind: str, words: str) -> None:
    (problem,) = problems(untroubled(runners=(), **changes))
    assert problem.kind == kind
    assert words in problem.text


HELD = Shrinkage(((ServiceKey.tcp("11.0.0.1", 80), 7),), lost=7, present=10)


@pytest.mark.parametrize(
    ("changes", "state", "kinds"),
    [
        ({"runners": ()}, "running", set()),
        ({"runners": (), "kernels": ()}, "waiting", set()),
        ({"runners": (), "kernels": (KernelStatus(),)}, "waiting", set()),
        ({"runners": (), "kernels": (KernelStatus(error="no"),)}, "degraded", {"sync_failed"}),
        ({"runners": (), "kernels": (KernelStatus(last_sync_at=1.0), KernelStatus(namespace="ns"))}, "running", set()),
        ({"runners": (), "kernels": (KernelStatus(namespace="ns", held=HELD),)}, "held", {"held_back"}),
        ({"runners": (), "store": StoreSummary("etcd", ready=False, problem="away")}, "degraded", {"store"}),
        ({"runners": (), "host": (StepStatus("masquerade", ok=False, reason="no nft"),)}, "degraded", {"host"}),
    ],
)
def test_the_state_of_a_node(changes: dict[str, Any], state: str, kinds: set[str]) -> None:
    seen = untroubled(**changes)
    assert node_state(seen) == state
    assert {problem.kind for problem in problems(seen)} == kinds
    assert status(seen)["state"] == state


@pytest.mark.parametrize(("ahead", "isolation", "count"), [(86_000, "", 0), (87_000, "", 1), (87_000, "nobody answers", 0)])
def test_a_daemon_that_was_started_with_a_wrong_clock_is_to_be_restarted(ahead: int, isolation: str, count: int) -> None:
    seen = observation()
    seen = replace(seen, me=replace(seen.me, epoch=int(seen.moment.wall) + ahead), isolation=isolation)
    assert ["restart the daemon" in problem.text for problem in problems(seen) if problem.kind == "clock"] == [True] * count


def test_many_failing_namespaces_do_not_hide_other_problems() -> None:
    kernels = tuple(KernelStatus(namespace=f"c{number}", error="no") for number in range(200))
    found = problems(observation(kernels=(KernelStatus(error="own"), *kernels)))
    assert [problem.text for problem in found[:2]] == ["own", "namespace c0: no"]
    assert found[10].text == "191 more network namespaces fail, or hold changes back"
    assert found[11].kind == "source_problem"


def test_status_reports_held_back_plans() -> None:
    kernel = KernelStatus(namespace="ns", held=HELD)
    seen = observation(kernels=(kernel,))
    assert status(seen)["kernel"][0]["held_back"] == {
        "id": HELD.identity,
        "text": "7 of 10 destinations (70 %)",
        "services": ["tcp 11.0.0.1:80"],
    }
    assert problems(seen)[0].text == (
        "namespace ns: held back: the plan would remove 7 of 10 destinations (70 %). If that is intended, type: "
        "minuteman confirm --namespace ns"
    )


def test_status_reports_unreadable_entries_and_unpublished_vips() -> None:
    assert status(observation())["faults"] == {"counts": {}, "shown": []}
    faults = Faults(
        {"claim": 7, "mark": 1, "health": 2},
        (
            EntryFault("claim", str(OTHER), "vip/1", "no VIP"),
            EntryFault("mark", "", "drain/x", "no mark"),
            EntryFault("health", str(OTHER), "unhealthy/10.0.0.1:80", "not its host"),
        ),
        9,
        {f"tcp://11.0.0.{number}:80": "no room" for number in range(120)},
    )
    seen = observation(faults=faults)
    told = status(seen)
    assert told["faults"]["counts"] == {"claim": 7, "mark": 1, "health": 2}
    assert told["faults"]["shown"][0] == {"kind": "claim", "node": "two", "key": "vip/1", "reason": "no VIP"}
    assert [fault["node"] for fault in told["faults"]["shown"]] == ["two", "", "two"]
    assert (len(told["untold"]), told["untold"][0]) == (100, {"vip": "tcp://11.0.0.0:80", "reason": "no room"})
    found = [problem.text for problem in problems(seen) if problem.kind in {"unreadable", "untold"}]
    assert found == [
        "7 claims cannot be read, such as vip/1 of two: no VIP. Upgrade all nodes to the same release",
        "1 marks cannot be read, such as drain/x: no mark. Upgrade all nodes to the same release",
        (
            "120 VIPs are not published completely, such as tcp://11.0.0.0:80: no room. "
            "The other nodes have not been told of them, or of all their backends. See store.limits"
        ),
    ]
    assert problems(observation(faults=Faults({"health": 2}, faults.shown[2:]))) == problems(observation())


@pytest.mark.parametrize(
    ("changes", "state"),
    [
        ({}, "good"),
        ({"state": None}, "waiting"),
        ({"state": None, "status": SourceStatus(reason="refused")}, "failing"),
        ({"stale": True}, "stale"),
        ({"status": SourceStatus(reason="refused")}, "failing"),
    ],
)
def test_the_state_of_a_source(changes: dict[str, Any], state: str) -> None:
    runner = replace(observation().runners[0], **changes)
    assert source_state(runner) == state
    kinds = {problem.kind for problem in problems(observation(runners=(runner,)))}
    assert (f"source_{state}" in kinds) == (state in {"stale", "failing"})


def test_a_source_that_has_fallen_silent_without_a_reason() -> None:
    runner = replace(observation().runners[0], stale=True, state=SourceState())
    assert problems(untroubled(runners=(runner,))) == [Problem(kind="source_stale", text="source web: it does not answer")]


def test_a_flag_that_is_left_out_is_a_problem() -> None:
    table = DesiredTable()
    table.masquerading = Masquerading(lambda: "iptables")
    backends = (Backend("10.0.0.3", 514, agent="10.0.0.3"),)
    table.replace([Claim(VIP(VIPKey.udp("11.0.0.1", 514), backends, VIPSettings(flags=ServiceFlags.ONE_PACKET)))])
    (problem,) = problems(untroubled(runners=(), desired=table.refresh(lambda _: Reach.UP)))
    assert problem.kind == "ops"
    assert "a node at 10.0.0.3 would drop them" in problem.text


def test_what_fails_open_or_has_no_address_is_a_problem() -> None:
    table = DesiredTable()
    names = [VIPKey.tcp(VIPName("/", "marathon"), 80)]
    table.replace([Claim(VIP(WEB, (Backend("10.0.0.3", 80, agent="10.0.0.3"),)))])
    table.put(names[0], [Claim(VIP(names[0], (Backend("10.0.0.3", 80),)))])
    seen = untroubled(runners=(), desired=table.refresh(lambda _: Reach.DOWN))
    assert [problem.kind for problem in problems(seen)] == ["failed_open", "unaddressed"]
    found = backends(seen)
    assert found["vips"][0]["failed_open"] == ["its host is out of reach"]
    assert found["vips"][1]["name"] == "/@marathon"
    assert found["vips"][1]["backends"][0]["state"] == "out"


def test_members_view() -> None:
    seen = observation(node_drains={OTHER: MARK})
    one, dead, other = members(seen)["members"]
    assert one == {
        "id": str(ME),
        "name": "one",
        "label": "one",
        "status": "alive",
        "since": "2026-11-28T03:18:00.123Z",
        "since_at_least": False,
        "endpoint": "10.0.0.1:61420",
        "addresses": ["192.0.2.1"],
        "tags": {"rack": "a"},
        "keys": ["0102"],
        "epoch": 7,
        "neighbours": [str(OTHER)],
        "drained": False,
        "drain": None,
        "backends": 2,
        "me": True,
        "release": "0.12.0",
        "undrained_ports": [],
        "drainable_ports": [],
        "exports": [],
        "drainable_exports": [],
    }
    assert other["release"] == "0.11.0"
    assert (dead["status"], dead["since"], dead["backends"]) == ("down", "2026-11-28T04:17:55.123Z", 1)
    assert (other["drained"], other["drain"], other["neighbours"]) == (True, MARKED, [str(ME)])


def test_backends_on_non_members_count_for_no_node() -> None:
    table = DesiredTable()
    table.replace([Claim(VIP(WEB, (Backend("10.0.0.1", 1, agent="10.0.0.1"), Backend("10.9.9.9", 1, agent="10.9.9.9"))))])
    found = members(observation(desired=table.refresh(lambda _: Reach.UP)))["members"]
    assert [row["backends"] for row in found] == [1, 0, 0]


def test_topology_lists_links_once_and_omits_those_of_down_nodes() -> None:
    found = topology(observation(node_drains={OTHER: MARK}))
    assert found["links"] == [[str(ME), str(OTHER)]]
    assert [(node["name"], node["drained"]) for node in found["nodes"]] == [("one", False), ("three", False), ("two", True)]
    third = Member(record(DEAD, "three", "10.0.0.3", neighbours=(OTHER, NodeId(bytes(16)))), MemberStatus.SUSPECT, 0)
    assert len(topology(observation(members={**observation().members, DEAD: third}))["links"]) == 2


def test_backends_say_why_they_are_out() -> None:
    seen = observation(
        backend_drains={(WEB, ONE): MARK, (None, TWO): MARK},
        node_drains={DEAD: MARK},
        weights={(None, ONE): (5, MARK)},
        state_times={WEB: VIPTimes(WALL - 60, {TWO: WALL - 3})},
        standings={
            (WEB, THREE): Standing(finding=Finding(Finder.CHECK, "of a host that is down", DEAD)),
            (WEB, TWO): Standing(finding=Finding(Finder.CHECK, "no route", OTHER)),
        },
    )
    found = backends(seen)
    web, named = found["vips"]
    assert {key: web[key] for key in ("vip", "name", "addresses", "port", "protocol", "scheduler")} == {
        "vip": "tcp://11.0.0.1:80",
        "name": "",
        "addresses": ["11.0.0.1"],
        "port": 80,
        "protocol": "tcp",
        "scheduler": "wlc",
    }
    assert (web["sources"], web["claimed_by"], web["failed_open"]) == (["web"], ["one"], [])
    assert web["counts"] == {"in": 1, "held": 1, "out": 1}
    assert (named["vip"], named["name"], named["claimed_by"]) == (str(NAMED), "foo.marathon", ["two"])
    one, two, three = web["backends"]
    assert one == {
        "sees": "",
        "why_masqueraded": "",
        "container": "",
        "container_port": None,
        "name": "",
        "address": "10.0.0.1",
        "port": 8080,
        "agent": "10.0.0.1",
        "node": "one",
        "weight": 1,
        "effective_weight": 1,
        "state": "in",
        "reason": "",
        "cause": "",
        "detail": "",
        "health": None,
        "drain": MARKED,
        "weight_set": {"weight": 5, **MARKED},
        "connections": {"active": 5, "inactive": 6},
        "outcomes": {"opened": 9, "failed": 1, "reset": 0, "latency_ms": 1.234},
        "since": "2026-11-28T04:17:00.123Z",
        "since_at_least": False,
        "last_check": None,
        "ejections": 0,
        "retried": 0,
        "slow_start_percent": None,
        "listed_only_by": [],
        "checked": True,
        "failing": False,
        "failures": 0,
    }
    assert (web["state"], named["state"]) == ("degraded", "in")
    assert (two["since"], named["backends"][0]["since"]) == ("2026-11-28T04:17:57.123Z", None)
    assert two["last_check"] == {"passed": False, "reason": "refused", "at": "2026-11-28T04:17:59.123Z", "node": "one"}
    assert three["last_check"] is None
    told = backends(replace(seen, health={}))["vips"][0]["backends"][1]["last_check"]
    assert told == {"passed": False, "reason": "no route", "at": None, "node": "two"}
    assert (two["state"], two["reason"], two["cause"], two["drain"]) == (
        "held",
        "it fails its health check",
        "unhealthy",
        MARKED,
    )
    assert two["health"] == {"healthy": False, "reason": "refused", "checked_at": "2026-11-28T04:17:59.123Z"}
    assert (three["state"], three["node"], three["detail"], three["drain"]) == ("out", "three", "10.0.0.3", MARKED)
    (refused,) = found["refused"]
    assert (refused["vip"], refused["node"], refused["backend"], refused["claimant"]) == (
        "tcp://169.254.169.254:80",
        "two",
        None,
        {"source": "web", "principal": ""},
    )


def test_a_container_is_found_by_its_address_on_its_own_host() -> None:
    local = Backend("10.0.0.1", 31000, agent="10.0.0.1", local=BackendKey("172.17.0.2", 80))
    stranger = Backend("10.0.0.9", 80)
    twin = Backend("172.17.0.2", 80)
    table = DesiredTable(own_addresses=["10.0.0.1"])
    table.replace(
        [Claim(VIP(WEB, (local, stranger, twin)), node="?"), Claim(VIP(WEB, (Backend("10.0.0.8", 80, weight=3),)), node="b")]
    )
    found = backends(observation(desired=table.refresh(lambda _: Reach.UP)))["vips"][0]["backends"]
    assert [(row["address"], row["state"], row["effective_weight"], row["node"]) for row in found] == [
        ("10.0.0.1", "in", 1, "one"),
        ("10.0.0.8", "in", 3, ""),
        ("10.0.0.9", "in", 1, ""),
        ("172.17.0.2", "out", 0, ""),
    ]


def test_names_of_nodes() -> None:
    seen = observation()
    unknown = NodeId(bytes(15) + b"\x09")
    names = seen.names()
    assert [names(node) for node in ("", ME, str(OTHER), unknown, "nonsense")] == [
        "",
        "one",
        "two",
        str(unknown),
        "nonsense",
    ]
    assert seen.nodes_by_address()["192.0.2.1"].name == "one"


def test_nodes_of_one_name_are_told_apart() -> None:
    third, fourth = NodeId(b"\xab" * 16), NodeId(b"\xcd" * 16)
    seen = observation()
    twins = {
        **seen.members,
        third: Member(record(third, "two", "10.0.0.7"), MemberStatus.ALIVE, CLOCK),
        fourth: Member(record(fourth, "three", "10.0.0.8"), MemberStatus.ALIVE, CLOCK),
    }
    seen = replace(seen, members=twins)
    found = members(seen)["members"]
    assert [(row["name"], row["label"]) for row in found] == [
        ("one", "one"),
        ("three", "three (00000000)"),
        ("three", "three (cdcdcdcd)"),
        ("two", "two (00000000)"),
        ("two", "two (abababab)"),
    ]
    assert [node["label"] for node in topology(seen)["nodes"]] == [row["label"] for row in found]
    told = backends(seen)
    nodes = {backend["node"] for vip in told["vips"] for backend in vip["backends"]}
    assert nodes == {"one", "two (00000000)", "three (00000000)"}
    assert {claimant for vip in told["vips"] for claimant in vip["claimed_by"]} == {"one", "two (00000000)"}
    assert {refusal["node"] for refusal in told["refused"]} == {"two (00000000)"}
    alike = Names([record(ME, "x", "10.0.0.1"), record(OTHER, "x", "10.0.0.2"), record(third, "x", "10.0.0.3")])
    assert [alike(node) for node in (ME, OTHER, third)] == [f"x ({ME})", f"x ({OTHER})", "x (abababab)"]


def test_refused_backends_are_named() -> None:
    seen = observation()
    refusal = replace(seen.judgement.refusals[0], backend=ONE)
    judgement = replace(seen.judgement, refusals=(refusal,))
    assert backends(replace(seen, judgement=judgement))["refused"][0]["backend"] == "10.0.0.1:8080"


def test_outcomes_without_a_latency() -> None:
    seen = observation()
    ((key, one),) = seen.outcomes.items()
    row = backends(observation(outcomes={key: replace(one, latency=None)}))["vips"][0]["backends"][0]
    assert row["outcomes"] == {"opened": 9, "failed": 1, "reset": 0, "latency_ms": None}


def test_legacy_vips_view() -> None:
    assert written(legacy_vips_view(observation())) == [
        {
            "vip": "11.0.0.1:80",
            "protocol": "tcp",
            "backend": [{"ip": f"10.0.0.{number}", "port": 8080} for number in (1, 2, 3)],
        },
        {
            "vip": "foo.marathon.l4lb.minuteman:443",
            "protocol": "tcp",
            "backend": [{"ip": f"10.0.0.{number}", "port": 9090} for number in (1, 2)],
        },
    ]


def test_statistics_view() -> None:
    seen = observation()
    found = statistics(seen)
    assert (found["version"], found["time"]) == (1, "2026-11-28T04:18:00.123Z")
    (service,) = found["services"]
    assert (service["service"], service["vip"], service["in_bytes_total"]) == ("tcp://11.0.0.1:80", "tcp://11.0.0.1:80", 6)
    assert service["rates"] == {"connections": 2, "in_bytes": 8, "out_bytes": 10, "in_packets": 4, "out_packets": 6}
    (backend,) = service["backends"]
    assert (backend["weight"], backend["active"], backend["inactive"], backend["connections_total"]) == (1, 5, 6, 10)
    assert statistics(replace(seen, desired=type(seen.desired)()))["services"][0]["vip"] == ""


@pytest.mark.parametrize(
    ("key", "text"),
    [
        (ServiceKey.tcp("11.0.0.1", 80), "tcp://11.0.0.1:80"),
        (ServiceKey.udp("fd00::1", 53), "udp://[fd00::1]:53"),
        (ServiceKey.fwmark(7), "fwmark://7"),
        (ServiceKey.fwmark(7, 10), "fwmark://7/ipv6"),
    ],
)
def test_how_services_are_named(key: ServiceKey, text: str) -> None:
    assert service_text(key) == text


def test_names_of_vips() -> None:
    assert (vip_name(WEB), vip_name(NAMED)) == ("", "foo.marathon")


def test_events_view() -> None:
    found = written(events_view([Event(3, WALL, "sync", "text", {"a": 1})], life="0" * 16, oldest=1, newest=3))
    assert found == {
        "version": 1,
        "life": "0" * 16,
        "events": [{"id": 3, "time": "2026-11-28T04:18:00.123Z", "kind": "sync", "text": "text", "data": {"a": 1}}],
        "oldest": 1,
        "newest": 3,
    }
    assert missed_view(7, 7, WALL).text == "event 7 is no longer kept"


def test_the_history_of_a_vip_is_that_of_its_services() -> None:
    web, named = ServiceKey.tcp("11.0.0.1", 80), next(iter(observation().desired.resolutions[NAMED].services))[0].key
    history = TrafficHistory(services_max=2)
    history.add({web: Counters()}, WALL - 30)
    history.add({web: Counters(connections=4, in_bytes=20, out_bytes=30), named: Counters()}, WALL - 20)
    beyond = ServiceKey.tcp("192.0.2.1", 1)
    history.add({web: Counters(connections=44, in_bytes=50), named: Counters(connections=50), beyond: Counters()}, WALL - 10)
    assert written(history_view(observation(traffic=history.samples))) == {
        "version": 1,
        "times": ["2026-11-28T04:17:40.123Z", "2026-11-28T04:17:50.123Z"],
        "vips": [
            {"vip": str(WEB), "connections": [0, 4], "bytes": [5, 0], "exact_connections": [0.4, 4]},
            {"vip": str(NAMED), "connections": [None, 5], "bytes": [None, 0], "exact_connections": [None, 5]},
        ],
        "left_out": 1,
    }
    assert written(history_view(observation(traffic=()))) == {"version": 1, "times": [], "vips": [], "left_out": 0}


def test_the_error_of_a_probe_is_shown_in_place_of_that_of_our_own_check() -> None:
    def shown(finding: Finding) -> Finding:
        return observation(standings={(WEB, TWO): Standing(finding=finding)}).finding_of(WEB, TWO)

    assert shown(Finding(Finder.PROBE, "no answer")) == Finding(Finder.PROBE, "no answer")
    assert shown(Finding(Finder.PROBE)) == Finding(Finder.CHECK, "refused")


def with_web(*listed: Backend, reach: Reach = Reach.UP, **changes: Any) -> Observation:
    table = DesiredTable()
    table.replace([Claim(VIP(WEB, listed))])
    return observation(desired=table.refresh(lambda _agent: reach), **changes)


def test_the_backends_of_a_host_name_are_listed_in_the_order_of_their_vip() -> None:
    first, second = (Backend(address, 80, name="db.example") for address in ("10.0.0.8", "10.0.0.9"))
    seen = with_web(second, Backend("10.0.0.7", 80), first)
    assert backends_called(seen, BackendKey("db.example", 80)) == {WEB: [first, second]}


@pytest.mark.parametrize(("reach", "expected"), [(Reach.UP, []), (Reach.DOWN, [ONE])])
def test_a_backend_in_the_kernel_counts_as_not_working_if_it_is_only_a_last_resort(reach: Reach, expected: list) -> None:
    seen = with_web(Backend(ONE.address, ONE.port, agent=ONE.address), reach=reach)
    (shown,) = whole(seen, [WEB])
    assert [backend.key for backend in not_working(seen, shown).backends] == expected


def test_a_backend_names_the_nodes_that_list_it_only_if_another_should_list_it_too() -> None:
    def listed_only_by(ours: VIP, theirs: VIP) -> list[list[str]]:
        claims = Claim(ours, "web", str(ME)), Claim(theirs, "web", str(OTHER))
        (web,) = backends(with_web(*ours.backends, judgement=Judgement(accepted=claims)))["vips"]
        return [row["listed_only_by"] for row in web["backends"]]

    both = VIP(WEB, (Backend("10.0.0.8", 80), Backend("10.0.0.9", 80)))
    assert listed_only_by(both, both) == [[], []]
    assert listed_only_by(both, both.with_backends(both.backends[:1])) == [[], ["one"]]
    here, there = (VIP(WEB, (Backend(key.address, key.port, agent=key.address),)) for key in (ONE, TWO))
    assert listed_only_by(here, there) == [[]], "each host lists its own backends"
