"""Simulated VIP sources and their faults.

Documents are mistyped, a Marathon changes its leader, a Consul hides things from its token. The production code parses them.
"""

import json
from collections.abc import Iterable
from random import Random
from typing import Any, Final, Protocol

from pyminuteman.sources.base import SourceState
from pyminuteman.sources.consul.answers import VisibleInstances, read_failing, read_instances
from pyminuteman.sources.keyed import KeyedVIPs
from pyminuteman.sources.mesos.marathon_state import MarathonState
from pyminuteman.sources.mesos.tasks import TaskMemory
from pyminuteman.sources.mesos.vips import vips_of
from pyminuteman.sources.tagged_services import assemble
from pyminuteman.vips.model import BackendKey, VIPKey

_FIRST_CHECK_SECONDS: Final = 5.0
"""The time a new Marathon leader takes to check every task again (``HealthCheck.DefaultFirstHealthCheckAfter``)."""


class VIPSource(Protocol):
    """A VIP source of one simulated node. ``vips`` is the intended state, whatever a fault makes it report."""

    name: str
    vips: dict[VIPKey, tuple[BackendKey, ...]]
    is_readable: bool

    def begin(self, now: float) -> None:
        """Reset the reader, as at the start of a new process."""

    def read(self, now: float) -> SourceState | None:
        """The last complete state; None before the first."""

    def err(self, rng: Random, now: float) -> str:
        """Inject a fault that lasts until :meth:`mend`, and return its description."""

    def mend(self) -> None:
        """Repair the fault."""


class Documents:
    """Hand-written documents, one per VIP, as stored in etcd."""

    def __init__(self, name: str, vips: dict[VIPKey, tuple[BackendKey, ...]]) -> None:
        self.name, self.vips, self.is_readable = name, vips, True
        self.faults = ["mistyped", "mistyped", "unreadable", "emptied"]
        self._documents: dict[bytes, bytes | None] = {}
        self._reader: KeyedVIPs | None = None
        self._state: SourceState | None = None
        self.mend()

    def begin(self, now: float) -> None:
        del now
        self._reader = self._state = None

    def read(self, now: float) -> SourceState | None:
        del now
        if self.is_readable:
            if self._reader is None:
                self._reader = KeyedVIPs()
            self._reader.change(self._documents)
            self._state = self._reader.state()
        return self._state

    def err(self, rng: Random, now: float) -> str:
        del now
        match rng.choice(self.faults):
            case "unreadable":
                self.is_readable = False
                return "cannot be read"
            case "emptied":
                self._documents = dict.fromkeys(self._documents)
                return "is empty"
            case _:
                key = rng.choice(sorted(self._documents))
                document = self._documents[key] or b"{}"
                self._documents[key] = rng.choice(
                    (
                        document.replace(b'"listen": "tcp', b'"listen": "tpc'),
                        document.replace(b'"port": 8', b'"port": "8x", "was": 8'),
                        document.replace(b'"backend"', b'"bakend"'),
                        document[:-9],
                        b"",
                    )
                )
                return f"has a typing error in {key.decode()}"

    def mend_half(self) -> None:
        """Restore every second deleted VIP."""
        lost = [key for key in sorted(self._documents) if self._documents[key] is None]
        self._write(lost[::2])

    def mend(self) -> None:
        self.is_readable = True
        self.write_all()

    def write_all(self) -> None:
        self._write([str(vip).encode() for vip in self.vips])

    def _write(self, keys: Iterable[bytes]) -> None:
        for vip, backends in self.vips.items():
            if (key := str(vip).encode()) in keys:
                rows = [{"address": backend.address, "port": backend.port} for backend in backends]
                self._documents[key] = json.dumps({"listen": str(vip), "backend": rows}).encode()


class Files(Documents):
    """Documents that an operator writes on one host, so that what is missing from them was removed on purpose."""

    def __init__(self, name: str, vips: dict[VIPKey, tuple[BackendKey, ...]]) -> None:
        super().__init__(name, vips)
        self.faults.remove("emptied")  # that would be an order, and no fault

    def put(self, vip: VIPKey, backends: tuple[BackendKey, ...]) -> None:
        self.vips[vip] = backends
        self.mend()

    def delete(self, vip: VIPKey) -> None:
        del self.vips[vip]
        self._documents[str(vip).encode()] = None


class Marathon:
    """Marathon apps with a health check, whose results are lost when the leader changes."""

    def __init__(self, name: str, vips: dict[VIPKey, tuple[BackendKey, ...]]) -> None:
        self.name, self.vips, self.is_readable = name, vips, True
        self._has_check = True
        self._known_from = 0.0
        self._memory = TaskMemory()
        self._state: SourceState | None = None

    def begin(self, now: float) -> None:
        del now
        self._memory, self._state = TaskMemory(), None

    def read(self, now: float) -> SourceState | None:
        if self.is_readable:
            state = MarathonState(
                {"apps": [self._app(*item, now) for item in self.vips.items()]}, framework="m", before=self._memory
            )
            tasks = state.tasks({}, now + _LONG_AGO_SECONDS)
            self._memory = state.memory(tasks)
            self._state = vips_of(tasks).state
        return self._state

    def err(self, rng: Random, now: float) -> str:
        match rng.choice(("leader", "leader", "check", "unreadable")):
            case "leader":
                self._known_from = now + rng.uniform(0.5, 2.0) * _FIRST_CHECK_SECONDS
                return "has a new leader, which knows of no health"
            case "check":
                self._has_check = not self._has_check
                self._known_from = now + _FIRST_CHECK_SECONDS
                return "checks its apps" if self._has_check else "checks its apps no more"
            case _:
                self.is_readable = False
                return "cannot be read"

    def mend(self) -> None:
        self.is_readable = True

    def _app(self, vip: VIPKey, backends: tuple[BackendKey, ...], now: float) -> dict[str, Any]:
        results = [{"alive": True, "consecutiveFailures": 0}] if self._has_check and now >= self._known_from else []
        return {
            "id": f"/{vip.port}",
            "healthChecks": [{"protocol": "TCP", "gracePeriodSeconds": 300}] if self._has_check else [],
            "portDefinitions": [{"port": 0, "protocol": "tcp", "labels": {"VIP_0": f"{vip.host}:{vip.port}"}}],
            "tasks": [
                {
                    "id": f"{vip.port}.{backend.address}",
                    "host": backend.address,
                    "ports": [backend.port],
                    "state": "TASK_RUNNING",
                    "startedAt": "1970-01-01T00:00:00.000Z",
                    "healthCheckResults": results,
                }
                for backend in backends
            ],
        }


_LONG_AGO_SECONDS: Final = 100_000.0
"""The age of every task."""


class Consul:
    """Consul services with VIPs mapped by the operator, read with a token that may lose its access."""

    def __init__(self, name: str, vips: dict[VIPKey, tuple[BackendKey, ...]]) -> None:
        self.name, self.vips, self.is_readable = name, vips, True
        self._has_access = True
        self._seen: dict[str, VisibleInstances] = {}
        self._state: SourceState | None = None

    def begin(self, now: float) -> None:
        del now
        self._seen, self._state = {}, None

    def read(self, now: float) -> SourceState | None:
        del now
        if self.is_readable:
            for vip, backends in self.vips.items():
                answer = [_instance(vip, backend) for backend in backends if self._has_access]
                instances, problems = read_instances(answer)
                before = self._seen.get(str(vip), VisibleInstances())
                self._seen[str(vip)] = before.followed_by(instances, problems, read_failing(answer), is_whole=self._has_access)
            self._state = assemble(
                {str(vip): {"listen": str(vip)} for vip in self.vips},
                {},
                {name: seen.instances for name, seen in self._seen.items()},
                with_agents=False,
                last=self._state,
                hidden={name for name, seen in self._seen.items() if not seen.is_whole},
            )
        return self._state

    def err(self, rng: Random, now: float) -> str:
        del now
        if rng.random() < 0.5:
            self._has_access = False
            return "hides everything from its token"
        self.is_readable = False
        return "has no leader"

    def mend(self) -> None:
        self.is_readable = self._has_access = True


def _instance(vip: VIPKey, backend: BackendKey) -> dict[str, Any]:
    return {
        "Node": {"Node": backend.address, "Address": backend.address},
        "Service": {"ID": str(backend), "Service": str(vip.port), "Address": backend.address, "Port": backend.port, "Tags": []},
        "Checks": [{"Status": "passing"}],
    }
