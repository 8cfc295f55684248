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

import errno
import os
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Final, NoReturn

import trio

from pyminuteman._util.urls import hide_secrets
from pyminuteman.errors import MinutemanError
from pyminuteman.http_client import HttpClient, HttpError, without_secrets
from pyminuteman.sources.backoff import Backoff
from pyminuteman.sources.base import LatestState, Source, SourceState, SourceStatus, feeding
from pyminuteman.sources.docker.listening import Listening
from pyminuteman.sources.docker.local_names import LocalNames
from pyminuteman.sources.docker.options import LOCAL_URL, SOCKET
from pyminuteman.sources.docker.options import DockerOptions as DockerOptions
from pyminuteman.sources.docker.own_ports import own_ports
from pyminuteman.sources.docker.pid_file import PidFile
from pyminuteman.sources.docker.session import Memory, Session, StreamEndedError
from pyminuteman.sources.lenient_json import address
from pyminuteman.sources.options import SourceSpec

BACKOFF: Final = Backoff(1.0, 60.0)
_RECONNECT_SECONDS: Final = 1.0
"""Retry interval for a local socket."""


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
        self._memory = Memory(Listening(is_here=socket is not None), PidFile(socket))
        self.name = f"docker:{without_secrets(self.options.url) if socket is None else f'unix:{socket}'}"

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        return feeding(self._run)

    async def _run(self, latest: LatestState) -> NoReturn:
        while True:
            session = Session(self, self._memory, latest)
            try:
                await session.run()
            except MinutemanError as error:
                self.status.counters["failures"] += 1
                self.status.failed(trio.current_time(), _with_advice(error, self.options.http.unix_socket))
                if isinstance(error, StreamEndedError) and self._memory.has_live_restore:
                    self._memory.published = replace(self._memory.published, own_ports=own_ports(self._memory.published.vips))
                    self.status.counters["states"] += latest.put(self._memory.published)
                await trio.sleep(self._pause_after(session))
                await self._memory.pid_file.wait_for_engine(is_ending=isinstance(error, StreamEndedError))

    def _pause_after(self, session: Session) -> float:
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
        url, http = LOCAL_URL, replace(http, unix_socket=Path("/" + path.lstrip("/")))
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
