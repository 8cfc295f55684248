"""Makes connections, all at once, and records what the kernel shows about each. Calls block."""

import errno
import selectors
import socket
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from pyminuteman.addresses import Endpoint
from pyminuteman.host.trace import kernel
from pyminuteman.host.trace.capture import Capture, Sighting
from pyminuteman.host.trace.station import Station
from pyminuteman.ipvs.connections import Connection

PROTOCOLS: Final = {"tcp": socket.IPPROTO_TCP, "udp": socket.IPPROTO_UDP}
_FIRST_LOOK_SECONDS: Final = 0.3
"""Before the SYN is repeated after a second, when the second chance may move the connection to another backend."""


@dataclass(slots=True)
class Attempt:
    """One connection.

    Attributes:
        way: The client's namespace, and then this host if that is another one.
        balancer: The namespace whose IPVS should take it; None for a connection straight to a backend.
        error: 0 if it was answered, ETIMEDOUT if nothing came, and otherwise the socket's error.
        backend: The first backend that IPVS chose.
        rescuer: The backend that answered after the first one had stayed silent.
        ports: The client's port, and those that masquerading has replaced it with.
        passed: The namespaces in which conntrack shows that the first packet passed the firewall.
    """

    protocol: str
    target: Endpoint
    way: Sequence[Station]
    balancer: Station | None = None
    client: Endpoint = field(default_factory=lambda: Endpoint("::", 0))
    error: int = errno.ETIMEDOUT
    backend: Endpoint | None = None
    rescuer: Endpoint | None = None
    ports: set[int] = field(default_factory=set)
    passed: set[Station] = field(default_factory=set)
    seen: dict[Station, list[Sighting]] = field(default_factory=dict)

    def requests(self, station: Station, *, leaving: bool) -> list[Sighting]:
        seen = self.seen.get(station, ())
        return [
            sighting
            for sighting in seen
            if sighting.is_leaving == leaving and sighting.source.port in self.ports and not sighting.is_reset
        ]

    def replies(self, station: Station, *, leaving: bool) -> list[Sighting]:
        return [
            sighting
            for sighting in self.seen.get(station, ())
            if sighting.is_leaving == leaving and sighting.destination.port in self.ports
        ]


def make(attempts: Sequence[Attempt], connections: Callable[[], Iterable[Connection]], timeout_seconds: float) -> None:
    """Make attempts of one protocol and IP version, and fill them in. ``connections`` reads IPVS's connection table."""
    protocol = PROTOCOLS[attempts[0].protocol]
    with ExitStack() as stack:
        stations = {station for attempt in attempts for station in attempt.way}
        captures = {
            station: stack.enter_context(closing(station.inside(partial(Capture, station.version, protocol))))
            for station in stations
        }
        sockets = _bind(attempts, stack)
        _watch(attempts, captures)
        waiting = stack.enter_context(selectors.DefaultSelector())
        for attempt, client in zip(attempts, sockets, strict=True):
            _send(attempt, client, waiting)
        first_seconds = min(_FIRST_LOOK_SECONDS, timeout_seconds)
        _wait(waiting, first_seconds)
        _note_backends(attempts, connections())
        for attempt in attempts:
            for station in attempt.way if attempt.error else ():
                # Once IPVS has chosen a backend in the client's namespace, the host sees a connection to that backend.
                target = attempt.backend if attempt.backend and attempt.balancer is attempt.way[0] is not station else None
                if port := station.inside(partial(kernel.translated_port, protocol, attempt.client, target or attempt.target)):
                    attempt.passed.add(station)
                    attempt.ports.add(port)
        _watch(attempts, captures)
        _collect(attempts, captures)
        late = [key.data for key in waiting.get_map().values()]
        _wait(waiting, timeout_seconds - first_seconds)
        if any(attempt.balancer and not (attempt.error and attempt.backend) for attempt in late):
            _note_backends(late, connections())
        _collect([attempt for attempt in late if attempt.rescuer is None], captures)


def _bind(attempts: Sequence[Attempt], stack: ExitStack) -> list[socket.socket]:
    """Open a socket for each attempt. Their ports differ even across namespaces, as packets are told apart by them."""
    sockets: dict[int, socket.socket] = {}
    for attempt in attempts:
        family = socket.AF_INET6 if ":" in attempt.target.address else socket.AF_INET
        kind = socket.SOCK_STREAM if attempt.protocol == "tcp" else socket.SOCK_DGRAM
        while not attempt.ports:  # a socket with a duplicate stays open, so that its port does not come again
            client = stack.enter_context(attempt.way[0].inside(partial(socket.socket, family, kind | socket.SOCK_NONBLOCK)))
            client.bind(("", 0))
            if (port := client.getsockname()[1]) not in sockets:
                sockets[port] = client
                attempt.ports.add(port)
    return [*sockets.values()]


def _watch(attempts: Sequence[Attempt], captures: Mapping[Station, Capture]) -> None:
    for capture in captures.values():
        capture.watch({port for attempt in attempts for port in attempt.ports})


def _send(attempt: Attempt, client: socket.socket, waiting: selectors.BaseSelector) -> None:
    error = client.connect_ex(tuple(attempt.target))
    attempt.client = Endpoint(client.getsockname()[0].partition("%")[0], next(iter(attempt.ports)))
    if attempt.protocol == "udp" and not error:
        try:
            client.send(b"\n")  # some servers take an empty datagram for the end of their input
        except OSError as refusal:
            error = refusal.errno or errno.EIO
    if error in {0, errno.EINPROGRESS}:
        waiting.register(client, selectors.EVENT_READ if attempt.protocol == "udp" else selectors.EVENT_WRITE, attempt)
    else:
        attempt.error = error


def _wait(waiting: selectors.BaseSelector, seconds: float) -> None:
    end = time.monotonic() + seconds  # noqa: TID251 - this is the driver
    while waiting.get_map() and (ready := waiting.select(max(0, end - time.monotonic()))):  # noqa: TID251
        for key, _ in ready:
            assert isinstance(key.fileobj, socket.socket)
            error = key.fileobj.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            key.data.error = 0 if error in {errno.ECONNRESET, errno.EPIPE} else error  # reset after it was accepted
            waiting.unregister(key.fileobj)


def _note_backends(attempts: Sequence[Attempt], connections: Iterable[Connection]) -> None:
    ours = {(attempt.protocol.upper(), *attempt.client, *attempt.target): attempt for attempt in attempts if attempt.balancer}
    for entry in connections:
        attempt = ours.get((entry.protocol, entry.client, entry.client_port, entry.virtual, entry.virtual_port))
        if attempt is None or (attempt.error and entry.state in {"FIN_WAIT", "TIME_WAIT"}):  # an earlier one from that port
            continue
        chosen = Endpoint(entry.destination, entry.destination_port)
        if attempt.backend is None:
            attempt.backend = chosen
        elif chosen != attempt.backend and not attempt.error:
            attempt.rescuer, attempt.error = chosen, errno.ETIMEDOUT


def _collect(attempts: Sequence[Attempt], captures: Mapping[Station, Capture]) -> None:
    by_port = {port: attempt for attempt in attempts for port in attempt.ports}
    for station, capture in captures.items():
        for packet in capture.read():
            for near, far in ((packet.source, packet.destination), (packet.destination, packet.source)):
                attempt = by_port.get(near.port)
                # Other programs may use the same port with other addresses.
                if attempt and (far in {attempt.target, attempt.backend} or near == attempt.client or attempt.backend is None):
                    attempt.seen.setdefault(station, []).append(packet)
