"""Makes one end of a TCP connection that IPVS has forgotten find that out. Calls block, in the caller's network namespace.

A reset needs that end's sequence number, but TCP can find it by itself (RFC 9293, 3.5.1): we *knock*, with a SYN in the name of
the other end. The answer is an acknowledgement (RFC 5961, 4.2), which meets no connection here, and so this host's kernel sends
the reset.

A server knows its client by the address and port that masquerading has left or given it. So a knock at a server gets a
conntrack entry that translates its source to those. That also brings the answer to this host, and not to the client. The kernel
refuses the entry if another connection has got that port meanwhile, and then nothing is sent.

The entry outlasts the knock's socket, whose port the kernel soon gives to another. So each knock is addressed to a *decoy* port
of its own, which the entry translates to the server's. No later knock or connection from that local port matches the entry.

Conntrack also shows which knocks were answered. Any answer will do: the other end either gets its reset, or needs none.

A knock at a client must not get an ordinary entry. That would take the client's next connection from the same port for its
reply, which is never masqueraded (nf_nat_inet_fn in net/netfilter/nf_nat_core.c), and that connection would hang. So the cut
connection first gets the entry of one that has *ended*. The client's segments and our reset belong to it, so they pass a strict
firewall. A reset closes it, and the client's next SYN replaces it.

The knock is a SYN too, and must not replace that entry. So it is also addressed to a decoy, and its own entry matches no
reply. Where nothing is translated, the ended entry ignores SYNs for the moment of the knock. A new connection that meets it
then needs no translation either.

A client gets no knock if IPVS masquerades a new connection from its port. If it is still connecting, it would take the knock
for an answer.
"""

import ctypes
import socket
import struct
from collections import deque
from collections.abc import Iterable
from contextlib import ExitStack, suppress
from enum import Enum, auto
from errno import EACCES
from functools import cache, partial
from itertools import count
from math import inf
from time import monotonic  # noqa: TID251 - this is a driver
from typing import Final, NamedTuple

from pyminuteman._system.local_addresses import is_assigned
from pyminuteman.addresses import address_family, format_endpoint
from pyminuteman.host.filter.sets import RESET_MARK
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.nfnetlink import Flow, RawEndpoint, TCPEntry, TCPState
from pyminuteman.host.sysctls import kernel_version
from pyminuteman.host.way_back.plan import SIGN
from pyminuteman.ipvs.connections import Connection

ANSWER_SECONDS: Final = 0.4
"""How long a knock waits for its answer. It may be looked at after twice that time, and its entry must last until then."""
UNANSWERED: Final = "no answer came in time"
_UNKNOWN_PORT: Final = "conntrack does not say how the server sees the client, as with a routed or tunnelled VIP"
_PORT_IN_USE: Final = "another connection has the client's port"

_TCP_REPAIR: Final = 19
_ATTACH_FILTER: Final = 26
_WITHOUT_SYN: Final = ((0x30, 0, 0, 13), (0x45, 0, 1, 0x02), (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFF))
"""Load TCP's flags; if SYN is set, drop the segment, and otherwise keep it (Documentation/networking/filter.rst)."""
_FILTER: Final = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in _WITHOUT_SYN))
_TRANSLATION_SECONDS: Final = 1
"""Longer than a server takes to answer. Until then, no new connection to that server can have the same port."""
_TICK_SECONDS: Final = 0.01
"""The kernel counts that time in ticks of at most this length."""
_DECOY_PORTS: Final = range(1024, 65536)
"""They are used in turn, and there are more of them than knocks in the life of a translation."""
_turns: Final = count()
_LOOPBACK: Final[dict[int, str]] = {socket.AF_INET: "127.0.0.1", socket.AF_INET6: "::1"}
_UNUSED_PORTS: Final = range(1, 512)
"""A decoy at a client's address must match none of its connections. Even bindresvport(3) gives no port below 512."""
_ENDED_SECONDS: Final = 120
"""For this long, a client that has missed its knocks can get its reset through a strict firewall. It is conntrack's own time
for TIME_WAIT. A table that is nearly full drops such entries early (gc_worker in net/netfilter/nf_conntrack_core.c)."""
_FORGETS_AT_ONCE: Final = 5, 9
"""Before this Linux, IPVS keeps a cut connection until a packet meets it, such as the answer to a knock."""


class _Tracking(Enum):
    """What the host does with the segments that it sends from a VIP's port."""

    NONE = auto()
    WITHOUT_NAT = auto()
    WITH_NAT = auto()


class _Sent(NamedTuple):
    connection: Connection
    source: RawEndpoint
    target: RawEndpoint
    expires_at: float
    """When its conntrack entry ends by itself; infinity for the ended entry of a client, which outlasts every round."""


class Knocks:
    """The knocks of one round at one end.

    Attributes:
        missed: Each connection whose end has not answered, and the cause.
        reset: Those whose client is known to have got its reset, or to need none.
    """

    def __init__(self, missed: dict[Connection, str] | None = None) -> None:
        self.missed = missed or {}
        self.reset: set[Connection] = set()
        self._open: deque[_Sent] = deque()

    @property
    def awaits_answers(self) -> bool:
        """Whether :meth:`collect` must be called again, after ``ANSWER_SECONDS``."""
        return bool(self._open)

    def add(self, sent: _Sent) -> None:
        self._open.append(sent)
        self.missed[sent.connection] = UNANSWERED

    def collect(self) -> None:
        """Take the knocks that have been answered out of ``missed``."""
        waiting, self._open = self._open, deque()
        try:
            with open_netfilter(None) as netfilter:
                self._open = deque(sent for sent in waiting if not self._settle(netfilter, sent))
        except OSError:  # a client can be reset without conntrack, and nothing says that it was not
            for sent in waiting:
                self.missed.pop(sent.connection, None)

    def collect_expiring(self, netfilter: socket.socket) -> None:
        """The same for the knocks whose time is up. A long round outlasts their entries."""
        while self._open and self._open[0].expires_at - monotonic() < _TRANSLATION_SECONDS - ANSWER_SECONDS:
            self._settle(netfilter, self._open.popleft())

    def _settle(self, netfilter: socket.socket, sent: _Sent) -> bool:
        entry = _entry_of(netfilter, sent.source, sent.target)
        is_client = sent.expires_at == inf
        if entry is None:  # conntrack deletes an entry whose first reply is a reset (nf_conntrack_tcp_packet)
            is_answered = monotonic() < sent.expires_at
        elif is_client:  # a reset has closed the ended entry, or a new connection has replaced it
            is_answered = entry.state is not TCPState.TIME_WAIT or entry.flow.server != sent.target
        else:
            is_answered = entry.flow.has_reply
        if is_answered:
            self.missed.pop(sent.connection, None)
            if is_client:
                self.reset.add(sent.connection)
        return is_answered


def _entry_of(netfilter: socket.socket, source: RawEndpoint, target: RawEndpoint) -> TCPEntry | None:
    """The kernel finds an entry by either direction."""
    try:
        return nfnetlink.tcp_entry_of(netlink.ask(netfilter, nfnetlink.get_connection(source, target))[0])
    except FileNotFoundError:
        return None


def _next_decoy(address: str) -> RawEndpoint:
    return address, _DECOY_PORTS[next(_turns) % len(_DECOY_PORTS)]


def _drop_syns(sock: socket.socket) -> None:
    sock.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", len(_WITHOUT_SYN), ctypes.addressof(_FILTER)))


def _send_syn(sock: socket.socket, target: RawEndpoint) -> None:
    with suppress(BlockingIOError, ConnectionRefusedError):
        sock.connect(target)


# Clients


def knock_at_clients(connections: Iterable[Connection]) -> Knocks:
    """It does not wait for answers."""
    knocks, is_local = Knocks(), cache(is_assigned)
    with ExitStack() as stack:
        try:
            netfilter = stack.enter_context(open_netfilter(None))
            # A removed VIP's address goes soon, and a time limit doubles the system calls of each request.
            # None is needed, because the kernel has answered when the sending returns (netlink_unicast_kernel).
            netfilter.setblocking(False)
        except OSError:  # a client can be reset without conntrack
            netfilter = None
        tracking_of = cache(partial(_tracking_of, netfilter))
        for connection in connections:
            virtual = connection.virtual, connection.virtual_port
            try:
                tracking = tracking_of(virtual)
                with _socket_at(virtual) as sock:
                    # The mark lets it pass the guard, which covers the VIP and the source of a sticky VIP's local clients.
                    if is_here := connection.client == connection.virtual or is_local(connection.client):
                        sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RESET_MARK)
                    if netfilter is None:
                        _send_syn(sock, (connection.client, connection.client_port))
                    elif sent := _knock_at_client(netfilter, sock, connection, tracking, is_here=is_here):
                        knocks.add(sent)
            except OSError as failure:
                hint = "; a port below 1024 needs CAP_NET_BIND_SERVICE" if failure.errno == EACCES else ""
                knocks.missed[connection] = f"{format_endpoint(*virtual)}: {failure.strerror}{hint}"
    return knocks


def _socket_at(virtual: RawEndpoint) -> socket.socket:
    with ExitStack() as on_failure:
        sock = on_failure.enter_context(socket.socket(address_family(virtual[0]), socket.SOCK_STREAM | socket.SOCK_NONBLOCK))
        # Only in repair mode can a port be bound at which a server of this host listens on all addresses.
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 1)
        sock.bind(virtual)
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 0)
        on_failure.pop_all()
    return sock


def _tracking_of(netfilter: socket.socket | None, virtual: RawEndpoint) -> _Tracking:
    """Find out with a SYN to a socket of our own. It depends on every program's rules, which may also exempt a port."""
    if netfilter is None:
        return _Tracking.NONE
    family = address_family(virtual[0])
    try:
        with _socket_at(virtual) as sock, socket.create_server((_LOOPBACK[family], 0), family=family) as listener:
            _drop_syns(listener)
            target = listener.getsockname()[:2]
            _send_syn(sock, target)
            entry = _entry_of(netfilter, virtual, target)
            if entry is None:
                return _Tracking.NONE
            netlink.ask(netfilter, nfnetlink.delete_flow(entry.flow))
    except OSError:  # the knock needs none of this, and reports what it lacks itself
        return _Tracking.NONE
    return _Tracking.WITH_NAT if entry.has_passed_nat else _Tracking.WITHOUT_NAT


def _knock_at_client(
    netfilter: socket.socket, sock: socket.socket, connection: Connection, tracking: _Tracking, *, is_here: bool
) -> _Sent | None:
    """Return the knock if conntrack will show its answer."""
    client, virtual = (connection.client, connection.client_port), (connection.virtual, connection.virtual_port)
    has_ended = True
    # This comes just before the knock, because a long round gives the clients time to connect again.
    if not _is_done(netfilter, nfnetlink.add_ended(client, virtual, _ENDED_SECONDS)):
        entry = None
        with suppress(OSError):
            entry = _entry_of(netfilter, client, virtual)
        if entry is not None and _is_successor(entry.flow, connection):
            return None
        has_ended = entry is not None and _has_ended(entry, client)
    # A firewall sees the device of the decoy's route, because NAT does not renew the hook's state (nf_nat_ipv4_local_fn).
    decoy = _LOOPBACK[sock.family] if is_here else connection.client, _UNUSED_PORTS[next(_turns) % len(_UNUSED_PORTS)]
    redirection = nfnetlink.add_redirection(virtual, decoy, client, _TRANSLATION_SECONDS)
    if tracking is _Tracking.WITH_NAT and _is_done(netfilter, redirection):
        _send_syn(sock, decoy)
        _is_done(netfilter, nfnetlink.delete_connection(virtual, decoy))  # a large pool needs the decoy again
    elif has_ended:
        _is_done(netfilter, nfnetlink.set_replaceable(client, virtual, is_replaceable=False))
        try:
            _send_syn(sock, client)
        finally:
            _is_done(netfilter, nfnetlink.set_replaceable(client, virtual, is_replaceable=True))
    else:
        _send_syn(sock, client)
    if has_ended and tracking is not _Tracking.NONE:
        return _Sent(connection, client, virtual, inf)
    return None


def _is_done(netfilter: socket.socket, request: bytes) -> bool:
    """A refusal must not cost a client its knock. The entry may exist, the table may be full, or a module may be missing."""
    try:
        netlink.ask(netfilter, request)
    except OSError:
        return False
    return True


def _is_successor(flow: Flow, connection: Connection) -> bool:
    if flow.client != (connection.client, connection.client_port):
        return False
    if flow.server == (connection.destination, connection.destination_port) and kernel_version() < _FORGETS_AT_ONCE:
        return False
    return flow.server != flow.target


def _has_ended(entry: TCPEntry, client: RawEndpoint) -> bool:
    """Whether it is like our ended entry. Any other stays as it is, since a routed connection may be using it."""
    if entry.flow.client != client or entry.flow.server != entry.flow.target:
        return False
    return entry.state in {TCPState.TIME_WAIT, TCPState.CLOSE}


# Servers


def knock_at_servers(connections: Iterable[Connection]) -> Knocks:
    """It does not wait for answers."""
    knocks, source_for = Knocks(), cache(_source_for)
    with ExitStack() as stack:
        netfilter = None
        for connection in connections:
            server = connection.destination, connection.destination_port
            if connection.seen_as is None:
                knocks.missed[connection] = _UNKNOWN_PORT
                continue
            try:
                netfilter = netfilter or stack.enter_context(open_netfilter(None))
                knocks.collect_expiring(netfilter)
            except OSError as failure:
                knocks.missed[connection] = f"conntrack: {failure.strerror or failure}"
                continue
            try:
                knocks.add(_knock_at_server(netfilter, connection, source_for(server), connection.seen_as))
            except FileExistsError:
                knocks.missed[connection] = _PORT_IN_USE
            except OSError as failure:
                knocks.missed[connection] = f"{format_endpoint(*server)}: {failure.strerror or failure}"
    knocks.collect()
    return knocks


def _source_for(server: RawEndpoint) -> str:
    with socket.socket(address_family(server[0]), socket.SOCK_DGRAM) as sock:
        sock.connect(server)  # this sends nothing
        return str(sock.getsockname()[0])


def _prepare_for_kept_address(netfilter: socket.socket, sock: socket.socket, server: RawEndpoint, client: RawEndpoint) -> None:
    """Ask for the answer to come back through this host (:mod:`pyminuteman.host.way_back`), and make room for its entry."""
    level, ttl = (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS) if ":" in server[0] else (socket.IPPROTO_IP, socket.IP_TTL)
    sock.setsockopt(level, ttl, SIGN)
    stray = _entry_of(netfilter, server, client)
    if stray is not None and stray.flow.client == server:  # the server has sent since the cut, and this host has forwarded that
        _is_done(netfilter, nfnetlink.delete_flow(stray.flow))


def _knock_at_server(netfilter: socket.socket, connection: Connection, address: str, seen_as: RawEndpoint) -> _Sent:
    server = connection.destination, connection.destination_port
    decoy = _next_decoy(connection.destination)
    with socket.socket(address_family(address)) as sock:
        sock.setblocking(False)
        # A server that has closed the connection already must not see a new one, however long this thread stands still.
        # Its SYN-ACK is reset when it comes after the socket is closed, or comes again.
        _drop_syns(sock)
        if seen_as[0] == connection.client:
            _prepare_for_kept_address(netfilter, sock, server, seen_as)
        sock.bind((address, 0))
        source = sock.getsockname()[:2]
        expires_at = monotonic() + _TRANSLATION_SECONDS - _TICK_SECONDS
        netlink.ask(netfilter, nfnetlink.add_translation(source, decoy, seen_as, server, _TRANSLATION_SECONDS))
        _send_syn(sock, decoy)
    return _Sent(connection, source, decoy, expires_at)
