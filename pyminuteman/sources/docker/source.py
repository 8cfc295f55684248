"""VIPs of the containers of one engine: Docker's, or Podman's, which speaks the same API (docs/sources/docker.md).

1. The event stream opens before containers are listed, so no change is missed. Both are redone when the stream breaks or stays
   silent for too long. A proxy may stall the stream of a remote engine, so its list is also compared after a silent minute.
2. The first state waits until every claiming container was inspected; a failed inspection blocks no others.
3. A stop event is published at once, without an inspection.
4. While the engine is down its last state is kept, and its ports stay forwarded (``own_ports``). A stopped engine is not
   restarted (``pid_file``).
5. A container whose server does not listen yet has weight 0 (``listening``).

Needs httpx2, from the extra ``sources``.
"""

from __future__ import annotations

import errno
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import count
from math import inf
from pathlib import Path
from random import Random
from typing import Any, Final, NoReturn
from urllib.parse import quote, urlsplit

import trio

from pyminuteman._system.local_addresses import is_loopback, outward_addresses
from pyminuteman._util.urls import hide_secrets
from pyminuteman.addresses import WILDCARDS
from pyminuteman.errors import MinutemanError
from pyminuteman.etcd.messages import LineSplitter
from pyminuteman.http_client import HttpClient, HttpError, HttpOptions, HttpResponse, without_secrets
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import (
    LatestState,
    Source,
    SourceError,
    SourceProblem,
    SourceState,
    SourceStatus,
    feeding,
    parse_json,
)
from pyminuteman.sources.docker.containers import (
    CONTAINERS_MAX,
    Container,
    Containers,
    bridge_subnets,
    common_version,
    is_podman,
    network_drivers,
    read_container,
    read_event,
    with_gateway_bridge,
)
from pyminuteman.sources.docker.listening import Listening, without
from pyminuteman.sources.docker.local_names import LocalNames
from pyminuteman.sources.docker.outline import outline_of
from pyminuteman.sources.docker.own_ports import own_ports
from pyminuteman.sources.docker.pid_file import PidFile
from pyminuteman.sources.docker.vips import ContainerVIPs, HostNetwork
from pyminuteman.sources.host_names.address_cache import HostAddresses
from pyminuteman.sources.lenient_json import address, table
from pyminuteman.sources.options import SourceSpec
from pyminuteman.vips.model import BackendKey

SOCKET: Final = "/var/run/docker.sock"
ANSWER_MAX_BYTES: Final = 64 << 20
"""A list of 10,000 containers takes a fifth of this."""
EVENT_MAX_BYTES: Final = 1 << 20
"""An event carries all labels of its container."""
BACKOFF: Final = Backoff(1.0, 60.0)
_RECONNECT_SECONDS: Final = 1.0
"""Retry interval for a local socket."""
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
_LOCAL_URL: Final = "http://docker"
_AUDIT_SECONDS: Final = 60.0
_HOSTS_SECONDS: Final = 30.0
_GATEWAY_BRIDGE: Final = "docker_gwbridge"
_NOT_FOUND: Final = 404
_TIMEOUTS_PER_RESPONSE: Final = 6.0
"""Deadline of a whole response, as a multiple of the timeout."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DockerOptions:
    """Options of the Docker source.

    Attributes:
        url: ``https://host:2376``; only a placeholder if ``http.unix_socket`` is set.
        hosts: The external addresses of the engine's host; the first is that of its minuteman daemon. If empty, the node's
            addresses, this host's outbound ones or the URL's host are used.
        only_here: Clients are on this host only: containers need not be published.
        silence_seconds: Reopen the stream and list again after this long without an event.
    """

    url: str = field(default=_LOCAL_URL, repr=False)
    http: HttpOptions = field(default_factory=lambda: HttpOptions(unix_socket=Path(SOCKET)))
    hosts: tuple[str, ...] = ()
    only_here: bool = False
    silence_seconds: float = 300.0


class DockerSource:
    """The VIPs of one engine's containers.

    Attributes:
        member_addresses: Returns the addresses of this host's node, first the one that the membership uses.
        local_names: If it is set, it is told about all containers.
        lists_unhealthy: Set by a reader that resolves VIPs, which can use an unhealthy container as a last resort. For others,
            it has weight 0.

    Raises:
        ConfigurationError: The URL or a TLS file is invalid.
    """

    def __init__(
        self, options: DockerOptions | None = None, *, random: Random | None = None, backoff: Backoff = BACKOFF
    ) -> None:
        self.options = DockerOptions() if options is None else options
        HttpClient(self.options.url, self.options.http)  # validate early
        self._random = Random() if random is None else random  # noqa: S311 - for jitter
        self._backoff = backoff
        self._unread_sessions = 0
        self.member_addresses: Callable[[], Sequence[str]] = tuple
        self.local_names: LocalNames | None = None
        self.lists_unhealthy = False
        names = ("streams", "events", "lists", "looks", "containers", "left_out", "too_large", "failures", "states")
        self.status = SourceStatus(counters=dict.fromkeys(names, 0))
        socket = self.options.http.unix_socket
        self._memory = _Memory(Listening(is_here=socket is not None), PidFile(socket))
        self.name = f"docker:{without_secrets(self.options.url) if socket is None else f'unix:{socket}'}"

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        return feeding(self._run)

    async def _run(self, latest: LatestState) -> NoReturn:
        while True:
            session = _Session(self, self._memory, latest)
            try:
                await session.run()
            except MinutemanError as error:
                self.status.counters["failures"] += 1
                self.status.failed(trio.current_time(), _with_advice(error, self.options.http.unix_socket))
                if isinstance(error, _StreamEndedError) and self._memory.has_live_restore:
                    self._memory.published = replace(self._memory.published, own_ports=own_ports(self._memory.published.vips))
                    self.status.counters["states"] += latest.put(self._memory.published)
                await trio.sleep(self._pause_after(session))
                await self._memory.pid_file.wait_for_engine(is_ending=isinstance(error, _StreamEndedError))

    def _pause_after(self, session: _Session) -> float:
        if self.options.http.unix_socket is None:
            return self.wait_seconds(self.status.failures)
        # Retrying a dead local socket is cheap, and a restarted engine starts its containers at once. So only an engine that
        # answers and still cannot be read makes the pause grow. One that shuts down fails many inspections first.
        shortest = min(_RECONNECT_SECONDS, self._backoff.first_seconds)
        if session.is_read or not session.is_answered:
            self._unread_sessions = 0
            return shortest
        self._unread_sessions += 1
        return max(shortest, self.wait_seconds(self._unread_sessions))

    def wait_seconds(self, failures: int) -> float:
        return self._backoff.wait_seconds(failures, self._random)


def from_spec(spec: SourceSpec) -> Source:
    """``docker:``, ``docker:unix:/run/podman/podman.sock`` or ``docker:https://host:2376``.

    Options: the common HTTP ones, ``agent`` (the host's address, or one per family, comma-separated) and ``clients``
    (``everywhere`` or ``here``).
    """
    place, http = spec.place or f"unix:{SOCKET}", spec.http()
    if http.unix_socket is not None:
        raise spec.fail("socket", f"write the socket's path after the kind, as in docker:unix:{SOCKET}")
    hosts: list[str] = []
    for text in filter(None, map(str.strip, spec.text("agent").split(","))):
        parsed = address(text)
        if parsed is None or any((":" in parsed) == (":" in host) for host in hosts):
            raise spec.fail("agent", f"{text!r:.60} is not an IP address, or is a second address of the same family")
        hosts.append(parsed)
    url, path = place, place.removeprefix("unix:")
    if path.startswith("/"):  # or ///, as in URLs
        url, http = _LOCAL_URL, replace(http, unix_socket=Path("/" + path.lstrip("/")))
    elif not place.startswith(("http://", "https://")):
        raise spec.fail("place", f"{hide_secrets(place)!r:.60} is neither unix:/PATH nor https://HOST:PORT")
    here = spec.choice("clients", ("everywhere", "here")) == "here"
    return DockerSource(DockerOptions(url=url, http=http, hosts=tuple(hosts), only_here=here))


def _with_advice(error: MinutemanError, socket: Path | None) -> str:
    """The error's text, followed by the remedy if this process may not open the engine's socket."""
    is_denied = isinstance(error, HttpError) and error.errno == errno.EACCES
    if socket is None or not is_denied:
        return str(error)
    # A link to Podman's socket can be read even though its target is out of reach.
    if Path(os.path.realpath(socket)).name == "podman.sock":
        remedy = 'To open Podman\'s socket to the daemon, follow the steps under "Podman" in docs/sources/docker.md'
    else:
        remedy = "Add the user to the socket's group. Under systemd, the drop-in docker.conf does that for Docker"
    return f"{error}: this user may not open {socket}. {remedy}"


class _StreamEndedError(SourceError):
    """The event stream closed, as it does when the engine shuts down."""


@dataclass(slots=True)
class _Memory:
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


class _Session:
    """One event stream, and the requests made while it is open."""

    def __init__(self, source: DockerSource, memory: _Memory, latest: LatestState) -> None:
        self._source = source
        self._options = source.options
        self._status = source.status
        self._counters = source.status.counters
        self._memory = memory
        self._latest = latest
        self._client = HttpClient(self._options.url, self._options.http)  # reloads the certificates
        self.is_answered = False
        self._prefix = ""
        self._is_podman = False
        self._drivers: dict[str, str] = {}
        self._subnets = bridge_subnets([])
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
            version = await self._json("/version")
            self._prefix, self._is_podman = f"/v{common_version(version)}", is_podman(version)
            self.is_answered = True
            self._memory.pid_file.engine_answers()
            wait, silence = self._options.http.timeout_seconds, self._options.silence_seconds
            watchdog = trio.CancelScope(deadline=trio.current_time() + wait)
            has_begun = False
            with watchdog:
                # Unfiltered: Podman's filters differ from Docker's.
                path = f"{self._prefix}/events"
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
                            nursery.start_soon(self._source.local_names.follow, self._description)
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
            raise _StreamEndedError(str(error)) from None
        raise _StreamEndedError("the stream of events has ended")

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
        found = await _hosts_of(self._options)
        return found if self._options.http.unix_socket is None else _given_out(self._source.member_addresses(), found)

    async def _read_networks(self) -> None:
        answer = await self._json(f"{self._prefix}/networks")
        self._drivers, self._subnets = network_drivers(answer), bridge_subnets(answer)

    async def _read_all(self, nursery: trio.Nursery) -> None:
        self._hosts = self._options.hosts or await self._find_hosts()
        await self._read_networks()
        self._memory.containers.expect_list()
        answer = await self._json(f"{self._prefix}/containers/json", {"all": "true"})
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
        is_remote = self._options.http.unix_socket is None or self._options.url != _LOCAL_URL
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
            if outline_of(await self._json(f"{self._prefix}/containers/json", {"all": "true"})) != first:
                break
        nursery.cancel_scope.cancel()

    async def _read_info(self) -> None:
        """Ask until the engine has said whether it is rootless and has ``live-restore``."""
        self._memory.has_live_restore = False
        for failures in count(1):
            with suppress(MinutemanError):
                info = table(await self._json(f"{self._prefix}/info"))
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
                    container = await self._container(container_id)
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

    async def _container(self, container_id: str) -> Container | None:
        self._counters["looks"] += 1
        try:
            container = read_container(await self._description(container_id))
        except HttpError as error:
            if error.status == _NOT_FOUND:
                return None
            raise
        if container is None:
            return None
        used = {place.network for place in container.places if place.addresses}
        bound = {binding.address for bindings in container.ports.values() for binding in bindings} - {
            "",
            *WILDCARDS,
            *self._hosts,
        }
        # A network may have been created or removed since the list, and a port may be published on its gateway.
        if used - self._drivers.keys() or (bound and self.is_read):
            await self._read_networks()
            self._drivers = dict.fromkeys(used, "") | self._drivers
        drivers = {self._drivers.get(network) for network in used}
        if "overlay" in drivers and "bridge" not in drivers:
            if _GATEWAY_BRIDGE not in self._drivers:  # it is made for the first container that needs it
                await self._read_networks()
            if _GATEWAY_BRIDGE in self._drivers:
                return with_gateway_bridge(container, await self._json(f"{self._prefix}/networks/{_GATEWAY_BRIDGE}"))
        return container

    async def _description(self, container_id: str) -> object:
        return await self._json(f"{self._prefix}/containers/{quote(container_id, safe='')}/json")

    async def _json(self, path: str, query: Mapping[str, str] | None = None) -> Any:
        wait = _TIMEOUTS_PER_RESPONSE * self._options.http.timeout_seconds
        body = bytearray()
        with trio.move_on_after(wait) as scope:
            async with self._client.stream("GET", path, query=query) as response:
                async for chunk in response.chunks():
                    body += chunk
                    if len(body) > ANSWER_MAX_BYTES:
                        self._counters["too_large"] += 1
                        raise SourceError(f"{path}: the answer has more than {ANSWER_MAX_BYTES} bytes")
        if scope.cancelled_caught:
            raise SourceError(f"{path}: no complete answer within {wait:g} s")
        return await parse_json(bytes(body), path)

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
        containers = self._memory.containers
        problems = [
            SourceProblem(f"container {container_id[:12]}", reason) for container_id, reason in self._unreadable.items()
        ]
        if containers.left_out:
            problems.append(
                SourceProblem("containers", f"{containers.left_out} are left out: at most {CONTAINERS_MAX} can ask for VIPs")
            )
        host_network = HostNetwork(
            self._hosts, self._drivers, self._options.only_here, self._subnets, self._memory.is_rootless, self._is_podman
        )
        self._counters.update(containers=len(containers), left_out=containers.left_out)
        self._memory.vips.lists_unhealthy = self._source.lists_unhealthy
        return await trio.to_thread.run_sync(self._memory.vips.state, list(containers), host_network, problems)


def _given_out(member: Sequence[str], outward: Sequence[str]) -> tuple[str, ...]:
    """The host's address in each family. Those of the default routes count only if the cluster is on that network."""
    known = [own for own in member if own not in WILDCARDS and not is_loopback(own)]
    by_family: dict[bool, str] = {}
    for own in [*known, *outward] if not known or known[0] in outward else known:
        by_family.setdefault(":" in own, own)
    return tuple(by_family.values())


async def _hosts_of(options: DockerOptions) -> tuple[str, ...]:
    """Find the addresses of the engine's host: from its URL or, if it is local, from the routing table."""
    if options.http.unix_socket is None:
        name = urlsplit(options.url).hostname or ""
        return tuple((await HostAddresses().look_up([name])).values())
    return outward_addresses()
