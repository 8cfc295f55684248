"""Messages of netfilter's netlink family: conntrack entries, queued packets and logged packets. Pure.

The layouts and numbers are those of ``include/uapi/linux/netfilter/nfnetlink{,_conntrack,_queue,_log}.h``. Headers are in the
host's byte order, and values in network order.
"""

from collections.abc import Collection
from enum import IntEnum
from functools import cache
from struct import Struct
from typing import Final, NamedTuple

from pyminuteman.addresses import IPV4, IPV6, address_family, format_address, parse_address
from pyminuteman.host.kernel_calls.netlink import ACKNOWLEDGE, DUMP, NESTED, attribute, attributes, message

CONNTRACK: Final = 1 << 8
QUEUE: Final = 3 << 8
LOG: Final = 4 << 8
"""The subsystems, as the high byte of a message's type."""
_SUBHEADER: Final = Struct(">BBH")

_CT_NEW, _CT_GET, _CT_DELETE, _CT_GET_STATS = 0, 1, 2, 5
_ORIGINAL, _REPLY, _STATUS, _ID, _ZONE, _FILTER, _STATUS_MASK = 1, 2, 3, 12, 18, 25, 26
_PROTOCOL_INFO, _SOURCE_TRANSLATION, _TIMEOUT, _DESTINATION_TRANSLATION = 4, 6, 7, 13
_TUPLE_IP, _TUPLE_PROTOCOL = 1, 2
_MARK: Final = 8
_TCP: Final = 6
_ASSURED: Final = 1 << 2
_SEEN_REPLY: Final = 1 << 1
_CONFIRMED, _FIXED_TIMEOUT = 1 << 3, 1 << 10
_CREATE_NEW: Final = 0x400 | 0x200
"""NLM_F_CREATE and NLM_F_EXCL."""
_SOURCE_NAT, _DESTINATION_NAT = 1 << 4, 1 << 5
"""IPS_SRC_NAT and IPS_DST_NAT. A rule sets them only if it changes something (nf_nat_setup_info), and IPVS never does."""
_DESTINATION_NAT_DONE: Final = 1 << 8
"""The hooks of NAT set it for every new entry, even if no rule matches (nf_nat_alloc_null_binding)."""
_TCP_STATE, _TCP_CLIENT_FLAGS, _TCP_SERVER_FLAGS = 1, 4, 5
_HAS_SENT_FIN, _PICKED_UP = 0x04, 0x08
"""IP_CT_TCP_FLAG_CLOSE_INIT, and IP_CT_TCP_FLAG_BE_LIBERAL, which ``tcp_new`` sets if it has missed the handshake."""
_BY_SOURCE_ADDRESS, _BY_PROTOCOL, _BY_SOURCE_PORT = 1 << 0, 1 << 3, 1 << 4
"""The flags CTA_FILTER_F_* of ``net/netfilter/nf_internals.h``. Each flag for a destination follows that for the source."""
_FLAGS: Final = Struct("=I")
_SOURCE, _DESTINATION = 0, 1
_ANY_ADDRESS: Final = {IPV4: b"\xfe" * 4, IPV6: b"\xfe" * 16}
_ANY_PORT: Final = b"\xfd" * 2
"""They mark the fields of a form. No attribute's header has these bytes."""

Ends = tuple[bytes, ...]
"""The packed address and port of an entry's target, and those of its server."""
ENDS: Final = {IPV4: Struct("24x4s24x2s14x4s24x2s"), IPV6: Struct("36x16s24x2s14x16s36x2s")}
"""Finds them without decoding the entry. It begins with its two tuples, which have a fixed layout (ctnetlink_fill_info)."""

RawEndpoint = tuple[str, int]
"""An address and a port, without the checks of :class:`~pyminuteman.addresses.Endpoint`."""


class Flow(NamedTuple):
    """A conntrack entry.

    Attributes:
        target: Where the client sends to.
        server: Where replies come from: the backend, once IPVS has chosen one, and otherwise ``target``.
        identity: The attributes that name exactly this entry to the kernel.
        is_masqueraded: Whether a rule has changed its source, and none its destination.
        seen_as: Where replies go to: the client, unless a rule has changed the source.
    """

    protocol: int
    client: RawEndpoint
    target: RawEndpoint
    server: RawEndpoint
    has_reply: bool = False
    identity: bytes = b""
    is_masqueraded: bool = False
    seen_as: RawEndpoint | None = None
    mark: int = 0
    seconds_left: int = 0


class TCPState(IntEnum):
    """``enum tcp_conntrack`` in nf_conntrack_tcp.h."""

    NONE, SYN_SENT, SYN_RECV, ESTABLISHED, FIN_WAIT, CLOSE_WAIT, LAST_ACK, TIME_WAIT, CLOSE, SYN_SENT2 = range(10)


IN_TIME_WAIT: Final = attribute(_TCP_STATE, bytes((TCPState.TIME_WAIT,)))
"""The attribute that a TCP entry has in that state."""


class TCPEntry(NamedTuple):
    """A conntrack entry of TCP."""

    flow: Flow
    state: TCPState
    seconds_left: int
    was_established: bool
    has_passed_nat: bool = False

    @property
    def is_reset_handshake(self) -> bool:
        """Whether a reset took the place of the handshake's last packet, as in a balancer's half-open check."""
        return self.state is TCPState.CLOSE and not self.was_established


def request(kind: int, body: bytes, *, flags: int = 0, family: int = 0, number: int = 0) -> bytes:
    """Encode a request. ``number`` is that of the queue or the log group."""
    return message(kind, flags, _SUBHEADER.pack(family, 0, number) + body)


def attributes_of_message(payload: bytes) -> dict[int, bytes]:
    """Decode the attributes that follow a message's ``nfgenmsg``."""
    return attributes(payload, _SUBHEADER.size)


def flow_of(entry: dict[int, bytes]) -> Flow | None:
    """Decode a conntrack entry; None if it is incomplete, or its protocol has no ports."""
    try:
        (protocol, client, target), (_, server, seen_as) = _tuple(entry[_ORIGINAL]), _tuple(entry[_REPLY])
    except KeyError:
        return None
    status = int.from_bytes(entry.get(_STATUS, b""))
    identity = attribute(_ORIGINAL | NESTED, entry[_ORIGINAL])
    identity += b"".join(attribute(kind, entry[kind]) for kind in (_ID, _ZONE) if kind in entry)
    is_masqueraded = status & (_SOURCE_NAT | _DESTINATION_NAT) == _SOURCE_NAT
    mark, left = (int.from_bytes(entry.get(kind, b"")) for kind in (_MARK, _TIMEOUT))
    return Flow(protocol, client, target, server, bool(status & _SEEN_REPLY), identity, is_masqueraded, seen_as, mark, left)


def _tuple(data: bytes) -> tuple[int, RawEndpoint, RawEndpoint]:
    parts = attributes(data)
    ip, ports = attributes(parts[_TUPLE_IP]), attributes(parts[_TUPLE_PROTOCOL])
    first = 1 if 1 in ip else 3  # the source address of IPv4, or of IPv6
    source, destination = ((format_address(ip[first + end]), int.from_bytes(ports[2 + end])) for end in (0, 1))
    return ports[1][0], source, destination


def list_flows(family: int, protocol: int, *, unanswered: bool) -> bytes:
    """Encode a request for the entries of a protocol. Kernels before 5.15 ignore some of the filter, and list more."""
    body = attribute(_ORIGINAL | NESTED, attribute(_TUPLE_PROTOCOL | NESTED, attribute(1, bytes((protocol,)))))
    body += attribute(_FILTER | NESTED, attribute(1, _FLAGS.pack(_BY_PROTOCOL)))
    if unanswered:
        body += attribute(_STATUS, bytes(4)) + attribute(_STATUS_MASK, _SEEN_REPLY.to_bytes(4))
    return request(CONNTRACK | _CT_GET, body, flags=DUMP, family=family)


def pack_ends(*endpoints: RawEndpoint) -> Ends:
    """Endpoints as :data:`ENDS` gives them."""
    ends: Ends = ()
    for address, port in endpoints:
        ends += parse_address(address)[1], port.to_bytes(2)
    return ends


def list_connections(family: int, wanted: Collection[Ends], *, by_server: bool) -> bytes:
    """Encode a request for the TCP entries with these ends. It filters by what they share, and so may list more.

    Kernels before 5.8 have no filter. Most later ones invert the one for IPv6 addresses (ctnetlink_filter_match_tuple).
    """
    shared = [column[0] if len(set(column)) == 1 else b"" for column in zip(*wanted, strict=True)]
    target, target_port, server, server_port = shared
    if family == IPV6:
        target = server = b""
    body, flags = _tuple_filter(_ORIGINAL, _DESTINATION, target, target_port)
    if by_server:
        reply, reply_flags = _tuple_filter(_REPLY, _SOURCE, server, server_port)
        body, flags = body + reply, flags + reply_flags
    return request(CONNTRACK | _CT_GET, body + attribute(_FILTER | NESTED, flags), flags=DUMP, family=family)


def _tuple_filter(direction: int, end: int, address: bytes, port: bytes) -> tuple[bytes, bytes]:
    """A tuple with one of its ends, and the attribute that has its flags. An empty address or port matches any."""
    parts, ports, flags = b"", attribute(1, bytes((_TCP,))), _BY_PROTOCOL
    if address:
        parts = attribute(_TUPLE_IP | NESTED, attribute(1 + end, address))
        flags |= _BY_SOURCE_ADDRESS << end
    if port:
        ports += attribute(2 + end, port)
        flags |= _BY_SOURCE_PORT << end
    parts += attribute(_TUPLE_PROTOCOL | NESTED, ports)
    return attribute(direction | NESTED, parts), attribute(direction, _FLAGS.pack(flags))


def tcp_entry_of(payload: bytes) -> TCPEntry | None:
    """Decode a listed entry; None if it has no state of TCP."""
    entry = attributes_of_message(payload)
    flow, tcp = flow_of(entry), attributes(entry.get(_PROTOCOL_INFO, b"")).get(1)
    if flow is None or tcp is None:
        return None
    details = attributes(tcp)
    status = int.from_bytes(entry[_STATUS])
    was_established = bool(status & _ASSURED)
    if details[_TCP_CLIENT_FLAGS][0] & (_HAS_SENT_FIN | _PICKED_UP):  # such an entry may never become assured
        was_established = True
    return TCPEntry(
        flow, TCPState(details[_TCP_STATE][0]), flow.seconds_left, was_established, bool(status & _DESTINATION_NAT_DONE)
    )


def count_flows() -> bytes:
    """Encode a request for the number of entries, which costs the kernel nothing."""
    return request(CONNTRACK | _CT_GET_STATS, b"", flags=ACKNOWLEDGE)


def get_flow(flow: Flow) -> bytes:
    """Encode a request for the present state of an entry that :func:`flow_of` has decoded."""
    return _request_about(flow, _CT_GET)


def get_connection(client: RawEndpoint, target: RawEndpoint, protocol: int = _TCP) -> bytes:
    """Encode a request for the entry of a connection."""
    body = _tuple_of(_ORIGINAL, client, target, protocol)
    return request(CONNTRACK | _CT_GET, body, flags=ACKNOWLEDGE, family=address_family(target[0]))


def delete_connection(source: RawEndpoint, target: RawEndpoint) -> bytes:
    """Encode a request that deletes the entry which :func:`get_connection` finds."""
    body = _tuple_of(_ORIGINAL, source, target)
    return request(CONNTRACK | _CT_DELETE, body, flags=ACKNOWLEDGE, family=address_family(target[0]))


def add_translation(client: RawEndpoint, target: RawEndpoint, seen_as: RawEndpoint, server: RawEndpoint, seconds: int) -> bytes:
    """Encode a request for an entry that changes both ends of a TCP connection, and ends after this time whatever happens.

    The kernel answers EEXIST if either direction has an entry already (ctnetlink_create_conntrack).
    """
    body = _tuple_of(_ORIGINAL, client, target) + _tuple_of(_REPLY, target, client)
    body += _translation(_SOURCE_TRANSLATION, seen_as) + _translation(_DESTINATION_TRANSLATION, server)
    body += _life(seconds, _CONFIRMED | _FIXED_TIMEOUT)
    return request(CONNTRACK | _CT_NEW, body, flags=ACKNOWLEDGE | _CREATE_NEW, family=address_family(server[0]))


def add_redirection(source: RawEndpoint, decoy: RawEndpoint, target: RawEndpoint, seconds: int) -> bytes:
    """Encode a request for an entry that sends TCP segments for ``decoy`` to ``target``, and that no reply matches.

    It expects replies at the decoy. The source stays all the same, because only a translation that was asked for is applied
    (nf_nat_packet in net/netfilter/nf_nat_core.c). Its time and EEXIST are as for :func:`add_translation`.
    """
    status = _CONFIRMED | _FIXED_TIMEOUT | _SEEN_REPLY | _ASSURED
    body = _tuple_of(_ORIGINAL, source, decoy) + _tuple_of(_REPLY, decoy, decoy)
    body += _translation(_DESTINATION_TRANSLATION, target)
    body += _life(seconds, status)
    return request(CONNTRACK | _CT_NEW, body, flags=ACKNOWLEDGE | _CREATE_NEW, family=address_family(target[0]))


def add_ended(client: RawEndpoint, target: RawEndpoint, seconds: int) -> bytes:
    """Encode a request for the entry of a TCP connection in TIME_WAIT. EEXIST is as for :func:`add_translation`.

    A segment with any sequence number belongs to it, a reset moves it to CLOSE, and a SYN replaces it
    (nf_conntrack_tcp_packet in net/netfilter/nf_conntrack_proto_tcp.c).
    """
    body = _tuple_of(_ORIGINAL, client, target) + _tuple_of(_REPLY, target, client)
    body += _life(seconds, _CONFIRMED | _SEEN_REPLY | _ASSURED)
    body += _tcp_details(IN_TIME_WAIT, _HAS_SENT_FIN | _PICKED_UP)
    return request(CONNTRACK | _CT_NEW, body, flags=ACKNOWLEDGE | _CREATE_NEW, family=address_family(target[0]))


def set_replaceable(client: RawEndpoint, target: RawEndpoint, *, is_replaceable: bool) -> bytes:
    """Encode a request that says whether a SYN replaces the entry of :func:`add_ended`, or passes and leaves it as it is."""
    # The server's SYN passes only in TIME_WAIT. In CLOSE it is invalid.
    details = _tcp_details(b"", _HAS_SENT_FIN | _PICKED_UP) if is_replaceable else _tcp_details(IN_TIME_WAIT, _PICKED_UP)
    body = _tuple_of(_ORIGINAL, client, target) + details
    return request(CONNTRACK | _CT_NEW, body, flags=ACKNOWLEDGE, family=address_family(target[0]))


@cache
def _life(seconds: int, status: int) -> bytes:
    return attribute(_TIMEOUT, seconds.to_bytes(4)) + attribute(_STATUS, status.to_bytes(4))


@cache
def _tcp_details(state: bytes, flags: int) -> bytes:
    with_mask = bytes((flags, _HAS_SENT_FIN | _PICKED_UP))
    details = state + attribute(_TCP_CLIENT_FLAGS, with_mask) + attribute(_TCP_SERVER_FLAGS, with_mask)
    return attribute(_PROTOCOL_INFO | NESTED, attribute(1 | NESTED, details))


def _translation(kind: int, to: RawEndpoint) -> bytes:
    family, address = parse_address(to[0])
    return _translation_form(kind, family) % (address, to[1].to_bytes(2))


@cache
def _translation_form(kind: int, family: int) -> bytes:
    lowest_address = 1 if family == IPV4 else 4  # CTA_NAT_V4_MINIP or CTA_NAT_V6_MINIP. The highest is then the same.
    ports = attribute(3 | NESTED, attribute(1, _ANY_PORT))  # CTA_NAT_PROTO, likewise
    return _form(attribute(kind | NESTED, attribute(lowest_address, _ANY_ADDRESS[family]) + ports), family)


def _tuple_of(direction: int, sender: RawEndpoint, receiver: RawEndpoint, protocol: int = _TCP) -> bytes:
    (family, source), (_, destination) = parse_address(sender[0]), parse_address(receiver[0])
    return _tuple_form(direction, family, protocol) % (source, destination, sender[1].to_bytes(2), receiver[1].to_bytes(2))


@cache
def _tuple_form(direction: int, family: int, protocol: int) -> bytes:
    first = 1 if family == IPV4 else 3
    addresses = attribute(first, _ANY_ADDRESS[family]) + attribute(first + 1, _ANY_ADDRESS[family])
    ports = attribute(1, bytes((protocol,))) + attribute(2, _ANY_PORT) + attribute(3, _ANY_PORT)
    parts = attribute(_TUPLE_IP | NESTED, addresses) + attribute(_TUPLE_PROTOCOL | NESTED, ports)
    return _form(attribute(direction | NESTED, parts), family)


def _form(encoded: bytes, family: int) -> bytes:
    """A format with a field for each address and port. A large cut would spend much of its time on encoding."""
    return encoded.replace(b"%", b"%%").replace(_ANY_ADDRESS[family], b"%b").replace(_ANY_PORT, b"%b")


def set_timeout(flow: Flow, seconds: int) -> bytes:
    """Encode a request to let an entry expire after this time. Without NLM_F_CREATE, it never adds one."""
    return _request_about(flow, _CT_NEW, attribute(_TIMEOUT, seconds.to_bytes(4)))


def delete_flow(flow: Flow) -> bytes:
    """Encode a request to delete an entry that :func:`flow_of` has decoded."""
    if not flow.identity:  # ctnetlink_del_conntrack takes a request without a tuple for one to flush the table
        raise ValueError("this flow does not come from the kernel")
    return _request_about(flow, _CT_DELETE)


def _request_about(flow: Flow, kind: int, more: bytes = b"") -> bytes:
    return request(CONNTRACK | kind, flow.identity + more, flags=ACKNOWLEDGE, family=address_family(flow.target[0]))
