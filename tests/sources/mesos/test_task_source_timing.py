"""When the Mesos and Marathon sources read, wait and withdraw, with their default times."""

import json
from pathlib import Path
from typing import Any

import pytest
import trio

from pyminuteman.sources.mesos.marathon import MarathonOptions, MarathonSource
from pyminuteman.sources.mesos.source import MesosMode, MesosOptions, MesosSource
from tests.sources.support import Resolver
from tests.sources.unix_server import collecting, gaps, serving, weights
from tests.support.servers.http_double import Fault
from tests.support.servers.marathon_double import MarathonDouble
from tests.support.servers.mesos_double import MesosDouble
from tests.support.virtual_time import on_virtual_clock
from tests.support.waiting import until_async

DATA = Path(__file__).parents[2] / "data"
URLS = ("http://one.invalid:5050", "http://two.invalid:5050")


def app(*hosts: int) -> dict[str, Any]:
    tasks = [
        {"id": f"t{host}", "appId": "/a", "host": f"10.0.0.{host}", "ports": [3000], "state": "TASK_RUNNING"} for host in hosts
    ]
    return {"id": "/a", "portDefinitions": [{"protocol": "tcp", "labels": {"VIP_0": "11.0.0.1:80"}}], "tasks": tasks}


def recorded(name: str) -> list[object]:
    return [json.loads(line) for line in (DATA / "dcos-net-master" / name).read_text().splitlines() if line]


@on_virtual_clock
async def test_marathon_is_read_after_an_event_and_polled_faster_without_its_stream(tmp_path: Path) -> None:
    marathon = MarathonDouble(app(1))
    async with serving(marathon.handle, tmp_path) as server:
        source = MarathonSource(MarathonOptions(urls=URLS, http=server.http))
        async with collecting(source) as states:
            await trio.sleep(70)
            assert all(27 <= gap <= 30 for gap in gaps(server.asked("/v2/apps"))[-2:])
            marathon.apps = {"apps": [app(1, 2)]}
            server.requests.clear()
            for _ in range(10):
                await marathon.tell("status_update_event")
                await trio.sleep(0.01)
            await trio.sleep(1)
            assert (len(server.requests), weights(states[-1])) == (1, {"10.0.0.1": 1, "10.0.0.2": 1})
            marathon.events_faults += [Fault(status=404)] * 100
            await marathon.tell_bytes(None)
            await trio.sleep(10)
            assert len(server.asked("/v2/apps")) >= 6
            assert len(server.asked("/v2/events")) <= 3


@pytest.mark.parametrize("after", [None, 60])
@on_virtual_clock
async def test_an_outage_withdraws_the_vips_only_if_that_is_configured(tmp_path: Path, after: int | None) -> None:
    marathon = MarathonDouble(app(1, 2))
    async with serving(marathon.handle, tmp_path) as server:
        source = MarathonSource(MarathonOptions(urls=URLS, http=server.http, withdraw_after_seconds=after, agent="10.0.0.2"))
        async with collecting(source) as states:
            for _ in range(2):
                await trio.sleep(70)
                states.clear()
                marathon.faults += [Fault(status=503)] * 100
                await trio.sleep_until(source.status.last_good_at + 59)
                assert (states, source.status.failures > 0) == ([], True)
                await trio.sleep(2)
                assert len(states) == (after is not None)
                marathon.faults.clear()
                await until_async(lambda: not source.status.failures, seconds=70)
                assert list(map(weights, states)) == ([] if after is None else [{}, {"10.0.0.2": 1}])


@on_virtual_clock
async def test_an_agent_is_polled_and_a_hanging_answer_keeps_the_state(tmp_path: Path) -> None:
    agent = MesosDouble()
    agent.state = json.loads((DATA / "minuteman" / "named-base-vips.json").read_text())
    async with serving(agent.handle, tmp_path) as server:
        source = MesosSource(MesosOptions(urls=URLS, http=server.http))
        async with collecting(source) as states:
            await trio.sleep(5)
            assert [round(gap) for gap in gaps(server.requests)] == [2, 2]
            agent.faults.append(Fault(piece=1, pause_seconds=5))
            await until_async(lambda: source.status.failures, seconds=33)
            await until_async(lambda: not source.status.failures, seconds=3)
            assert [len(state.vips) for state in states] == [1]
            assert server.requests[-1].headers["host"] == "two.invalid:5050"


@pytest.mark.parametrize("heartbeat_seconds", [15, None])
@on_virtual_clock
async def test_a_master_is_left_after_three_missing_heartbeats(tmp_path: Path, heartbeat_seconds: int | None) -> None:
    master = MesosDouble.master(recorded("pod-tasks.json"))
    master.heartbeat_seconds = heartbeat_seconds
    async with serving(master.handle, tmp_path) as server:
        source = MesosSource(MesosOptions(urls=URLS, http=server.http, mode=MesosMode.SUBSCRIBE))
        async with collecting(source) as states:
            await trio.sleep(44)
            assert (len(server.requests), len(states) > 0) == (1, True)
            await trio.sleep(6)
            hosts = [request.headers["host"][:3] for request in server.requests]
            assert hosts == (["one"] if heartbeat_seconds else ["one", "two"])
            assert source.status.last_good_at >= 45


@on_virtual_clock
async def test_a_new_leader_removes_no_vip_for_ten_minutes_while_its_agents_are_missing(tmp_path: Path) -> None:
    master = MesosDouble.master(recorded("recovered-agents.json")[:1])
    master.heartbeat_seconds = 15
    async with serving(master.handle, tmp_path) as server:
        options = MesosOptions(urls=URLS, http=server.http, mode=MesosMode.SUBSCRIBE, withdraw_after_seconds=60)
        async with collecting(MesosSource(options)) as states:
            await trio.sleep(9)
            assert not states
            await trio.sleep(586)
            assert [state.unknown for state in states] == [{None}]
            await until_async(lambda: not states[-1].unknown, seconds=20)


@on_virtual_clock
async def test_an_idle_stream_drops_an_ended_task_after_ten_seconds(tmp_path: Path) -> None:
    events = recorded("recovered-agents.json")
    master = MesosDouble.master(events)
    master.heartbeat_seconds = 15
    async with serving(master.handle, tmp_path) as server:
        source = MesosSource(MesosOptions(urls=URLS, http=server.http, mode=MesosMode.SUBSCRIBE))
        async with collecting(source) as states:
            await trio.sleep(30)
            await master.tell({"type": "TASK_UPDATED", "task_updated": events[-1]["task_updated"] | {"state": "TASK_KILLED"}})
            await trio.sleep(9)
            assert weights(states[-1]) == {"172.17.0.4": 0}
            await trio.sleep(2)
            assert states[-1].vips == ()


@on_virtual_clock
async def test_a_marathon_task_is_halted_only_if_an_event_reports_its_end(tmp_path: Path) -> None:
    marathon = MarathonDouble(app(1, 2, 3, 4))
    async with serving(marathon.handle, tmp_path) as server:
        source = MarathonSource(MarathonOptions(urls=URLS, http=server.http))
        async with collecting(source) as states:
            await trio.sleep(5)
            marathon.apps = {"apps": [app(1)]}
            for task, status in ("t2", "KILLED"), ("t3", "UNREACHABLE"), ("t3", "RUNNING"), ("t9", "KILLED"):
                await marathon.tell("status_update_event", taskId=task, taskStatus=f"TASK_{status}")
            await trio.sleep(9)
            assert weights(states[-1]) == {"10.0.0.1": 1, "10.0.0.2": 0}
            assert [backend.is_halted for backend in states[-1].vips[0].backends] == [False, True]
            await trio.sleep(2)
            assert weights(states[-1]) == {"10.0.0.1": 1}


@on_virtual_clock
async def test_the_name_of_an_agent_is_looked_up_again_without_any_event(tmp_path: Path, monkeypatch) -> None:
    agents = [{"agent_info": {"id": {"value": "S0"}, "hostname": "agent.invalid"}}]
    master = MesosDouble.master([{"type": "SUBSCRIBED", "subscribed": {"get_state": {"get_agents": {"agents": agents}}}}])
    master.heartbeat_seconds = 15
    resolver = Resolver(monkeypatch, {})
    async with serving(master.handle, tmp_path) as server:
        source = MesosSource(MesosOptions(urls=URLS, http=server.http, mode=MesosMode.SUBSCRIBE))
        async with collecting(source):
            await until_async(lambda: source.status.counters.get("unresolved"))
            resolver.names["agent.invalid"] = ["10.0.0.1"]
            await until_async(lambda: not source.status.counters["unresolved"], seconds=12)
    assert (resolver.asked, len(server.requests)) == (["agent.invalid"] * 2, 1)
