"""A scheduler for a real master, which follows Mesos's "Scheduler HTTP API"."""

import base64
import contextlib
import http.client
import json
import socket
import sys
import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from tests.support.mesos.tasks import FRAMEWORK, Task
from tests.support.waiting import until

_EXECUTOR_ID = {"value": "shared"}
_EXECUTOR = {
    "executor_id": _EXECUTOR_ID,
    "command": {
        "shell": False,
        "value": sys.executable,
        "arguments": [sys.executable, "-IS", str(Path(__file__).with_name("executor.py"))],
    },
    "resources": [
        {"name": "cpus", "type": "SCALAR", "scalar": {"value": 0.1}},
        {"name": "mem", "type": "SCALAR", "scalar": {"value": 32}},
    ],
}


class Scheduler:
    """Launches and kills tasks. ``connect`` opens a connection to the master."""

    def __init__(self, connect: Callable[[], socket.socket]) -> None:
        self._connect = connect
        self._identity: dict[str, Any] = {}
        self._stream_header: dict[str, str] = {}
        self._offers: dict[str, dict[str, Any]] = {}
        self._statuses: dict[str, dict[str, Any]] = {}
        self._follower: threading.Thread | None = None

    def subscribe(self) -> None:
        """Register with the master as soon as it is ready, or register again with a new one."""
        self.wait_until_disconnected()
        self._offers.clear()
        self._stream_header = {}
        until(self._try_to_subscribe, "the master accepts the scheduler")

    def wait_until_disconnected(self) -> None:
        until(lambda: self._follower is None or not self._follower.is_alive(), "the master's stream ends")

    def launch(self, task: Task, address: str) -> None:
        """Launch a task on the agent at this address, and wait until it runs."""
        until(lambda: address in self._offers, f"the agent at {address} is offered")
        offer = self._offers.pop(address)
        info = task.info(offer["agent_id"]["value"]) | {"executor": _EXECUTOR}
        operation = {"type": "LAUNCH", "launch": {"task_infos": [info]}}
        self._call("ACCEPT", offer_ids=[offer["id"]], operations=[operation], filters={"refuse_seconds": 0})
        self.wait_for(task, state="TASK_RUNNING")

    def kill(self, task: Task) -> None:
        self._call("KILL", task_id={"value": task.id})
        self.wait_for(task, state="TASK_KILLED")

    def set_health(self, task: Task, *, is_healthy: bool) -> None:
        data = base64.b64encode(json.dumps([task.id, is_healthy]).encode()).decode()
        self._call("MESSAGE", agent_id=self._statuses[task.id]["agent_id"], executor_id=_EXECUTOR_ID, data=data)
        self.wait_for(task, healthy=is_healthy)

    def wait_for(self, task: Task, **fields: object) -> None:
        """Wait until the task's last status has these values."""
        until(
            lambda: fields.items() <= self._statuses.get(task.id, {}).items(),
            lambda: f"{task.id} has {fields}, but its status is {self._statuses.get(task.id)}",
        )

    def _post(self, kind: str, body: Mapping[str, Any]) -> http.client.HTTPResponse:
        message = json.dumps({"type": kind, kind.lower(): body, **self._identity})
        master = http.client.HTTPConnection("master")
        with self._connect() as master.sock:  # the response keeps the socket open until it is closed itself
            master.request("POST", "/api/v1/scheduler", message, {"Content-Type": "application/json", **self._stream_header})
            return master.getresponse()

    def _call(self, kind: str, **body: object) -> None:
        with self._post(kind, body) as response:
            assert response.status == 202, response.read()

    def _try_to_subscribe(self) -> bool:
        framework = {
            "user": "root",
            "name": FRAMEWORK,
            "checkpoint": True,
            "failover_timeout": 3600,
            "capabilities": [{"type": "TASK_KILLING_STATE"}, {"type": "PARTITION_AWARE"}],
        }
        if self._identity:
            framework["id"] = self._identity["framework_id"]
        try:
            stream = self._post("SUBSCRIBE", {"framework_info": framework})
        except ConnectionError:
            return False
        if stream.status != 200:  # the master has not read its registry yet
            stream.close()
            return False
        self._stream_header = {"Mesos-Stream-Id": stream.headers["Mesos-Stream-Id"]}
        self._identity = {"framework_id": _read_event(stream)["subscribed"]["framework_id"]}
        self._follower = threading.Thread(target=self._follow, args=(stream,), daemon=True)
        self._follower.start()
        return True

    def _follow(self, stream: http.client.HTTPResponse) -> None:
        with stream, contextlib.suppress(EOFError, OSError, http.client.HTTPException):  # the master has been killed
            while True:
                self._handle(_read_event(stream))

    def _handle(self, event: Mapping[str, Any]) -> None:
        if event["type"] == "OFFERS":
            for offer in event["offers"]["offers"]:
                # An offer is kept until it is used. No second one comes, because ended tasks free only ports.
                self._offers[offer["url"]["address"]["ip"]] = offer
        elif event["type"] == "UPDATE":
            status = event["update"]["status"]
            if "uuid" in status:
                self._call("ACKNOWLEDGE", agent_id=status["agent_id"], task_id=status["task_id"], uuid=status["uuid"])
            self._statuses[status["task_id"]["value"]] = status


def _read_event(stream: http.client.HTTPResponse) -> dict[str, Any]:
    length = stream.readline()  # in RecordIO, a line with its length precedes each record
    if not length:
        raise EOFError
    return json.loads(stream.read(int(length)))
