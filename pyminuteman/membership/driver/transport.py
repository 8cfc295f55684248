"""The :class:`Transport` protocol, and its implementation with UDP and TCP on one port number.

A transport knows neither messages nor keys. Sending and receiving datagrams never blocks, so the driver can drain the socket in
one go. Send errors (full buffer, no route, firewall) are counted and the datagram dropped, since the protocol repairs losses.

One contract suite tests both this and the tests' transport in memory.
"""

import contextlib
import errno
import socket
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final, Protocol

import trio

from pyminuteman._system import local_addresses
from pyminuteman._system.forks import close_on_fork
from pyminuteman._system.local_addresses import is_loopback
from pyminuteman._util.arguments import check_kind
from pyminuteman.addresses import GOSSIP_PORT, IPV4, IPV6, WILDCARDS, Endpoint, format_address, parse_address
from pyminuteman.errors import ConfigurationError
from pyminuteman.membership.errors import HostNotReady
from pyminuteman.membership.security.sealing import Buffer

DEFAULT_PORT: Final = GOSSIP_PORT
"""The default UDP and TCP port."""
_RECEIVE_BUFFER_BYTES: Final = 1 << 20
"""SO_RCVBUF, which the kernel may cap. In a cluster of 1,000 a node gets some 60 datagrams a second, and the kernel counts
about 800 bytes for each, so this outlasts a freeze of ten seconds."""
_SEND_BUFFER_BYTES: Final = 212_992
"""SO_SNDBUF: the usual ``net.core.wmem_max``. Linux doubles it (socket(7)), and the pulse lets a program's packets use one
half. A larger buffer would only lengthen the queue in front of a heartbeat on a slow link."""
_DATAGRAM_MAX_BYTES: Final = 65536
"""Size of the receive buffer: no datagram is larger, so none is truncated."""
_PORT_TRIES: Final = 32
_BACKLOG: Final = 64
_TARGETS_MAX: Final = 65536
_ACCEPT_PAUSE_SECONDS: Final = 0.1
_V4_MAPPED: Final = "::ffff:"


@dataclass(slots=True)
class TransportCounters:
    """Traffic counters since the start. Bytes exclude IP and UDP headers."""

    datagrams_sent: int = 0
    bytes_sent: int = 0
    datagrams_received: int = 0
    bytes_received: int = 0
    unsent: dict[str, int] = field(default_factory=dict)
    """Datagrams the system refused, by the name of the error: ``EAGAIN``, ``ENETUNREACH``, ``EMSGSIZE``, ``EAFNOSUPPORT``..."""

    def refuse(self, reason: str) -> None:
        self.unsent[reason] = self.unsent.get(reason, 0) + 1


class Transport(Protocol):
    """Unreliable datagrams (lost, duplicated, reordered) and reliable streams. One task receives; any may send."""

    @property
    def advertised(self) -> Endpoint:
        """Where others reach this node."""

    @property
    def is_private(self) -> bool:
        """Whether only this machine can reach it, so that it needs no key."""

    @property
    def counters(self) -> TransportCounters:
        """Traffic counters."""

    async def wait(self, until: float) -> None:
        """Wait until a datagram may be available, or until the :func:`trio.current_time` deadline ``until``."""

    def hurry(self, until: float) -> None:
        """Bring the deadline of a pending :meth:`wait` forward."""

    def receive(self) -> Buffer | None:
        """Return the next datagram, valid until the next call, or None. Never blocks or raises."""

    def send(self, datagram: bytes, to: Endpoint) -> bool:
        """Send, or drop and count; never waits, never fails.

        Returns:
            Whether it was handed to the network, which does not mean that it arrives.
        """

    async def connect(self, to: Endpoint) -> trio.abc.Stream:
        """Open a stream to a node. The caller sets the deadline.

        Raises:
            OSError: It was refused, or cannot be reached.
        """

    async def accept(self) -> tuple[trio.abc.Stream, str]:
        """Wait for an incoming stream, and return it with its source address."""

    def close(self) -> None:
        """Close the sockets. Idempotent."""


class Readiness:
    """A wait for a readable descriptor, with an adjustable deadline. It does not own the descriptor."""

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._waiting: trio.CancelScope | None = None

    async def wait(self, until: float) -> None:
        """Wait until the descriptor is readable, or until the :func:`trio.current_time` deadline ``until``."""
        with trio.CancelScope(deadline=until) as self._waiting:
            await trio.lowlevel.wait_readable(self._descriptor)

    def hurry(self, until: float) -> None:
        if self._waiting is not None and until < self._waiting.deadline:
            self._waiting.deadline = until

    def close(self) -> None:
        """Wake waiters with :class:`trio.ClosedResourceError`. Call it before closing the descriptor."""
        with contextlib.suppress(RuntimeError):  # outside of trio nobody waits
            trio.lowlevel.notify_closing(self._descriptor)


class NetworkTransport:
    """UDP for datagrams and TCP for streams, on one address and port number.

    Args:
        bind: Where to listen. Port 0 takes one that is free for both. ``0.0.0.0`` and ``[::]`` mean every address.
        advertise: Where others reach us, if not at ``bind`` (NAT, several addresses). Port 0 stands for the bound port.
            Defaults to the bound address or, if that is a wildcard, to the source address of the route to the first contact,
            or else of the default route.
        contacts: Used only to derive ``advertise``.
        dual_stack: With ``[::]``: IPv4 as well, on the same socket.

    Raises:
        ConfigurationError: An address that cannot be used; the text says what to give.
        HostNotReady: ``advertise`` is unset and there is no route to derive it from.
        OSError: The port is taken, or binding it is not permitted.
    """

    def __init__(
        self,
        bind: Endpoint,
        *,
        advertise: Endpoint | None = None,
        contacts: Sequence[Endpoint] = (),
        dual_stack: bool = False,
    ) -> None:
        check_kind("bind", bind, Endpoint, 'an Endpoint, such as Endpoint("10.0.0.1", 61420)')
        self.counters = TransportCounters()
        self._family = _usable(bind.address, "bind", any_address=True)
        self._dual = dual_stack and bind.address == "::"
        if dual_stack and not self._dual:
            raise ConfigurationError(None, "dual_stack", f"requires a bind address of [::], not {bind.address}")
        self._follows_routes = advertise is None and bind.address in WILDCARDS
        if advertise is None:
            address = bind.address
            if address in WILDCARDS:
                address = address_towards(contacts, self._family, dual=self._dual)
            advertise = Endpoint(address, 0)
        _usable(advertise.address, "advertise", any_address=False)
        self._source = bind.address
        self._datagrams, self._listening = self._open(bind)
        self._received = memoryview(bytearray(_DATAGRAM_MAX_BYTES))
        self._listener = trio.socket.from_stdlib_socket(self._listening)
        self._readiness = Readiness(self._datagrams.fileno())
        self.bound: Endpoint = Endpoint(bind.address, self._datagrams.getsockname()[1])
        """Where it listens, with the real port."""
        self._advertised = Endpoint(advertise.address, advertise.port or self.bound.port)
        self._targets: dict[Endpoint, tuple[str, int]] = {}
        self._closed = False

    @property
    def advertised(self) -> Endpoint:
        return self._advertised

    def follow_routes(self, contacts: Sequence[Endpoint]) -> None:
        """Derive :attr:`advertised` again, if it was derived at the start. Without a route it stays as it is."""
        if self._follows_routes:
            with contextlib.suppress(HostNotReady):
                self._advertised = Endpoint(address_towards(contacts, self._family, dual=self._dual), self._advertised.port)

    def listens_at(self, endpoint: Endpoint) -> bool:
        """Internal. Whether an endpoint means this transport."""
        if endpoint.port == self.bound.port and is_loopback(endpoint.address) and not self.is_private:
            return True  # Debian gives the host's own name the address 127.0.1.1
        if endpoint.port != self.bound.port or self.bound.address not in WILDCARDS:
            return endpoint == self.bound
        if (IPV6 if ":" in endpoint.address else IPV4) != self._family and not self._dual:
            return False
        return local_addresses.is_assigned(endpoint.address)

    @property
    def is_private(self) -> bool:
        """Whether it is bound to a loopback address."""
        return is_loopback(self.bound.address)

    async def wait(self, until: float) -> None:
        await self._readiness.wait(until)

    def hurry(self, until: float) -> None:
        self._readiness.hurry(until)

    @property
    def descriptor(self) -> int:
        """The UDP socket's file descriptor, for the pulse."""
        return self._datagrams.fileno()

    def receive(self) -> memoryview | None:
        try:
            datagram = self._received[: self._datagrams.recv_into(self._received)]
        except OSError:
            return None  # no data; or an ICMP error for an earlier send, which is unreliable and is now cleared
        counters = self.counters
        counters.datagrams_received += 1
        counters.bytes_received += len(datagram)
        return datagram

    def send(self, datagram: bytes, to: Endpoint) -> bool:
        try:
            self._datagrams.sendto(datagram, self._targets.get(to) or self._target(to))
        except OSError as error:
            self.counters.refuse(errno.errorcode.get(error.errno or 0, "other"))
            return False
        counters = self.counters
        counters.datagrams_sent += 1
        counters.bytes_sent += len(datagram)
        return True

    async def connect(self, to: Endpoint) -> trio.abc.Stream:
        target = self._targets.get(to) or self._target(to)
        sock = close_on_fork(trio.socket.socket(self._family, socket.SOCK_STREAM))
        try:
            if self._source not in WILDCARDS:
                await sock.bind((self._source, 0))
            await sock.connect(target)
        except BaseException:
            sock.close()
            raise
        return trio.SocketStream(sock)

    async def accept(self) -> tuple[trio.abc.Stream, str]:
        while True:
            try:
                sock, address = await self._listener.accept()
            except OSError:
                if self._closed:
                    raise
                # Out of descriptors, or the peer has already gone. An immediate retry would not help.
                await trio.sleep(_ACCEPT_PAUSE_SECONDS)
                continue
            return trio.SocketStream(close_on_fork(sock)), str(address[0]).removeprefix(_V4_MAPPED)

    def close(self) -> None:
        if self._closed:
            return
        self._closed = True
        self._readiness.close()
        self._datagrams.close()
        with contextlib.suppress(RuntimeError):  # outside of trio nobody waits
            trio.lowlevel.notify_closing(self._listening)
        self._listening.close()

    def _open(self, bind: Endpoint) -> tuple[socket.socket, socket.socket]:
        tries = 1 if bind.port else _PORT_TRIES  # a port that is free for UDP may be taken for TCP
        while True:
            tries -= 1
            with contextlib.ExitStack() as stack:
                datagrams = stack.enter_context(socket.socket(self._family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
                listener = stack.enter_context(socket.socket(self._family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
                close_on_fork(datagrams)
                close_on_fork(listener)
                if self._family == IPV6:
                    for sock in (datagrams, listener):
                        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, not self._dual)
                # Connections of a previous run may linger in TIME_WAIT for a minute.
                listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                datagrams.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, _RECEIVE_BUFFER_BYTES)
                datagrams.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER_BYTES)
                try:
                    datagrams.bind((bind.address, bind.port))
                    listener.bind((bind.address, datagrams.getsockname()[1]))
                    listener.listen(_BACKLOG)
                except OSError as error:
                    if error.errno == errno.EADDRINUSE and tries:
                        continue
                    # The kernel's message lacks the address.
                    raise OSError(error.errno, f"cannot listen on {bind}: {error.strerror}") from error
                stack.pop_all()
                return datagrams, listener

    def _target(self, to: Endpoint) -> tuple[str, int]:
        """The socket address of an endpoint, cached because every datagram needs it."""
        family = IPV6 if ":" in to.address else IPV4
        if family == self._family:
            target = (to.address, to.port)
        elif self._dual:
            target = (_V4_MAPPED + to.address, to.port)
        else:
            raise OSError(errno.EAFNOSUPPORT, f"{to} cannot be reached from {self._source}")
        if len(self._targets) >= _TARGETS_MAX:
            self._targets.clear()
        self._targets[to] = target
        return target


def _usable(address: str, key: str, *, any_address: bool) -> int:
    """Validate a bind or advertise address, and return its family."""
    try:
        family, packed = parse_address(address)
    except ValueError as error:
        hint = " without a scope: link-local addresses mean something else on every machine" if "%" in address else ""
        raise ConfigurationError(None, key, f"{error}; give an IPv4 or IPv6 address{hint}") from None
    if family == IPV6 and packed[0] == 0xFE and packed[1] & 0xC0 == 0x80:  # noqa: PLR2004 - fe80::/10
        raise ConfigurationError(
            None,
            key,
            f"{address} is link-local, and means something else on every machine: give a global or unique local address",
        )
    if packed[0] >= 0xE0 if family == IPV4 else packed[0] == 0xFF:  # noqa: PLR2004 - 224.0.0.0/3 and ff00::/8
        raise ConfigurationError(None, key, f"{address} is not a unicast address")
    if not any_address and format_address(packed) in WILDCARDS:
        raise ConfigurationError(None, key, f"{address} means every address, which cannot be sent to: use one of this machine")
    return family


def address_towards(contacts: Sequence[Endpoint], family: int, *, dual: bool) -> str:
    """The source address that the kernel would use for the contacts, or else for the default route.

    Raises:
        HostNotReady: There is no route yet, or only one that does not leave the machine.
    """
    families = [family, IPV4] if dual else [family]
    wanted = [contact.address for contact in contacts if (IPV6 if ":" in contact.address else IPV4) in families]
    for address in [*wanted, *(local_addresses.REMOTE_ADDRESSES[family] for family in families)]:
        source = local_addresses.address_towards(address)
        if source is not None:
            return source
    raise HostNotReady(
        None,
        "advertise",
        "it listens on every address, and no route shows which one others can reach: set it to that address "
        '(in the daemon\'s configuration: node.advertise = "10.0.0.1")',
    )
