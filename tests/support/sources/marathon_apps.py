"""Apps and tasks as Marathon describes them, and the VIPs that they give."""

from typing import Any

from pyminuteman.sources.mesos.marathon_state import MarathonState
from pyminuteman.sources.mesos.tasks import Task
from pyminuteman.sources.mesos.vips import TaskVIPs, vips_of

AGENT = "10.0.0.1"


def task(**changes: Any) -> dict[str, Any]:
    return {
        "id": "web.1",
        "appId": "/web",
        "host": AGENT,
        "ports": [31000, 31001],
        "state": "TASK_RUNNING",
        "slaveId": "S0",
    } | changes


def app(*tasks: dict[str, Any], **changes: Any) -> dict[str, Any]:
    return {"id": "/web", "tasks": list(tasks or (task(),)), "labels": {}, "healthChecks": []} | changes


def read(*apps: dict[str, Any], **options: Any) -> list[Task]:
    return MarathonState({"apps": list(apps)}, framework="marathon", **options).tasks({})


def vips(*apps: dict[str, Any]) -> TaskVIPs:
    return vips_of(read(*apps))


def definition(label: str = "", **changes: Any) -> dict[str, Any]:
    return {"port": 10000, "protocol": "tcp"} | ({"labels": {"VIP_0": label}} if label else {}) | changes
