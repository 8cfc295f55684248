"""Instances as Consul describes them, and the state that they give."""

from typing import Any

from pyminuteman.sources.base import SourceState
from pyminuteman.sources.instances import Instance
from pyminuteman.sources.tagged_services import assemble


def instance(number: int, *tags: str, **changes: Any) -> Instance:
    fields: dict[str, Any] = {"where": f"web {number}", "address": f"10.0.0.{number}", "port": 8080, "weight": 1, "agent": ""}
    return Instance(**(fields | {"tags": frozenset(tags or ("vip=tcp://11.0.0.1:80",))} | changes))


def tagged(*instances: Instance, service: str = "web", tags: tuple[str, ...] = ()) -> SourceState:
    seen = {f"minuteman.{tag}" for instance in instances for tag in instance.tags}
    return assemble({}, {service: seen | set(tags)}, {service: list(instances)}, with_agents=False)
