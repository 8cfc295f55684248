"""Runs the tasks of a real agent, in place of Mesos's own executors, which its package lacks.

It follows Mesos's "Executor HTTP API". A task is a socket on its first port, which answers each connection with the task's id.
Health checks are not run: the scheduler sends their results as messages. The tasks outlive a restart of their agent.
"""

import base64
import contextlib
import http.client
import json
import os
import socket
import threading
import time
import uuid
from collections.abc import Iterator
from typing import Any


def call(kind: str, body: object) -> http.client.HTTPResponse:
    message = {
        "type": kind,
        kind.lower(): body,
        "framework_id": {"value": os.environ["MESOS_FRAMEWORK_ID"]},
        "executor_id": {"value": os.environ["MESOS_EXECUTOR_ID"]},
    }
    agent = http.client.HTTPConnection(os.environ["MESOS_AGENT_ENDPOINT"])
    agent.request("POST", "/api/v1/executor", json.dumps(message), {"Content-Type": "application/json"})
    response = agent.getresponse()
    if response.status in {404, 503}:
        raise ConnectionError("the agent is still starting")
    assert response.status in {200, 202}, response.read()
    return response


def report(task_id: str, state: str, **fields: object) -> None:
    status = {
        "task_id": {"value": task_id},
        "state": state,
        "source": "SOURCE_EXECUTOR",
        "uuid": base64.b64encode(uuid.uuid4().bytes).decode(),
        "timestamp": time.time(),  # noqa: TID251 - Mesos wants the time of day
    }
    call("UPDATE", {"status": status | fields}).close()


def serve(listener: socket.socket, task_id: str) -> None:
    with listener, contextlib.suppress(OSError):  # accept() fails when the task is killed
        while True:
            connection, _ = listener.accept()
            with connection, contextlib.suppress(OSError):  # a health check does not wait for the answer
                connection.sendall(task_id.encode())


def events() -> Iterator[dict[str, Any]]:
    """Those of the agent, and of its successors. They end when there has been no agent for a minute."""
    deadline = time.perf_counter() + 60
    while time.perf_counter() < deadline:
        with contextlib.suppress(OSError, http.client.HTTPException), call("SUBSCRIBE", {}) as stream:
            try:
                while length := stream.readline():  # in RecordIO, a line with its length precedes each record
                    yield json.loads(stream.read(int(length)))
            finally:
                deadline = time.perf_counter() + 60
        time.sleep(0.2)


def main() -> None:
    listeners: dict[str, socket.socket] = {}
    for event in events():
        if event["type"] == "LAUNCH":
            task = event["launch"]["task"]
            task_id = task["task_id"]["value"]
            listeners[task_id] = socket.create_server(("", task["discovery"]["ports"]["ports"][0]["number"]))
            threading.Thread(target=serve, args=(listeners[task_id], task_id), daemon=True).start()
            report(task_id, "TASK_RUNNING")
        elif event["type"] == "KILL":
            task_id = event["kill"]["task_id"]["value"]
            listeners.pop(task_id).shutdown(socket.SHUT_RDWR)
            report(task_id, "TASK_KILLED")
        elif event["type"] == "MESSAGE":
            task_id, is_healthy = json.loads(base64.b64decode(event["message"]["data"]))
            report(task_id, "TASK_RUNNING", healthy=is_healthy, reason="REASON_TASK_HEALTH_CHECK_STATUS_UPDATED")
        elif event["type"] == "SHUTDOWN":
            return


if __name__ == "__main__":
    main()
