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

The entry of a knock that a client has answered is deleted. It would take the client's next connection from the same port
for its reply, which is never masqueraded (nf_nat_inet_fn in net/netfilter/nf_nat_core.c), and that connection would hang.
That of an unanswered knock stays, because it lets the client's next segment pass a strict firewall and get its reset.

A client gets no knock if IPVS masquerades a new connection from its port. Conntrack would give the knock another source port,
because the two entries clash (get_unique_tuple in nf_nat_core.c). The client would answer with a reset, which IPVS takes for
the end of the new connection. It would then forget that connection after ten idle seconds.
"""

from __future__ import annotations

import ctypes
import socket
import struct
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from errno import EACCES
from functools import cache
from itertools import count
from math import inf
from time import monotonic  # noqa: TID251 - this is a driver
from typing import Final, NamedTuple

from pyminuteman._system.local_addresses import is_assigned
from pyminuteman.addresses import address_family, format_endpoint
from pyminuteman.host.filter.sets import RESET_MARK
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.nfnetlink import Flow, RawEndpoint
from pyminuteman.host.sysctls import kernel_version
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
_FORGETS_AT_ONCE: Final = 5, 9
"""Before this Linux, IPVS keeps a cut connection until a packet meets it, such as the answer to a knock."""


class _Sent(NamedTuple):
    connection: Connection
    source: RawEndpoint
    target: RawEndpoint
    expires_at: float
    """When its conntrack entry ends by itself; infinity for that of a knock at a client."""


class Knocks:
    """The knocks of one round at one end.

    Attributes:
        missed: Each connection whose end has not answered, and the cause.
        reset: Those whose client has acknowledged the knock, so that this host has sent it the reset.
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
        try:
            flow = _flow_between(netfilter, sent.source, sent.target)
        except FileNotFoundError:  # conntrack deletes an entry whose first reply is a reset (nf_conntrack_tcp_packet)
            is_answered = monotonic() < sent.expires_at
        else:
            is_answered = flow is not None and flow.has_reply
            # The kernel finds an entry by either direction, so this may be that of the client's connection to a routed VIP.
            if flow is not None and is_answered and flow.client == sent.source and sent.expires_at == inf:
                self.reset.add(sent.connection)
                with suppress(FileNotFoundError):  # it has ended meanwhile
                    netlink.ask(netfilter, nfnetlink.delete_flow(flow))
        if is_answered:
            self.missed.pop(sent.connection, None)
        return is_answered


def _flow_between(netfilter: socket.socket, source: RawEndpoint, target: RawEndpoint) -> Flow | None:
    """Raises FileNotFoundError if conntrack has no such entry."""
    entries = netlink.ask(netfilter, nfnetlink.get_connection(source, target))
    return nfnetlink.flow_of(nfnetlink.attributes_of_message(entries[0]))


def _has_successor(netfilter: socket.socket, connection: Connection) -> bool:
    client, virtual = (connection.client, connection.client_port), (connection.virtual, connection.virtual_port)
    try:
        flow = _flow_between(netfilter, client, virtual)
    except OSError:
        return False
    if flow is None or flow.client != client:  # the entry of an earlier knock has the other direction
        return False
    if flow.server == (connection.destination, connection.destination_port) and kernel_version() < _FORGETS_AT_ONCE:
        return False
    return flow.server != virtual


def _without_successors(connections: Iterable[Connection]) -> Iterator[Connection]:
    """Each one is looked up just before its knock, because a long round gives the clients time to connect again."""
    left = iter(connections)
    with suppress(OSError), open_netfilter(None) as netfilter:
        yield from (connection for connection in left if not _has_successor(netfilter, connection))
    yield from left  # a client can be reset without conntrack


def knock_at_clients(connections: Iterable[Connection]) -> Knocks:
    """It does not wait for answers."""
    knocks, is_local = Knocks(), cache(is_assigned)
    for connection in _without_successors(connections):
        virtual, client = (connection.virtual, connection.virtual_port), (connection.client, connection.client_port)
        try:
            with socket.socket(address_family(connection.virtual)) as sock:
                sock.setblocking(False)
                # Only in repair mode can a port be bound at which a server of this host listens on all addresses.
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 1)
                sock.bind(virtual)
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 0)
                # The mark lets it pass the guard, which covers the VIP and the source address of a sticky VIP's local clients.
                if connection.client == connection.virtual or is_local(connection.client):
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RESET_MARK)
                with suppress(BlockingIOError, ConnectionRefusedError):
                    sock.connect(client)
        except OSError as failure:
            hint = "; a port below 1024 needs CAP_NET_BIND_SERVICE" if failure.errno == EACCES else ""
            knocks.missed[connection] = f"{format_endpoint(*virtual)}: {failure.strerror}{hint}"
        else:
            knocks.add(_Sent(connection, virtual, client, inf))
    knocks.collect()
    return knocks


def knock_at_servers(connections: Iterable[Connection]) -> Knocks:
    """It does not wait for answers."""
    knocks, source_for = Knocks(dict.fromkeys(connections, _UNKNOWN_PORT)), cache(_source_for)
    known = {connection: connection.seen_as for connection in knocks.missed if connection.seen_as is not None}
    if not known:
        return knocks
    try:
        with open_netfilter(None) as netfilter:
            for connection, seen_as in known.items():
                server = connection.destination, connection.destination_port
                try:
                    knocks.add(_knock_at_server(netfilter, connection, source_for(server), seen_as))
                except FileExistsError:
                    knocks.missed[connection] = _PORT_IN_USE
                except OSError as failure:
                    knocks.missed[connection] = f"{format_endpoint(*server)}: {failure.strerror or failure}"
                knocks.collect_expiring(netfilter)
    except OSError as failure:
        return Knocks(knocks.missed | dict.fromkeys(known, f"conntrack: {failure.strerror or failure}"))
    knocks.collect()
    return knocks


def _source_for(server: RawEndpoint) -> str:
    with socket.socket(address_family(server[0]), socket.SOCK_DGRAM) as sock:
        sock.connect(server)  # this sends nothing
        return str(sock.getsockname()[0])


def _knock_at_server(netfilter: socket.socket, connection: Connection, address: str, seen_as: RawEndpoint) -> _Sent:
    server = connection.destination, connection.destination_port
    decoy = connection.destination, _DECOY_PORTS[next(_turns) % len(_DECOY_PORTS)]
    with socket.socket(address_family(address)) as sock:
        sock.setblocking(False)
        # A server that has closed the connection already must not see a new one, however long this thread stands still.
        # Its SYN-ACK is reset when it comes after the socket is closed, or comes again.
        sock.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", len(_WITHOUT_SYN), ctypes.addressof(_FILTER)))
        sock.bind((address, 0))
        source = sock.getsockname()[:2]
        expires_at = monotonic() + _TRANSLATION_SECONDS - _TICK_SECONDS
        netlink.ask(netfilter, nfnetlink.add_translation(source, decoy, seen_as, server, _TRANSLATION_SECONDS))
        with suppress(BlockingIOError, ConnectionRefusedError):
            sock.connect(decoy)
    return _Sent(connection, source, decoy, expires_at)
