"""The hosts and tasks of a test, for a real cluster and its double alike."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

HOSTS = MASTER, FIRST, SECOND = range(3)
AGENTS = FIRST, SECOND
FRAMEWORK = "marathon"
AGENT_HOSTNAME = "localhost"
"""On Debian a host's own name resolves to a loopback address, as this one does everywhere."""


@dataclass(frozen=True)
class Task:
    """A task on the host's network, labelled as Marathon would label it. Its id has the form APP.NUMBER."""

    id: str
    agent: int
    ports: tuple[int, ...]
    vip: str = ""
    """The label ``VIP_0`` of its first port."""
    labels: Mapping[str, str] = field(default_factory=dict)
    has_health_check: bool = False

    def info(self, agent_id: str) -> dict[str, Any]:
        """Its ``TaskInfo`` (mesos.proto), without an executor."""
        app = self.id.partition(".")[0]
        ports: list[dict[str, Any]] = [{"number": port, "protocol": "tcp"} for port in self.ports]
        if self.vip:
            ports[0]["labels"] = _labels({"VIP_0": self.vip, "network-scope": "host"})
        ranges = [{"begin": port, "end": port} for port in self.ports]
        info = {
            "name": app,
            "task_id": {"value": self.id},
            "agent_id": {"value": agent_id},
            "resources": [{"name": "ports", "type": "RANGES", "ranges": {"range": ranges}}],
            "labels": _labels(self.labels),
            "discovery": {"visibility": "FRAMEWORK", "name": app, "ports": {"ports": ports}},
        }
        if self.has_health_check:
            info["health_check"] = {"type": "COMMAND", "command": {"value": "true"}}
        return info


def _labels(labels: Mapping[str, str]) -> dict[str, Any]:
    return {"labels": [{"key": key, "value": value} for key, value in labels.items()]}
