"""What is published when tasks end, and while a new leader waits for its agents."""

from dataclasses import replace
from math import inf
from typing import Any

import pytest

from pyminuteman.ipvs import Protocol
from pyminuteman.sources.mesos.recovery import Recovery
from pyminuteman.sources.mesos.roster import Fate, Roster
from pyminuteman.sources.mesos.state import MesosState
from pyminuteman.sources.mesos.tasks import TaskMemory, TaskPort
from pyminuteman.sources.mesos.vips import vips_of

Row = dict[str, Any]


def agent(number: int, **changes: Any) -> Row:
    return {"id": f"S{number}", "hostname": f"h{number}", "port": 5051, "pid": f"slave(1)@10.0.0.{number}:5051"} | changes


def task(number: int, host: int, **changes: Any) -> Row:
    """A task whose port is its number."""
    ports = [{"number": number, "labels": {"labels": [{"key": "VIP_0", "value": "/web:80"}]}}]
    ids = {"id": f"t{number}", "framework_id": "F", "slave_id": f"S{host}"}
    return ids | {"name": "web", "state": "TASK_RUNNING", "discovery": {"ports": {"ports": ports}}} | changes


def master(agents: list[Row], tasks: list[Row], missing: tuple[Row, ...] = (), **lists: list[Row]) -> Row:
    frameworks = [{"id": "F", "name": "marathon", "tasks": tasks} | lists] if agents or lists else []
    return {"pid": "master@10.0.0.9:5050", "slaves": agents, "recovered_slaves": list(missing), "frameworks": frameworks}


A, B = agent(1), agent(2)
ONE, TWO = task(1, 1), task(2, 2)
WHOLE = master([A, B], [ONE, TWO])
BLANK = master([], [])
WITHOUT_B = master([A], [ONE], (B,))
BOTH = {1: "in", 2: "in"}
TWO_ENDED = {1: "in", 2: "halted"}


class Reader:
    """The pure parts of the source, with its default times. It reads ``first`` at time 0."""

    def __init__(self, first: Row = WHOLE) -> None:
        self.roster, self.memory = Roster(), TaskMemory()
        self.recovery = Recovery(agents_seconds=600, tasks_seconds=10)
        self.read(0, first)

    def read(self, now: float, document: Row) -> dict[int, str]:
        return self.take(now, MesosState.of_state(document, before=self.memory))

    def take(self, now: float, state: MesosState) -> dict[int, str]:
        """Return the condition of each backend, by port."""
        self.recovery.update(state, self.roster.tasks.values(), now)
        tasks = self.roster.update(state.tasks(), self.recovery.fate_of, now)
        self.memory = state.remember(self.roster.awaited)
        words = {(1, False): "in", (0, True): "halted", (0, False): "waiting"}
        return {
            backend.port: words[backend.weight, backend.is_halted] for vip in vips_of(tasks).vips for backend in vip.backends
        }


def event(kind: str, **body: Any) -> Row:
    return {"type": kind, kind.lower(): body}


def get_state(frameworks: str = "frameworks", **tasks: list[Row]) -> Row:
    return {
        "get_agents": {"agents": [{"agent_info": host, "pid": host["pid"]} for host in (A, B)]},
        "get_frameworks": {frameworks: [{"framework_info": {"id": "F", "name": "marathon"}}]},
        "get_tasks": tasks,
    }


# -- what Mesos says outright ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "document",
    [
        master([A, B], [ONE], completed_tasks=[TWO]),
        master([A, B], [ONE], executors=[{"completed_tasks": [TWO]}]),
        master([A, B], [ONE], completed_executors=[{"completed_tasks": [TWO]}]),
        master([A, B], [ONE, TWO | {"state": "TASK_FAILED"}]),
        master([A, B], [ONE, TWO | {"state": "TASK_STAGING"}]),
    ],
)
def test_an_ended_task_is_halted_for_ten_seconds(document: Row) -> None:
    reader = Reader()
    assert reader.read(1, document) == reader.read(10, document) == TWO_ENDED
    assert (reader.roster.due, reader.recovery.reason) == (11, "")
    assert reader.read(11, document) == {1: "in"}
    assert reader.roster.due == inf


@pytest.mark.parametrize("name", ["completed_tasks", "terminated_tasks"])
def test_the_operator_api_reports_ends_too(name: str) -> None:
    state = MesosState.of_operator_api(event("GET_STATE", **get_state(tasks=[ONE], **{name: [TWO]})))
    assert Reader().take(1, state) == TWO_ENDED


@pytest.mark.parametrize(
    "told",
    [
        event("TASK_UPDATED", framework_id="F", state="TASK_UNREACHABLE", status={"task_id": "t2"}),
        event("AGENT_REMOVED", agent_id="S2"),
    ],
)
def test_an_unreachable_task_is_left_to_the_guard_until_it_returns(told: Row) -> None:
    reader, state = Reader(), MesosState.of_stream(event("SUBSCRIBED", get_state=get_state(tasks=[ONE, TWO])))
    state.apply(told)
    assert reader.take(1, state) == {1: "in"}
    state.apply(event("TASK_ADDED", task=TWO))
    state.apply(event("AGENT_ADDED", agent={"agent_info": B, "pid": B["pid"]}))
    assert reader.take(2, state) == BOTH


@pytest.mark.parametrize("lists", [{"unreachable_tasks": [TWO]}, {"completed_tasks": [TWO | {"state": "TASK_LOST"}]}])
@pytest.mark.parametrize(
    "later",
    [
        pytest.param(master([A, agent(2, id="S3")], [ONE]), id="a new agent runs on its host"),
        pytest.param(master([A], [ONE], completed_tasks=[TWO | {"state": "TASK_GONE_BY_OPERATOR"}]), id="it is gone"),
        pytest.param(master([A, B], [ONE, task(2, 2, id="other", state="TASK_STAGING")]), id="its port is given away"),
    ],
)
def test_a_master_that_loses_an_agent_halts_nothing_until_the_task_cannot_be_running(lists: Row, later: Row) -> None:
    reader, cut_off = Reader(), master([A], [ONE], **lists)
    assert reader.read(1, cut_off) == reader.read(1000, cut_off) == {1: "in"}
    assert reader.read(1001, later) == TWO_ENDED


def test_a_teardown_ends_all_tasks_of_the_framework() -> None:
    stream = MesosState.of_stream(event("SUBSCRIBED", get_state=get_state(tasks=[ONE])))
    stream.apply(event("FRAMEWORK_REMOVED", framework_info={"id": "F"}))
    polled = MesosState.of_state(WITHOUT_B | {"frameworks": [], "completed_frameworks": [{"id": "F"}]})
    operator = MesosState.of_operator_api(event("GET_STATE", **get_state("completed_frameworks")))
    for state in (stream, polled, operator):
        assert Reader().take(1, state) == {1: "halted", 2: "halted"}


def test_a_failed_check_halts_a_task_and_a_missing_result_does_not() -> None:
    unhealthy = task(1, 1, statuses=[{"state": "TASK_RUNNING", "timestamp": 1, "healthy": False}])
    tasks = [unhealthy, task(2, 2, state="TASK_KILLING"), task(3, 2, health_check={})]
    assert Reader().read(1, master([A, B], tasks)) == {1: "halted", 2: "halted", 3: "waiting"}


def test_tasks_that_are_merely_missing_are_left_to_the_guard() -> None:
    assert Reader().read(1, master([A, B], [])) == {}


def test_an_earlier_task_with_the_same_id_does_not_end_an_awaited_one() -> None:
    assert Reader().read(1, master([A], [ONE], (B,), completed_tasks=[task(2, 1)])) == BOTH


# -- a new leader ------------------------------------------------------------------------------------------------------


def test_a_missing_agent_keeps_only_its_own_tasks() -> None:
    reader = Reader()
    assert reader.read(1, BLANK) == reader.read(2, master([], [], (A, B))) == BOTH
    deployed = master([A], [task(3, 1)], (B,), completed_tasks=[ONE])
    assert reader.read(3, deployed) == {1: "halted", 2: "in", 3: "in"}
    assert reader.recovery.reason.startswith("waiting up to 600 s for agent 10.0.0.2 to register; ")
    assert not reader.recovery.is_partial
    assert reader.read(600, deployed) == {2: "in", 3: "in"}
    assert reader.recovery.due == 601
    assert reader.read(601, deployed) == {3: "in"}
    assert reader.read(611, deployed) == {3: "in"}
    assert (reader.recovery.reason, reader.recovery.due, reader.recovery.is_partial) == ("", inf, False)


def test_a_second_restart_starts_the_wait_again() -> None:
    reader = Reader()
    reader.read(1, WITHOUT_B)
    reader.recovery.interrupt()
    assert reader.read(5000, BLANK) == reader.read(5599, WITHOUT_B) == BOTH
    assert reader.read(5600, WITHOUT_B) == {1: "in"}


def test_a_master_without_agents_never_halts_a_task() -> None:
    reader = Reader()
    assert reader.read(1, BLANK) == BOTH
    assert reader.read(601, BLANK) == {}


def test_a_returning_agent_has_ten_seconds_to_list_its_tasks() -> None:
    reader, returned = Reader(), master([A, B], [ONE])
    assert reader.read(1, WITHOUT_B) == reader.read(2, returned) == reader.read(11, returned) == BOTH
    assert reader.read(12, returned) == {1: "in"}


def test_a_new_agent_in_the_same_place_ends_the_tasks_of_the_old_one() -> None:
    reader = Reader()
    assert reader.read(1, master([A, agent(2, id="neighbour", port=5052)], [ONE], (B,))) == BOTH
    assert reader.read(2, master([A, agent(2, id="new", hostname="renamed")], [ONE], (B,))) == TWO_ENDED
    assert reader.recovery.reason == ""


def test_an_awaited_task_keeps_its_health_result() -> None:
    healthy = task(2, 2, health_check={}, statuses=[{"state": "TASK_RUNNING", "timestamp": 1, "healthy": True}])
    reader = Reader(master([A, B], [ONE, healthy]))
    reader.read(1, WITHOUT_B)
    assert reader.read(2, master([A, B], [ONE, healthy | {"statuses": []}])) == BOTH


def test_a_framework_that_has_not_returned_keeps_its_name() -> None:
    orphans = WHOLE | {"frameworks": [], "orphan_tasks": [ONE, TWO | {"state": "TASK_KILLING"}]}
    assert Reader().read(1, orphans) == TWO_ENDED
    assert Reader(orphans).recovery.reason == "waiting up to 600 s for framework F to register"


# -- a source that starts during the recovery --------------------------------------------------------------------------


@pytest.mark.parametrize(("first", "name"), [(BLANK, "the master's first agent"), (WITHOUT_B, "agent h2")])
def test_a_first_state_is_delayed_and_then_partial(first: Row, name: str) -> None:
    reader = Reader(first)
    recovery = reader.recovery
    assert (recovery.is_ready, recovery.due, recovery.reason) == (False, 10, f"waiting up to 600 s for {name} to register")
    reader.read(10, first)
    assert (recovery.is_ready, recovery.is_partial) == (True, True)
    reader.read(600, first)
    assert (recovery.is_partial, recovery.reason) == (False, "")


def test_a_state_is_whole_ten_seconds_after_the_last_agent() -> None:
    reader = Reader(WITHOUT_B)
    reader.read(1, WHOLE)
    assert reader.recovery.reason == "waiting for the tasks of the agents that have returned"
    reader.read(11, WHOLE)
    assert (reader.recovery.is_ready, reader.recovery.is_partial) == (True, False)


def test_a_replaced_agent_is_not_waited_for() -> None:
    assert Reader(master([A, agent(2, id="new")], [ONE], (B,))).recovery.is_ready


def test_the_status_names_three_agents() -> None:
    reason = Reader(master([], [], tuple(map(agent, range(1, 6))))).recovery.reason
    assert "agent h1, agent h2, agent h3 and 2 more" in reason


def test_two_unknown_ports_are_not_the_same_port() -> None:
    unknown = (TaskPort(Protocol.TCP, None),)
    one, two = (replace(found, ports=unknown, addresses=("10.1.0.1",)) for found in MesosState.of_state(WHOLE).tasks())
    roster = Roster()
    roster.update([one], lambda _task: Fate.AWAITED, 0)
    assert roster.update([two], lambda _task: Fate.AWAITED, 1) == [two, one]
