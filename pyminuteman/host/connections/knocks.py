"""Makes one end of a TCP connection that IPVS has forgotten find that out. Calls block, in the caller's network namespace.

A reset needs that end's sequence number, but TCP can find it by itself (RFC 9293, 3.5.1): we *knock*, with a SYN in the name of
the other end. The answer is an acknowledgement (RFC 5961, 4.2), which meets no connection here, and so this host's kernel sends
the reset.

A server knows its client by the address and port that masquerading has left or given it. So a knock at a server gets a
conntrack entry that translates its source to those. That also brings the answer to this host, and not to the client. The kernel
refuses the entry if another connection has got that port meanwhile, and then nothing is sent.
"""

from __future__ import annotations

import ctypes
import socket
import struct
from collections.abc import Iterable
from contextlib import suppress
from errno import EACCES
from functools import cache
from typing import Final

from pyminuteman._system.local_addresses import is_assigned
from pyminuteman.addresses import address_family, format_endpoint
from pyminuteman.host.filter.sets import RESET_MARK
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.ipvs.connections import Connection

_TCP_REPAIR: Final = 19
_ATTACH_FILTER: Final = 26
_WITHOUT_SYN: Final = ((0x30, 0, 0, 13), (0x45, 0, 1, 0x02), (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFF))
"""Load TCP's flags; if SYN is set, drop the segment, and otherwise keep it (Documentation/networking/filter.rst)."""
_FILTER: Final = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *line) for line in _WITHOUT_SYN))
_TRANSLATION_SECONDS: Final = 1
"""Longer than a server takes to answer. Until then, no new connection to that server can have the same port."""


def knock_at_clients(connections: Iterable[Connection]) -> str:
    """Return the last error, if any. A connection that IPVS still has is not harmed."""
    error, is_local = "", cache(is_assigned)
    for connection in connections:
        try:
            with socket.socket(address_family(connection.virtual)) as sock:
                sock.setblocking(False)
                # Only in repair mode can a port be bound at which a server of this host listens on all addresses.
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 1)
                sock.bind((connection.virtual, connection.virtual_port))
                sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 0)
                # The mark lets it pass the guard, which covers the VIP and the source address of a sticky VIP's local clients.
                if connection.client == connection.virtual or is_local(connection.client):
                    sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RESET_MARK)
                with suppress(BlockingIOError, ConnectionRefusedError):
                    sock.connect((connection.client, connection.client_port))
        except OSError as failure:
            hint = "; a port below 1024 needs CAP_NET_BIND_SERVICE" if failure.errno == EACCES else ""
            error = f"{format_endpoint(connection.virtual, connection.virtual_port)}: {failure.strerror}{hint}"
    return error


def knock_at_servers(connections: Iterable[Connection]) -> str:
    """Return the last error, if any. It does not wait for answers, and passes over a server to which there is no route."""
    known = [(connection, connection.seen_as) for connection in connections if connection.seen_as is not None]
    if not known:
        return ""
    error, source_for = "", cache(_source_for)
    try:
        with open_netfilter(None) as netfilter:
            for connection, seen_as in known:
                server = connection.destination, connection.destination_port
                try:
                    if source := source_for(server):
                        _knock_at_server(netfilter, source, server, seen_as)
                except FileExistsError:
                    continue  # that is another connection, or an earlier knock
                except OSError as failure:
                    error = f"{format_endpoint(*server)}: {failure.strerror or failure}"
    except OSError as failure:
        return f"conntrack: {failure.strerror or failure}"
    return error


def _source_for(server: RawEndpoint) -> str:
    with socket.socket(address_family(server[0]), socket.SOCK_DGRAM) as sock:
        try:
            sock.connect(server)  # this sends nothing
        except OSError:
            return ""
        return str(sock.getsockname()[0])


def _knock_at_server(netfilter: socket.socket, source: str, server: RawEndpoint, seen_as: RawEndpoint) -> None:
    with socket.socket(address_family(source)) as sock:
        sock.setblocking(False)
        # A server that has closed the connection already must not see a new one, however long this thread stands still.
        # Its SYN-ACK is reset when it comes after the socket is closed, or comes again.
        sock.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, struct.pack("HP", len(_WITHOUT_SYN), ctypes.addressof(_FILTER)))
        sock.bind((source, 0))
        netlink.ask(netfilter, nfnetlink.add_translation(sock.getsockname()[:2], server, seen_as, _TRANSLATION_SECONDS))
        with suppress(OSError):  # it is under way, or the server cannot be reached
            sock.connect(server)
