"""Containers as Docker's engine describes them, and the state that they give."""

from collections.abc import Iterable, Mapping
from typing import Any

from pyminuteman.sources.base import SourceState
from pyminuteman.sources.docker.containers import Container, read_container
from pyminuteman.sources.docker.vips import ContainerVIPs, HostNetwork

EVERY = "0.0.0.0"  # noqa: S104 - published at every address
VIP = {"minuteman.vip": "tcp://11.0.0.1:80"}
DRIVERS = {"n0": "bridge", "n1": "macvlan"}
HERE = HostNetwork(("10.0.0.5", "fd00::5"), DRIVERS)


def answer(
    name: str = "web",
    labels: Mapping[str, str] = VIP,
    *,
    published: Mapping[str, Any] | None = None,
    exposed: Iterable[str] = (),
    mode: str = "bridge",
    networks: Mapping[str, Any] | None = None,
    state: Mapping[str, Any] | None = None,
    stop_signal: str | None = None,
) -> dict[str, Any]:
    """What the engine says of a container that runs and has port 80 at 8080 of its host."""
    published = {"80/tcp": [{"HostIp": EVERY, "HostPort": "8080"}]} if published is None else published
    networks = (
        {"bridge": {"NetworkID": "n0", "IPAddress": "172.17.0.2", "GlobalIPv6Address": ""}} if networks is None else networks
    )
    return {
        "Id": f"id-{name}",
        "Name": f"/{name}",
        "State": {"Status": "running", "StartedAt": "2026-01-01T00:00:00.123456789Z", **(state or {})},
        "Config": {"Labels": dict(labels), "ExposedPorts": {port: {} for port in exposed}, "StopSignal": stop_signal},
        "HostConfig": {"NetworkMode": mode},
        "NetworkSettings": {"Ports": published, "Networks": networks},
    }


def container(*args: Any, **options: Any) -> Container:
    found = read_container(answer(*args, **options))
    assert found is not None
    return found


def state_of(*containers: Container, surroundings: HostNetwork = HERE) -> SourceState:
    return ContainerVIPs().state(containers, surroundings)


def reasons(state: SourceState) -> str:
    return "\n".join(map(str, state.problems))
