"""What Marathon says of its apps: ports of every kind of network, of old and new versions; health; and what is wrong."""

import copy
from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.errors import MinutemanError
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.mesos import marathon_state
from pyminuteman.sources.mesos.marathon_state import MarathonState, status_update
from pyminuteman.sources.mesos.tasks import TaskKey, TaskMemory, TaskPhase
from pyminuteman.sources.mesos.vips import TaskVIPs, vips_of
from pyminuteman.vips.model import VIPKey, VIPName
from tests.support.sources.marathon_apps import AGENT, app, definition, read, task, vips

CONTAINER = "9.0.0.7"


def told(found: TaskVIPs) -> dict[str, list[str]]:
    return {str(vip.key): [str(backend.key) for backend in vip.backends] for vip in found.vips}


def mapping(label: str = "", **changes: Any) -> dict[str, Any]:
    return (
        {"containerPort": 80, "hostPort": 0, "servicePort": 10000, "protocol": "tcp"}
        | ({"labels": {"VIP_0": label}} if label else {})
        | changes
    )


BRIDGE: dict[str, Any] = {"networks": [{"mode": "container/bridge"}]}
OVERLAY: dict[str, Any] = {"networks": [{"mode": "container", "name": "dcos"}]}
IN_CONTAINER = {"ipAddresses": [{"ipAddress": CONTAINER, "protocol": "IPv4"}]}


@pytest.mark.parametrize("document", [None, [], {}, {"apps": {}}, {"message": "no leader"}])
def test_what_is_no_list_of_apps_raises(document: Any) -> None:
    with pytest.raises(SourceError, match="is not a list of Marathon apps"):
        MarathonState(document, framework="marathon")


def test_an_app_without_vips_wants_nothing() -> None:
    assert vips(app(portDefinitions=[definition()])) == TaskVIPs()
    assert vips() == TaskVIPs()


# -- ports -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "network", [{}, {"networks": [{"mode": "host"}]}, {"container": {"type": "DOCKER", "docker": {"network": "HOST"}}}]
)
@pytest.mark.parametrize("addresses", [{}, {"ipAddresses": [{"ipAddress": AGENT}]}])
def test_on_the_hosts_network_the_numbers_of_the_task_are_those_of_its_definitions(network: Any, addresses: Any) -> None:
    found = vips(app(task(**addresses), portDefinitions=[definition("/a:80"), definition("1.2.3.4:81")], **network))
    assert told(found) == {"tcp://1.2.3.4:81": [f"{AGENT}:31001"], "tcp:///a@marathon:80": [f"{AGENT}:31000"]}
    assert [backend.local for vip in found.vips for backend in vip.backends] == [None, None]


def test_a_port_on_tcp_and_udp_is_two_vips() -> None:
    found = vips(app(portDefinitions=[definition("/a:80", protocol="udp,tcp")]))
    assert told(found) == {"tcp:///a@marathon:80": [f"{AGENT}:31000"], "udp:///a@marathon:80": [f"{AGENT}:31000"]}


@pytest.mark.parametrize(
    "old_or_new",
    [
        BRIDGE
        | {
            "container": {"type": "MESOS", "portMappings": [mapping("/a:80"), mapping("/b:80", containerPort=0, hostPort=None)]}
        },
        {
            "container": {
                "type": "MESOS",
                "docker": {
                    "network": "BRIDGE",
                    "portMappings": [mapping("/a:80"), mapping("/b:80", containerPort=0, hostPort=None)],
                },
            }
        },
    ],
)
def test_behind_a_bridge_a_port_is_at_the_agent_and_locally_at_the_container(old_or_new: Any) -> None:
    found = vips(app(task(**IN_CONTAINER), **old_or_new))
    assert told(found) == {"tcp:///a@marathon:80": [f"{AGENT}:31000"], "tcp:///b@marathon:80": [f"{AGENT}:31001"]}
    assert [str(backend.local) for vip in found.vips for backend in vip.backends] == [f"{CONTAINER}:80", f"{CONTAINER}:31001"]


def test_containers_of_docker_have_no_way_past_their_mapping() -> None:
    found = vips(app(task(**IN_CONTAINER), container={"type": "DOCKER", "portMappings": [mapping("/a:80")]}, **BRIDGE))
    assert [backend.local for vip in found.vips for backend in vip.backends] == [None]


def test_on_an_overlay_a_port_is_the_containers_unless_it_asks_for_one_of_the_host() -> None:
    mappings = [mapping("/a:80", hostPort=None), mapping("/b:80", containerPort=81, hostPort=0)]
    found = vips(app(task(ports=[31000], **IN_CONTAINER), container={"type": "MESOS", "portMappings": mappings}, **OVERLAY))
    assert told(found) == {"tcp:///a@marathon:80": [f"{CONTAINER}:80"], "tcp:///b@marathon:80": [f"{AGENT}:31000"]}


def test_before_marathon_1_5_the_ports_of_an_address_are_those_to_be_discovered() -> None:
    discovery = {
        "ports": [
            {"number": 80, "name": "http", "protocol": "tcp", "labels": {"VIP_0": "/a:80"}},
            {"number": 0, "labels": {"VIP_0": "/b:80"}},
        ]
    }
    found = vips(app(task(ports=[], **IN_CONTAINER), ipAddress={"networkName": "dcos", "discovery": discovery}))
    assert told(found) == {"tcp:///a@marathon:80": [f"{CONTAINER}:80"]}
    assert [problem.reason for problem in found.problems] == [
        "the task has no number for this port, so it is not a backend of the port's VIPs"
    ]
    user = {"type": "DOCKER", "docker": {"network": "USER", "portMappings": [mapping("/a:80", hostPort=None)]}}
    assert told(vips(app(task(ports=[], **IN_CONTAINER), container=user))) == {"tcp:///a@marathon:80": [f"{CONTAINER}:80"]}


def test_a_task_with_fewer_numbers_than_ports_loses_the_ports_without_one() -> None:
    found = vips(app(task(ports=[31000]), portDefinitions=[definition("/a:80"), definition("/b:80"), definition()]))
    assert told(found) == {"tcp:///a@marathon:80": [f"{AGENT}:31000"]}
    assert [problem.where for problem in found.problems] == ["task marathon/web.1: port 1"]


def test_labels_of_an_app_are_those_of_its_tasks() -> None:
    labels = {"VIP_PORT1": "udp://1.2.3.4:53", "vip_PORT0": "tcp:///a:80", "HAPROXY_GROUP": "external"}
    assert told(vips(app(labels=labels, ports=[10000, 10001]))) == {
        "tcp:///a@marathon:80": [f"{AGENT}:31000"],
        "udp://1.2.3.4:53": [f"{AGENT}:31001"],
    }


def test_what_is_wrong_with_a_label_or_a_protocol_costs_that_alone() -> None:
    found = vips(
        app(
            portDefinitions=[definition("nonsense"), definition("/b:80", protocol="sctp")],
            labels={"vip_port0": "tcp:///c:80", "vip_port9": "tcp:///d:80"},
        )
    )
    assert told(found) == {"tcp:///c@marathon:80": [f"{AGENT}:31000"]}
    assert [problem.where for problem in found.problems] == [
        f"task marathon/web.1: {key}" for key in ("VIP_0", "port 1", "vip_port9")
    ]


def test_the_rules_for_labels_may_be_the_legacy_ones() -> None:
    document = app(portDefinitions=[definition(labels={"MY_VIP": "10.1:80"})])
    assert told(vips_of(read(document, legacy=True))) == {"tcp://10.0.0.1:80": [f"{AGENT}:31000"]}
    assert vips(document) == TaskVIPs()


# -- tasks -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("changes", "phase"),
    [
        ({}, TaskPhase.RUNNING),
        ({"state": "TASK_KILLING"}, TaskPhase.KILLING),
        ({"state": "TASK_STAGING"}, TaskPhase.PREPARING),
        ({"state": None, "startedAt": "2015-01-01T00:00:00.000Z"}, TaskPhase.RUNNING),
        ({"state": None, "startedAt": None}, TaskPhase.PREPARING),
    ],
)
def test_how_far_a_task_is_comes_from_its_state_or_before_1_2_from_its_start(changes: Any, phase: TaskPhase) -> None:
    assert [found.phase for found in read(app(task(**changes)))] == [phase]


@pytest.mark.parametrize(
    ("checks", "results", "weight"),
    [
        ([], None, 1),
        ([{"protocol": "HTTP"}], None, 0),
        ([{"protocol": "HTTP"}], [], 0),
        ([{"protocol": "HTTP"}], [{"alive": True}], 1),
        ([{}, {}], [{"alive": True}, {"alive": False}], 0),
        ([{}], [{"alive": "yes"}], 0),
    ],
)
def test_a_task_with_checks_takes_connections_once_all_of_them_say_that_it_lives(
    checks: Any, results: Any, weight: int
) -> None:
    (found,) = read(app(task(healthCheckResults=results), healthChecks=checks))
    assert found.weight == weight


# -- health that is not known --------------------------------------------------------------------------------------------

NOW = datetime(2026, 1, 2, tzinfo=UTC).timestamp()
CHECK = {"protocol": "HTTP", "gracePeriodSeconds": 300, "intervalSeconds": 60, "timeoutSeconds": 20}
ALIVE, ILL = {"alive": True, "consecutiveFailures": 0}, {"alive": False, "consecutiveFailures": 1}
NOT_COUNTED = {"alive": False, "consecutiveFailures": 0, "lastFailure": None}
"""As Marathon has it after a failure within the grace period."""
NO_RESULTS: list[dict[str, Any]] = [
    {},
    *(
        {"healthCheckResults": results}
        for results in (None, [], [None], [ALIVE], [ALIVE, None], [NOT_COUNTED], [ALIVE, NOT_COUNTED])
    ),
]


def weights(memory: TaskMemory, *tasks: dict[str, Any], now: float = NOW, **changes: Any) -> tuple[TaskMemory, list[int]]:
    """What an app with two checks comes to after that."""
    row = app(*tasks, portDefinitions=[definition("/a:80")]) | {"healthChecks": [CHECK, CHECK | {"path": "/b"}]} | changes
    state = MarathonState({"apps": [row]}, framework="marathon", before=memory)
    found = state.tasks({}, now)
    return state.memory(found), [backend.weight for backend in found]


def started(seconds: float, **changes: Any) -> dict[str, Any]:
    """A task that has run for so long."""
    at = datetime.fromtimestamp(NOW - seconds, UTC).isoformat(timespec="milliseconds")
    return task(startedAt=at.replace("+00:00", "Z"), version="2026-01-01T00:00:00.000Z") | changes


@pytest.mark.parametrize("none", NO_RESULTS)
def test_results_that_are_missing_change_nothing(none: dict[str, Any]) -> None:
    """As after a change of Marathon's leader, who alone has them."""
    tasks = [("a", ALIVE), ("b", ILL), ("c", None)]
    memory, found = weights(TaskMemory(), *(started(10, id=name, healthCheckResults=[ALIVE, result]) for name, result in tasks))
    assert found == [1, 0, 0]
    for _ in range(2):
        memory, found = weights(memory, *(started(10, id=name) | none for name, _ in tasks))
        assert found == [1, 0, 0]
    _, found = weights(memory, *(started(10, id=name, healthCheckResults=[ALIVE, ILL]) for name, _ in tasks))
    assert found == [0, 0, 0]
    assert memory.statuses.keys() == {TaskKey("marathon", name) for name, _ in tasks}
    assert weights(memory, started(10, id="d"))[0].statuses.keys() == {TaskKey("marathon", "d")}


@pytest.mark.parametrize("none", NO_RESULTS)
@pytest.mark.parametrize(
    ("age", "changes", "weight"),
    [
        (10, {}, 0),
        (379, {}, 0),
        (381, {}, 1),
        (
            40,
            {
                "healthChecks": [
                    CHECK | {"gracePeriodSeconds": 0, "intervalSeconds": 10},
                    CHECK | {"gracePeriodSeconds": 5, "intervalSeconds": 5},
                ]
            },
            1,
        ),
        (299, {"healthChecks": [{}, {"protocol": "TCP"}]}, 0),
        (301, {"healthChecks": [{}, {"protocol": "TCP"}]}, 1),
        (10, {"versionInfo": {"lastConfigChangeAt": "2026-01-01T00:00:00.000Z"}}, 0),
        (10, {"versionInfo": {"lastConfigChangeAt": "2026-01-01T00:00:00.001Z"}}, 1),
    ],
)
def test_after_our_restart_a_task_waits_while_its_first_results_may_be_on_the_way(
    none: dict[str, Any], age: float, changes: dict[str, Any], weight: int
) -> None:
    assert weights(TaskMemory(), started(age) | none, **changes)[1] == [weight]


def test_a_task_that_worked_without_a_check_goes_on_when_its_app_gets_one() -> None:
    memory, found = weights(TaskMemory(), started(1, id="a"), started(1, id="b", state="TASK_STAGING"), healthChecks=[])
    assert found == [1, 0]
    memory, found = weights(memory, started(1, id="a"), started(1, id="b"), started(1, id="c"))
    assert found == [1, 0, 0]
    memory, found = weights(memory, started(1, id="a", healthCheckResults=[ILL]))
    assert found == [0]
    assert weights(memory, started(1, id="a"), healthChecks=[])[1] == [1], "nobody says otherwise any more"


def test_equal_checks_are_one_which_has_one_result() -> None:
    assert weights(TaskMemory(), started(10, healthCheckResults=[ALIVE]), healthChecks=[CHECK, dict(CHECK)])[1] == [1]


@pytest.mark.parametrize("startedAt", [None, "soon", 3])
def test_a_task_without_a_start_time_counts_as_new(startedAt: Any) -> None:  # noqa: N803 - as Marathon writes it
    assert weights(TaskMemory(), started(0, startedAt=startedAt), now=2 * NOW)[1] == [0]
    assert weights(TaskMemory(), started(0, startedAt="2026-01-01T00:00:00"))[1] == [1], "without a zone it is UTC"
    assert weights(TaskMemory(), started(0, startedAt=startedAt, stagedAt="2026-01-01T00:00:00Z"))[1] == [1]


def test_the_address_of_a_container_stays_when_its_agents_is_told_instead() -> None:
    """As Mesos did after the first health check, up to 1.0."""
    user = {"type": "DOCKER", "docker": {"network": "USER", "portMappings": [mapping("/a:80", hostPort=None)]}}
    memory = TaskMemory()
    for where, expected in ((CONTAINER, f"{CONTAINER}:80"), (AGENT, f"{CONTAINER}:80"), (AGENT, f"{CONTAINER}:80")):
        told_there = task(ports=[], ipAddresses=[{"ipAddress": where}])
        state = MarathonState({"apps": [app(told_there, container=user)]}, framework="marathon", before=memory)
        tasks = state.tasks({})
        memory = state.memory(tasks)
        assert told(vips_of(tasks)) == {"tcp:///a@marathon:80": [expected]}
    found = vips(app(task(ports=[], ipAddresses=[{"ipAddress": AGENT}]), container=user))
    assert (found.vips, found.unknown) == ((), {VIPKey.tcp(VIPName("/a", "marathon"), 80)})


# -- labels that are wrong -----------------------------------------------------------------------------------------------


def test_a_label_that_is_wrong_goes_on_meaning_what_it_meant() -> None:
    memory = TaskMemory()
    right = {"portDefinitions": [definition("/a:80")], "labels": {"vip_PORT1": "udp://1.2.3.4:53"}}
    wrong = {"portDefinitions": [definition("/a:http")], "labels": {"VIP_PORT1": "1.2.3.4:53"}}
    for number, row in enumerate((right, wrong, wrong)):
        state = MarathonState({"apps": [app(task(id=f"web.{number}"), **row)]}, framework="marathon", before=memory)
        tasks = state.tasks({})
        memory = state.memory(tasks)
        found = vips_of(tasks)
        assert told(found) == {"tcp:///a@marathon:80": [f"{AGENT}:31000"], "udp://1.2.3.4:53": [f"{AGENT}:31001"]}
        assert (len(found.problems), found.unknown) == (2 if number else 0, frozenset())
    assert "until it is corrected, its last valid value counts: '/a:80'" in str(found.problems[0])
    found = vips(app(**wrong))
    assert (found.vips, found.unknown) == ((), {None})
    gone = MarathonState({"apps": []}, framework="marathon", before=memory)
    assert gone.memory([]) == TaskMemory()


def test_a_task_counts_once_its_agents_name_is_looked_up() -> None:
    state = MarathonState(
        {"apps": [app(task(host="a.example"), task(id="web.2"), task(id=""), task(host=None))]}, framework="m"
    )
    assert (state.unresolved, len(state), state.odd) == ({"a.example"}, 2, 2)
    assert [found.key.task_id for found in state.tasks({})] == ["web.2"]
    assert [found.agent for found in state.tasks({"a.example": "10.0.0.9"})] == ["10.0.0.9", AGENT]


def test_there_is_a_limit_to_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(marathon_state, "TASKS_MAX", 2)
    tasks = [task(id=f"web.{number}") for number in range(3)]
    assert len(read(app(*tasks[:2]))) == 2
    with pytest.raises(SourceError, match="more than 2 tasks"):
        read(app(*tasks))


# -- anything ----------------------------------------------------------------------------------------------------------

WHOLE = {
    "apps": [
        app(
            task(**IN_CONTAINER, healthCheckResults=[{"alive": True}]),
            container={"type": "MESOS", "portMappings": [mapping("/a:80")]},
            **BRIDGE,
        ),
        app(portDefinitions=[definition("/b:80")], labels={"vip_port0": "tcp://1.2.3.4:80"}),
        app(ipAddress={"discovery": {"ports": [{"number": 80, "labels": {"VIP_0": "/c:80"}}]}}),
    ]
}
JUNK = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats()
    | st.text(max_size=3)
    | st.just([])
    | st.just({})
    | st.just([{}])
    | st.just("\ud800")
)


def spots(document: Any, path: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
    inner = document.items() if isinstance(document, dict) else enumerate(document) if isinstance(document, list) else ()
    return [path, *(spot for key, value in inner for spot in spots(value, (*path, key)))]


@given(data=st.data())
def test_a_corrupt_response_raises_or_is_partly_skipped(data: st.DataObject) -> None:
    document: Any = {"whole": copy.deepcopy(WHOLE)}
    for _ in range(data.draw(st.integers(1, 3))):
        *path, last = data.draw(st.sampled_from(spots(document)[1:]))
        place = document
        for key in path:
            place = place[key]
        place[last] = data.draw(JUNK)
    try:
        state = MarathonState(document["whole"], framework="marathon")
    except MinutemanError as error:
        assert str(error)  # noqa: PT017 - most do no harm
    else:
        vips_of(state.tasks(dict.fromkeys(state.unresolved, AGENT)))


def test_a_status_event_names_its_task_and_phase() -> None:
    assert status_update('{"taskId": "t", "taskStatus": "TASK_KILLED"}', "m") == (TaskKey("m", "t"), TaskPhase.ENDED)
    for invalid in ("{", "[]", "[" * 100_000):
        assert status_update(invalid, "m") == (TaskKey("m", ""), TaskPhase.PREPARING)
