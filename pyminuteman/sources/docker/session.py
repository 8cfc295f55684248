"""One stream of an engine's events, by the rules of :mod:`pyminuteman.sources.docker.source`."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from math import inf
from typing import TYPE_CHECKING, Final

import trio

from pyminuteman.errors import MinutemanError
from pyminuteman.etcd.messages import LineSplitter
from pyminuteman.http_client import HttpClient, HttpError, HttpResponse
from pyminuteman.sources.base import LatestState, SourceError, SourceProblem, SourceState
from pyminuteman.sources.docker.containers import CONTAINERS_MAX, Container, Containers, read_event
from pyminuteman.sources.docker.engine import Engine
from pyminuteman.sources.docker.hosts import given_out, hosts_of
from pyminuteman.sources.docker.listening import Listening, without
from pyminuteman.sources.docker.options import LOCAL_URL
from pyminuteman.sources.docker.outline import outline_of
from pyminuteman.sources.docker.pid_file import PidFile
from pyminuteman.sources.docker.vips import ContainerVIPs, HostNetwork
from pyminuteman.sources.lenient_json import table
from pyminuteman.vips.model import BackendKey

if TYPE_CHECKING:
    from pyminuteman.sources.docker.source import DockerSource

EVENT_MAX_BYTES: Final = 1 << 20
"""An event carries all labels of its container."""
_LEAVING_SECONDS: Final = 5.0
"""How long a stopped container stays at weight 0: long enough for every node to see it."""
_KILL_SECONDS: Final = 10.0
"""How long after its stop timeout a container may still be killed by a busy engine."""
_INFO_SECONDS: Final = 2.0
"""How long a state waits for ``/info``, which runs several programs and may be slow."""
_MAX_INSPECTIONS: Final = 8
"""Concurrent inspections."""
_SETTLE_SECONDS: Final = 0.05
"""Minimum interval between states: ``docker compose up`` starts many containers. The first change is not delayed."""
_BUSY_SHARE: Final = 4.0
_LISTEN_SECONDS: Final = 0.1
"""Interval between startup probes."""
_ACCEPT: Final = {"accept": "application/x-ndjson, application/json"}
"""Since API 1.52 the engine also offers other event framings."""
_AUDIT_SECONDS: Final = 60.0
_HOSTS_SECONDS: Final = 30.0


class StreamEndedError(SourceError):
    """The event stream closed, as it does when the engine shuts down."""


@dataclass(slots=True)
class Memory:
    """State that survives reconnecting."""

    listening: Listening
    pid_file: PidFile
    containers: Containers = field(default_factory=Containers)
    vips: ContainerVIPs = field(default_factory=ContainerVIPs)
    is_whole: bool = False
    """Every container has been inspected at least once."""
    published: SourceState = field(default_factory=SourceState)
    has_live_restore: bool = False
    """The engine is local, and its containers keep running when it exits."""
    is_rootless: bool = False


class Session:
    """One event stream, and the requests made while it is open."""

    def __init__(self, source: DockerSource, memory: Memory, latest: LatestState) -> None:
        self._source = source
        self._options = source.options
        self._status = source.status
        self._counters = source.status.counters
        self._memory = memory
        self._latest = latest
        self._client = HttpClient(self._options.url, self._options.http)  # reloads the certificates
        self.is_answered = False
        self._engine = Engine(self._client, self._counters)
        self._hosts = self._options.hosts
        self._has_info = trio.Event()
        self._timed: set[tuple[str, float]] = set()
        """The signals that :meth:`_outlive` waits for."""
        self._changed = trio.Event()
        self.is_read = False
        self._audit_at = 0.0
        self._has_news = False
        """Whether an event has changed a container."""
        self._inspecting: set[str] = set()
        self._again: set[str] = set()
        """Containers that had an event while being inspected."""
        self._unreadable: dict[str, str] = {}
        self._tries: dict[str, int] = {}
        """Consecutive failed inspections, by container."""
        self._postponed: dict[str, int] = {}
        self._limiter = trio.CapacityLimiter(_MAX_INSPECTIONS)
        self._failure: MinutemanError | None = None

    async def run(self) -> None:
        """Run until the stream is silent for too long; raise MinutemanError on failure."""
        async with self._client:
            await self._engine.read_version()
            self.is_answered = True
            self._memory.pid_file.engine_answers()
            wait, silence = self._options.http.timeout_seconds, self._options.silence_seconds
            watchdog = trio.CancelScope(deadline=trio.current_time() + wait)
            has_begun = False
            with watchdog:
                # Unfiltered: Podman's filters differ from Docker's.
                path = f"{self._engine.prefix}/events"
                async with self._client.stream("GET", path, headers=_ACCEPT, timeout_seconds=2 * (wait + silence)) as response:
                    has_begun = True
                    self._counters["streams"] += 1
                    watchdog.deadline = trio.current_time() + silence
                    async with trio.open_nursery() as nursery:
                        for work in (
                            self._publish,
                            self._follow_hosts,
                            self._read_info,
                            partial(self._read_all, nursery),
                            partial(self._follow, response, watchdog, nursery),
                        ):
                            nursery.start_soon(self._do, work, nursery)
                        if self._source.local_names is not None:
                            nursery.start_soon(self._source.local_names.follow, self._engine.description)
        if self._failure is not None:
            raise self._failure
        if not has_begun:
            raise SourceError(f"the stream of events did not begin within {wait:g} s")

    async def _do(self, work: Callable[[], Awaitable[None]], nursery: trio.Nursery) -> None:
        """Run a task. Its error ends the session, and is saved so that it is not raised in a group."""
        try:
            await work()
        except MinutemanError as error:
            self._failure = error
            nursery.cancel_scope.cancel()

    # -- reading --

    async def _follow(self, response: HttpResponse, watchdog: trio.CancelScope, nursery: trio.Nursery) -> None:
        try:
            await self._read_events(response, watchdog, nursery)
        except HttpError as error:
            raise StreamEndedError(str(error)) from None
        raise StreamEndedError("the stream of events has ended")

    async def _read_events(self, response: HttpResponse, watchdog: trio.CancelScope, nursery: trio.Nursery) -> None:
        lines = LineSplitter(EVENT_MAX_BYTES)
        async for chunk in response.chunks():
            watchdog.deadline = trio.current_time() + self._options.silence_seconds
            self._audit_at = trio.current_time() + _AUDIT_SECONDS
            try:
                complete = lines.feed(chunk)
            except MinutemanError as error:
                self._counters["too_large"] += 1
                raise SourceError(f"events: {error}") from None
            for line in complete:
                self._counters["events"] += 1
                event = read_event(line)
                if event is None:
                    continue
                if self._source.local_names is not None:
                    self._source.local_names.apply(event)
                is_changed, needs_inspection = self._memory.containers.apply(event)
                self._has_news |= is_changed or needs_inspection
                if is_changed:
                    self._changed.set()
                    self._time_signals(nursery)
                if needs_inspection:
                    nursery.start_soon(self._inspect, event.container, nursery)
            self._mark_healthy()

    async def _follow_hosts(self) -> None:
        """Refresh the host's addresses: the network may come up after the daemon, and addresses change."""
        is_here = self._options.http.unix_socket is not None  # then no name is looked up, and asking is cheap
        while not self._options.hosts:
            await trio.sleep(_HOSTS_SECONDS if self._hosts and not is_here else _HOSTS_SECONDS / 10)
            hosts = await self._find_hosts()
            if hosts not in {(), self._hosts}:
                self._hosts = hosts
                self._changed.set()

    async def _find_hosts(self) -> tuple[str, ...]:
        found = await hosts_of(self._options)
        return found if self._options.http.unix_socket is None else given_out(self._source.member_addresses(), found)

    async def _read_all(self, nursery: trio.Nursery) -> None:
        self._hosts = self._options.hosts or await self._find_hosts()
        await self._engine.read_networks()
        self._memory.containers.expect_list()
        answer = await self._engine.listed()
        self._counters["lists"] += 1
        if self._source.local_names is not None:
            self._source.local_names.listed(answer)
        async with trio.open_nursery() as inspections:
            for container_id in self._memory.containers.listed(answer):
                inspections.start_soon(self._inspect, container_id, nursery)
        if not self._memory.is_whole:  # after a restart of the engine, its last answer will do
            with trio.move_on_after(_INFO_SECONDS):
                await self._has_info.wait()
        self._memory.is_whole = self.is_read = True
        self._memory.published = replace(self._memory.published, own_ports=())  # the engine forwards them again
        self._mark_healthy()
        self._changed.set()
        is_remote = self._options.http.unix_socket is None or self._options.url != LOCAL_URL
        if is_remote:
            nursery.start_soon(self._do, partial(self._audit, outline_of(answer), nursery), nursery)

    async def _audit(self, first: Mapping[str, object], nursery: trio.Nursery) -> None:
        """End the session after a silent minute, unless nothing has changed since its first list."""
        while True:
            self._audit_at = trio.current_time() + _AUDIT_SECONDS
            while trio.current_time() < self._audit_at:  # noqa: ASYNC110 - events move this deadline
                await trio.sleep_until(self._audit_at)
            if self._has_news:  # a missed event may have undone it, and the lists would then be equal
                break
            if outline_of(await self._engine.listed()) != first:
                break
        nursery.cancel_scope.cancel()

    async def _read_info(self) -> None:
        """Ask until the engine has said whether it is rootless and has ``live-restore``."""
        self._memory.has_live_restore = False
        for failures in count(1):
            with suppress(MinutemanError):
                info = table(await self._engine.info())
                break
            self._has_info.set()
            await trio.sleep(self._source.wait_seconds(failures))
        security = info.get("SecurityOptions")
        self._memory.has_live_restore = self._options.http.unix_socket is not None and info.get("LiveRestoreEnabled") is True
        self._memory.is_rootless = isinstance(security, list) and "name=rootless" in security
        self._has_info.set()
        if self.is_read:
            self._changed.set()

    def _time_signals(self, nursery: trio.Nursery) -> None:
        for signal, seconds in self._memory.containers.signalled().items():
            if signal not in self._timed and seconds < inf:
                self._timed.add(signal)
                nursery.start_soon(self._outlive, signal, seconds)

    async def _outlive(self, signal: tuple[str, float], seconds: float) -> None:
        """``docker kill -s TERM`` looks like the beginning of ``docker stop``, but no KILL follows it."""
        await trio.sleep(seconds + _KILL_SECONDS)
        self._timed.discard(signal)
        self._memory.containers.outlived(*signal)
        self._changed.set()

    async def _inspect(self, container_id: str, nursery: trio.Nursery) -> None:
        """Inspect a container. On failure, keep its last state and retry later."""
        if container_id in self._inspecting:
            self._again.add(container_id)
            return
        self._inspecting.add(container_id)
        is_wanted = True
        while is_wanted:
            self._again.discard(container_id)
            try:
                async with self._limiter:
                    container = await self._engine.container(container_id, self._hosts, is_listed=self.is_read)
            except MinutemanError as error:
                self._unreadable[container_id] = str(error)
                self._status.failed(trio.current_time(), str(error))
                if container_id not in self._postponed:
                    self._postponed[container_id] = self._tries.get(container_id, 0) + 1
                    nursery.start_soon(self._inspect_later, container_id, nursery)
            else:
                self._unreadable.pop(container_id, None)
                self._tries.pop(container_id, None)
                wall = time.time()  # noqa: TID251 - the engine gives the start by this clock
                leaving = self._memory.containers.take(container_id, container, wall)
                self._time_signals(nursery)
                if leaving is not None:
                    nursery.start_soon(self._forget_later, leaving)
            self._changed.set()
            is_wanted = container_id in self._again
        self._inspecting.discard(container_id)
        self._mark_healthy()

    async def _inspect_later(self, container_id: str, nursery: trio.Nursery) -> None:
        await trio.sleep(self._source.wait_seconds(self._postponed[container_id]))
        self._tries[container_id] = self._postponed.pop(container_id)
        await self._inspect(container_id, nursery)

    async def _forget_later(self, leaving: Container) -> None:
        await trio.sleep(_LEAVING_SECONDS)
        self._memory.containers.forget(leaving)
        self._changed.set()

    # -- states --

    def _mark_healthy(self) -> None:
        if self.is_read and not self._unreadable:
            self._status.good(trio.current_time())

    async def _publish(self) -> None:
        state, refusing = SourceState(), frozenset[BackendKey]()
        while True:
            with trio.move_on_after(_LISTEN_SECONDS if refusing else inf) as waiting:
                await self._changed.wait()
            started = trio.current_time()
            if not waiting.cancelled_caught:
                self._changed = trio.Event()
                if not self._memory.is_whole:
                    continue
                state = await self._state()
            refusing = await self._memory.listening.refusing(state.vips, self._memory.vips.starts)
            published = self._memory.published = replace(
                state,
                vips=without(state.vips, refusing) if refusing else state.vips,
                own_ports=self._memory.published.own_ports,
            )
            self._counters["states"] += self._latest.put(published)
            await trio.sleep(max(_SETTLE_SECONDS, _BUSY_SHARE * (trio.current_time() - started)))

    async def _state(self) -> SourceState:
        containers, engine = self._memory.containers, self._engine
        problems = [
            SourceProblem(f"container {container_id[:12]}", reason) for container_id, reason in self._unreadable.items()
        ]
        if containers.left_out:
            problems.append(
                SourceProblem("containers", f"{containers.left_out} are left out: at most {CONTAINERS_MAX} can ask for VIPs")
            )
        host_network = HostNetwork(
            self._hosts, engine.drivers, self._options.only_here, engine.subnets, self._memory.is_rootless, engine.is_podman
        )
        self._counters.update(containers=len(containers), left_out=containers.left_out)
        self._memory.vips.lists_unhealthy = self._source.lists_unhealthy
        return await trio.to_thread.run_sync(self._memory.vips.state, list(containers), host_network, problems)
