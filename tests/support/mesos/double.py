"""A double of the cluster in ``real.py``. It gives three ``MesosDouble`` the documents and events that Mesos 1.11.0 sends.

It copies these habits of Mesos:

1. ``/state`` sorts a task's ports. The operator API keeps their order.
2. ``GET_AGENT`` has the agent's hostname, but not its address.
3. An unreachable task moves to a list of its own. The stream has one update for it, and no ``AGENT_REMOVED``.
4. A new master first shows an empty cluster. Then it lists its agents as recovered, without tasks, until each is back.
"""

import contextlib
import itertools
from collections.abc import AsyncIterator, Iterator
from typing import Any

import trio

from tests.support.mesos.background import in_background
from tests.support.mesos.tasks import AGENT_HOSTNAME, AGENTS, FRAMEWORK, HOSTS, MASTER, Task
from tests.support.servers.mesos_double import MesosDouble, open_mesos_double
from tests.support.waiting import until

Document = dict[str, Any]
_FRAMEWORK_ID = {"value": "F0"}
_FRAMEWORK = {"framework_info": {"id": _FRAMEWORK_ID, "name": FRAMEWORK}}


class DoubleCluster:
    """Has the methods of ``RealCluster``. The servers listen on loopback, but report addresses on a network."""

    def __init__(self, servers: list[MesosDouble], token: trio.lowlevel.TrioToken) -> None:
        self._servers = servers
        self._token = token
        self._clock = itertools.count(1)
        self._statuses: dict[str, Document] = {}
        self._tasks: list[Task] = []
        self._registered = set(AGENTS)
        self._recovered: set[int] = set()
        self._powered_off: set[int] = set()
        self._publish()

    def address(self, host: int) -> str:
        return f"10.61.0.{host + 1}"

    def url(self, host: int) -> str:
        return self._servers[host].url

    def launch(self, *tasks: Task) -> None:
        for task in tasks:
            self._tasks.append(task)
            self._statuses[task.id] = {"state": "TASK_STAGING"}
            self._publish(_message("TASK_ADDED", {"task": self._operator_task(task) | {"statuses": []}}))
            self._update(task, "TASK_RUNNING")

    def kill(self, task: Task) -> None:
        self._update(task, "TASK_KILLED")

    def set_health(self, task: Task, *, is_healthy: bool) -> None:
        self._update(task, "TASK_RUNNING", healthy=is_healthy)

    def power_off(self, agent: int) -> None:
        self._powered_off.add(agent)

    def wait_until_unreachable(self, task: Task) -> None:
        assert task.agent in self._powered_off
        self._registered.remove(task.agent)
        for lost in self._select({task.agent}, "TASK_RUNNING"):
            self._update(lost, "TASK_UNREACHABLE")

    def restart_master(self) -> None:
        master = self._servers[MASTER]
        master.has_read_registry = False
        self._recovered, self._registered = self._registered, set()
        self._publish()
        trio.from_thread.run(master.tell_bytes, None, trio_token=self._token)
        self._wait_until_polled()
        master.has_read_registry = True
        self._wait_until_polled()
        for agent in self._recovered - self._powered_off:
            self._recovered.remove(agent)
            self._registered.add(agent)
            tasks = [
                _message("TASK_ADDED", {"task": self._operator_task(task)}) for task in self._select({agent}, "TASK_RUNNING")
            ]
            self._publish(*tasks, _message("AGENT_ADDED", {"agent": self._operator_agent(agent)}))

    def _wait_until_polled(self) -> None:
        """Wait for two requests for /state, because a source sends the second only when it has dealt with the first."""
        requests = self._servers[MASTER].requests
        before = len(requests)
        until(lambda: sum(request.path == "/state" for request in requests[before:]) >= 2, "a source polls the master")

    def _update(self, task: Task, state: str, **fields: object) -> None:
        network = {"ip_addresses": [{"protocol": "IPv4", "ip_address": self.address(task.agent)}]}
        status = {"task_id": {"value": task.id}, "state": state, "timestamp": next(self._clock), **fields}
        if state != "TASK_UNREACHABLE":  # the agent adds this, so a status from the master lacks it
            status["container_status"] = {"network_infos": [network]}
        self._statuses[task.id] = status
        self._publish(_message("TASK_UPDATED", {"framework_id": _FRAMEWORK_ID, "status": status, "state": state}))

    def _publish(self, *events: Document) -> None:
        trio.from_thread.run(self._publish_at_once, events, trio_token=self._token)

    async def _publish_at_once(self, events: tuple[Document, ...]) -> None:
        for agent in set(AGENTS) - self._powered_off:
            self._describe_agent(agent)
        self._describe_master()
        master = self._servers[MASTER]
        snapshot = master.history.copy()
        await master.tell(*events)
        master.history = snapshot  # a new subscriber gets the present state, and no past events

    def _select(self, agents: set[int], *states: str) -> list[Task]:
        return [task for task in self._tasks if task.agent in agents and self._statuses[task.id]["state"] in states]

    def _describe_master(self) -> None:
        lists = {
            "tasks": self._select(self._registered, "TASK_STAGING", "TASK_RUNNING"),
            "unreachable_tasks": self._select(set(AGENTS), "TASK_UNREACHABLE"),
            "completed_tasks": self._select(self._registered, "TASK_KILLED"),
        }
        master = self._servers[MASTER]
        master.state = {
            "pid": f"master@{self.address(MASTER)}:5050",
            "slaves": [self._state_agent(agent) for agent in self._registered],
            "recovered_slaves": [{"id": _agent_id(agent), "hostname": AGENT_HOSTNAME} for agent in self._recovered],
            "frameworks": [_state_framework(**self._state_lists(lists))],
        }
        state = {
            "get_tasks": self._operator_lists(lists),
            "get_frameworks": {"frameworks": [_FRAMEWORK]},
            "get_agents": {
                "agents": [self._operator_agent(agent) for agent in self._registered],
                "recovered_agents": [_agent_info(agent) for agent in self._recovered],
            },
        }
        master.get_state = _message("GET_STATE", state)
        master.history = [_message("SUBSCRIBED", {"get_state": state, "heartbeat_interval_seconds": 15})]
        master.heartbeat_seconds = 15

    def _describe_agent(self, agent: int) -> None:
        active = self._select({agent}, "TASK_STAGING", "TASK_RUNNING")
        ended = self._select({agent}, "TASK_KILLED")
        executor = self._state_lists({"tasks": active, "completed_tasks": ended})
        tasks = self._operator_lists({"launched_tasks": active, "completed_tasks": ended})
        server = self._servers[agent]
        server.state = self._state_agent(agent) | {"frameworks": [_state_framework(executors=[executor])]}
        server.get_state = _message("GET_STATE", {"get_tasks": tasks, "get_frameworks": {"frameworks": [_FRAMEWORK]}})
        server.get_agent = _message("GET_AGENT", {"agent_info": _agent_info(agent)})

    def _state_agent(self, agent: int) -> Document:
        return {"id": _agent_id(agent), "hostname": AGENT_HOSTNAME, "pid": f"slave(1)@{self.address(agent)}:5051"}

    def _operator_agent(self, agent: int) -> Document:
        return {"agent_info": _agent_info(agent), "pid": self._state_agent(agent)["pid"]}

    def _state_lists(self, lists: dict[str, list[Task]]) -> Document:
        return {name: [self._state_task(task) for task in tasks] for name, tasks in lists.items()}

    def _operator_lists(self, lists: dict[str, list[Task]]) -> Document:
        return {name: [self._operator_task(task) for task in tasks] for name, tasks in lists.items()}

    def _operator_task(self, task: Task) -> Document:
        status = self._statuses[task.id]
        return task.info(_agent_id(task.agent)) | {
            "framework_id": _FRAMEWORK_ID,
            "state": status["state"],
            "statuses": [status],
        }

    def _state_task(self, task: Task) -> Document:
        row = self._operator_task(task)
        row["id"] = row.pop("task_id")["value"]
        row["slave_id"] = row.pop("agent_id")["value"]
        row["framework_id"] = _FRAMEWORK_ID["value"]
        row["labels"] = row["labels"]["labels"]
        ranges = ", ".join(f"{port}-{port}" for port in sorted(task.ports))
        row["resources"] = {"ports": f"[{ranges}]"}
        return row


def _message(kind: str, body: Document) -> Document:
    return {"type": kind, kind.lower(): body}


def _agent_id(agent: int) -> str:
    return f"S{agent}"


def _agent_info(agent: int) -> Document:
    return {"id": {"value": _agent_id(agent)}, "hostname": AGENT_HOSTNAME, "port": 5051}


def _state_framework(**fields: object) -> Document:
    return {"id": _FRAMEWORK_ID["value"], "name": FRAMEWORK, **fields}


@contextlib.asynccontextmanager
async def _open_servers() -> AsyncIterator[list[MesosDouble]]:
    async with contextlib.AsyncExitStack() as stack:
        yield [await stack.enter_async_context(open_mesos_double(MesosDouble())) for _ in HOSTS]


@contextlib.contextmanager
def double_cluster() -> Iterator[DoubleCluster]:
    with in_background(_open_servers()) as (servers, token):
        yield DoubleCluster(servers, token)
