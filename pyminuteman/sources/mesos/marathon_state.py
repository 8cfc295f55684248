"""Parses Marathon's apps (``/v2/apps?embed=apps.tasks``) into tasks with their ports. Pure.

1. A task is included once its agent's hostname is resolved.
2. Missing health results change nothing: only the leader holds them, in memory, and a task of a discarded app version gets none
   (``HealthCheckActor``, ``MarathonHealthCheckManager.reconcile``). A new task waits for its first results.
3. A task's host ports match the app's port definitions by position. During a deployment a task may have fewer; it is then not a
   backend for the rest.

Port labels are in ``portDefinitions`` (host network), ``container.portMappings`` (``container.docker.portMappings`` before
Marathon 1.5) or ``ipAddress.discovery.ports`` (IP per task, before 1.5). App labels are read like Mesos task labels.
Source: Marathon's REST API (``/v2/apps``) and its documents "Ports" and "Networking", 0.13 to 1.9.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from copy import copy
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import cached_property
from math import inf
from typing import Any, Final, NamedTuple

from pyminuteman._util.verdict import Verdict
from pyminuteman.ipvs.service import Protocol
from pyminuteman.sources.base import SourceError
from pyminuteman.sources.labels import LabelPlace, LabelReader, lost
from pyminuteman.sources.lenient_json import address, labels, number, port, rows, table, text
from pyminuteman.sources.mesos.state import TASKS_MAX
from pyminuteman.sources.mesos.status import TaskStatus
from pyminuteman.sources.mesos.tasks import (
    Runtime,
    Task,
    TaskDescription,
    TaskKey,
    TaskMemory,
    TaskPhase,
    TaskPort,
    resolve,
    runtime_of,
    task_phase,
)
from pyminuteman.sources.results import Results
from pyminuteman.vips.labels import InvalidLabelError, LabelProblem, LabelVIP, TaskVIP, parse_protocol

_PORTS_MAX: Final = 1000
"""Per app."""
_CHECKS_MAX: Final = 100
_GRACE_SECONDS: Final = 300.0
"""The default grace period (``HealthCheck.DefaultGracePeriod``)."""


@dataclass(frozen=True, slots=True)
class _AppPort:
    """An app's port definition. It yields one task port per protocol."""

    protocols: tuple[Protocol, ...]
    name: str
    container_port: int | None
    on_host: bool
    """Whether it consumes one of the task's host ports."""
    vips: tuple[LabelVIP, ...]


@dataclass(frozen=True, slots=True)
class _App:
    name: str
    runtime: Runtime
    on_host_network: bool
    has_own_address: bool
    health_checks: int
    first_result_seconds: float
    """Maximum time from a task's start to its first health results."""
    changed_at: float
    """Time of the last configuration change: older tasks may have other health checks, or none."""
    ports: tuple[_AppPort, ...]
    labels: tuple[TaskVIP, ...]
    problems: tuple[LabelProblem, ...]


class _Row(NamedTuple):
    """The fields of a task that are read, as Marathon has written them. The others change with each health check."""

    ports: object
    addresses: object
    state: object
    version: object
    started_at: object
    staged_at: object


_ROW_FIELDS: Final = ("ports", "ipAddresses", "state", "version", "startedAt", "stagedAt")


@dataclass(slots=True)
class _Record:
    description: TaskDescription
    status: TaskStatus
    phase: TaskPhase
    task: Task | None = None
    """The cached result."""


class MarathonState:
    """Apps and their tasks.

    Args:
        document: The answer of ``/v2/apps?embed=apps.tasks``.
        framework: Marathon's framework name in Mesos, which scopes named VIPs.
        legacy: Whether labels are read by Minuteman's rules.
        before: The :meth:`memory` of the previous response.
        results: What was read from the previous response.

    Raises:
        SourceError: The document is malformed or has too many tasks.
    """

    def __init__(
        self,
        document: object,
        *,
        framework: str,
        legacy: bool = False,
        before: TaskMemory | None = None,
        results: Results | None = None,
    ) -> None:
        apps = table(document).get("apps")
        if not isinstance(apps, list):
            raise SourceError("the answer is not a list of Marathon apps: expected an object with apps")
        self._framework = framework
        self._before = TaskMemory() if before is None else before
        self._labels: dict[LabelPlace, str] = {}
        self._results = results or Results()
        self._results.next_round()
        self._tasks: list[_Record] = []
        self.odd = 0
        """The number of tasks skipped for lack of an id or host."""
        for row in rows(apps):
            reader = LabelReader((framework, text(row.get("id"))), self._before.labels, legacy=legacy)
            app = _app(row, reader)
            app = self._results.of(app.name, copy, app)  # an unchanged app stays one object, which is quick to compare
            self._labels.update(reader.valid)
            for task in rows(row.get("tasks")):
                self._add(app, task)

    def _add(self, app: _App, task: Mapping[str, Any]) -> None:
        name, host = text(task.get("id")), text(task.get("host"))
        if not name or not host:
            self.odd += 1
            return
        if len(self._tasks) >= TASKS_MAX:
            raise SourceError(f"more than {TASKS_MAX} tasks")
        key, row = TaskKey(self._framework, name), _Row._make(map(task.get, _ROW_FIELDS))
        health = _healthy(task, app.health_checks), self._before.statuses.get(key)
        self._tasks.append(self._results.of(name, _record, key, host, app, row, health))

    @cached_property
    def _hosts(self) -> dict[str, str | None]:
        """The agents, each with its address if it is written as one."""
        return {host: address(host) for host in {record.description.agent_id for record in self._tasks}}

    @property
    def unresolved(self) -> set[str]:
        """Agent hostnames that need resolving."""
        return {host for host, known in self._hosts.items() if known is None}

    def tasks(self, addresses: Mapping[str, str], now: float = -inf) -> list[Task]:
        """Return the tasks whose agent's address is known, sorted by id.

        ``addresses`` is keyed by hostname. ``now`` is Unix time; by default every task counts as new.
        """
        tasks = []
        for record in self._tasks:
            host = record.description.agent_id
            agent = self._hosts[host] or addresses.get(host)
            if agent is None:
                continue
            task = record.task
            if task is None or task.agent != agent or task.has_waited(now):
                task = record.task = resolve(record.description, record.status, record.phase, self._framework, agent, now)
            tasks.append(task)
        return sorted(tasks, key=lambda task: task.key)

    def memory(self, tasks: Iterable[Task]) -> TaskMemory:
        """Return the state to carry over to the next response, given the result of :meth:`tasks`."""
        statuses = {record.description.key: record.status for record in self._tasks}
        for task in tasks:
            # A task that served without a health check keeps serving when one is added.
            if not statuses[task.key].healthy and task.weight:
                statuses[task.key] = replace(statuses[task.key], healthy=True)
        return TaskMemory(statuses, self._labels)

    def __len__(self) -> int:
        """The number of tasks, including those whose agent is unresolved."""
        return len(self._tasks)


def _record(key: TaskKey, host: str, app: _App, row: _Row, health: tuple[bool | None, TaskStatus | None]) -> _Record:
    """``health`` has the result of its checks, and its previous status."""
    healthy, before = health
    numbers = _numbers(row.ports)
    ports, problems = _task_ports(app, numbers)
    description = TaskDescription(
        key,
        app.name,
        host,
        app.runtime,
        app.on_host_network,
        app.health_checks > 0,
        ports,
        (),
        tuple((number, number) for number in numbers if number is not None),
        app.labels,
        (*app.problems, *problems),
        app.has_own_address,
        app.first_result_seconds,
    )
    reported = [address(entry.get("ipAddress")) for entry in rows(row.addresses)]
    addresses = tuple(dict.fromkeys(entry for entry in reported if entry is not None))
    status = TaskStatus(0.0, healthy, addresses, running_since=_running_since(row, app))
    if before is not None:
        status = (before if app.health_checks else replace(before, healthy=None)).followed_by(status)
    return _Record(description, status, _phase(row))


def status_update(data: str, framework: str) -> tuple[TaskKey, TaskPhase]:
    """Parse the data of a ``status_update_event`` ("Event Bus"). Invalid data names no task."""
    try:
        event = table(json.loads(data))
    except ValueError, RecursionError:
        event = {}
    return TaskKey(framework, text(event.get("taskId"))), task_phase(event.get("taskStatus"))


def _healthy(task: Mapping[str, Any], checks: int) -> bool | None:
    """False if any check failed, True if all passed, otherwise None."""
    verdicts = [_verdict(row) for row in rows(task.get("healthCheckResults"))]
    if Verdict.BAD in verdicts:
        return False
    return True if verdicts.count(Verdict.GOOD) >= max(checks, 1) else None


def _verdict(result: Mapping[str, Any]) -> Verdict:
    alive = result.get("alive")
    if alive is not True and result.get("consecutiveFailures") == 0:
        return Verdict.UNKNOWN  # it failed within the grace period, which does not count (HealthCheckActor.ignoreFailures)
    return Verdict.of(None if alive is None else alive is True)


def _running_since(row: _Row, app: _App) -> float:
    version = _seconds(row.version)
    if version is not None and version < app.changed_at:
        return -inf  # an old version may have no health check at all
    times = map(_seconds, (row.started_at, row.staged_at))
    return next((seconds for seconds in times if seconds is not None), inf)


def _seconds(value: object) -> float | None:
    """Convert ``2015-02-11T09:31:50.021Z`` to Unix time; None if invalid."""
    try:
        moment = datetime.fromisoformat(text(value))
    except ValueError:
        return None
    return (moment if moment.tzinfo else moment.replace(tzinfo=UTC)).timestamp()


def _phase(row: _Row) -> TaskPhase:
    state = text(row.state)
    if state:
        return task_phase(state)
    return TaskPhase.RUNNING if text(row.started_at) else TaskPhase.PREPARING  # before Marathon 1.2


def _numbers(value: object) -> list[int | None]:
    return [port(entry) for entry in value[:_PORTS_MAX]] if isinstance(value, list) else []


def _checks(value: object) -> list[Mapping[str, Any]]:
    """The distinct health checks: Marathon merges equal ones (``MarathonHealthCheckManager.add``)."""
    checks = rows(value)[:_CHECKS_MAX]
    return [check for at, check in enumerate(checks) if check not in checks[:at]]


def _first_result_seconds(check: Mapping[str, Any]) -> float:
    """Time until the first check after the grace period, in which failures do not count."""
    grace = number(check.get("gracePeriodSeconds"))
    delay, interval, timeout = (number(check.get(f"{name}Seconds")) or 0.0 for name in ("delay", "interval", "timeout"))
    return max(_GRACE_SECONDS if grace is None else grace, delay) + interval + timeout


def _app(row: Mapping[str, Any], reader: LabelReader) -> _App:
    container = table(row.get("container"))
    docker = table(container.get("docker"))
    modes = {text(network.get("mode")) for network in rows(row.get("networks"))}
    old_mode = text(docker.get("network"))
    bridged = "container/bridge" in modes or old_mode == "BRIDGE"
    own_network = bridged or "container" in modes or old_mode == "USER" or isinstance(row.get("ipAddress"), dict)
    problems: list[LabelProblem] = []
    mappings = rows(container.get("portMappings")) or rows(docker.get("portMappings"))
    ports: list[_AppPort] = []
    if not own_network:
        ports += _ports(_definitions(row), "port", problems, reader, on_host=lambda _: True)
    else:
        ports += _ports(
            mappings,
            "containerPort",
            problems,
            reader,
            on_host=lambda entry: bridged or entry.get("hostPort") is not None,
        )
        discovery = table(table(row.get("ipAddress")).get("discovery"))
        ports += _ports(rows(discovery.get("ports")), "number", problems, reader, on_host=lambda _: False)
    of_app = reader.of_task(labels(row.get("labels")))
    runtime = runtime_of(container)
    checks = _checks(row.get("healthChecks"))
    return _App(
        text(row.get("id")),
        runtime,
        not own_network,
        own_network and not bridged,
        len(checks),
        max(map(_first_result_seconds, checks), default=0.0),
        _seconds(table(row.get("versionInfo")).get("lastConfigChangeAt")) or -inf,
        tuple(ports),
        of_app.vips,
        (*problems, *of_app.problems),
    )


def _definitions(row: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """The port definitions. Before Marathon 1.0 there is only a list of numbers, ``ports``."""
    definitions = rows(row.get("portDefinitions"))
    return definitions or [{"port": number} for number in _numbers(row.get("ports"))]


def _ports(
    entries: Sequence[Mapping[str, Any]], number: str, problems: list[LabelProblem], reader: LabelReader, *, on_host: Any
) -> Iterator[_AppPort]:
    for at, entry in enumerate(entries[:_PORTS_MAX]):
        parsed = reader.of_port(f"{number} {at}", labels(entry.get("labels")))
        problems += parsed.problems
        protocols: list[Protocol] = []
        try:
            protocols = [parse_protocol(part.strip()) for part in (text(entry.get("protocol")) or "tcp").split(",")]
        except InvalidLabelError as error:
            problems.append(LabelProblem(f"port {at}", str(error), lost=lost(parsed.vips)))
        name = text(entry.get("name")) or "default"
        own = port(entry.get(number)) if number != "port" else None  # a definition's "port" is for load balancers
        yield _AppPort(tuple(dict.fromkeys(protocols)), name, own, on_host(entry), parsed.vips)


def _task_ports(app: _App, numbers: Sequence[int | None]) -> tuple[tuple[TaskPort, ...], list[LabelProblem]]:
    left = iter(numbers)
    ports: list[TaskPort] = []
    problems: list[LabelProblem] = []
    for at, entry in enumerate(app.ports):
        host_port = next(left, None) if entry.on_host else None
        inside = entry.container_port
        if inside is None and not app.on_host_network:
            inside = host_port  # containerPort 0 is the same number as the host's
        if (host_port if entry.on_host else inside) is None:
            if entry.vips:
                reason = "the task has no number for this port, so it is not a backend of the port's VIPs"
                problems.append(LabelProblem(f"port {at}", reason, lost=lost(entry.vips, entry.protocols)))
            continue
        ports += [TaskPort(protocol, inside, host_port, entry.name, entry.vips) for protocol in entry.protocols]
    return tuple(ports), problems
