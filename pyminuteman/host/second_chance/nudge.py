"""The *nudge*: a packet that makes a Linux client repeat its SYN at once, instead of after a second. Pure.

It is a reset from the VIP whose sequence and acknowledgement numbers are 0.

- A client that is connecting drops a reset that does not acknowledge its SYN (RFC 9293, 3.10.7.3). If it has not repeated that
  SYN yet, Linux then does so after two ticks (tcp_rcv_synsent_state_process in ``net/ipv4/tcp_input.c``).
- A client that has connected meanwhile drops it too, because it is outside the window.
- The conntrack of a firewall on the way takes exactly these numbers for a valid refusal (tcp_in_window in
  ``net/netfilter/nf_conntrack_proto_tcp.c``). It passes the packet on and forgets the connection, so the next SYN is a new one.
  Any other acknowledgement number would be INVALID, and the usual rules would drop it.
"""

from struct import Struct
from typing import Final, NamedTuple

from pyminuteman._util.checksum import with_checksum
from pyminuteman.addresses import IPV4, parse_address
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint

_TCP: Final = 6
_HOPS: Final = 64
_DONT_FRAGMENT: Final = 0x4000
_RESET_AND_ACK: Final = 0x14
_IPV4_HEADER: Final = Struct(">BxH2xHBB2x8s")
_IPV6_HEADER: Final = Struct(">IHBB32s")
_TCP_HEADER: Final = Struct(">HH8xBB6x")
_IPV4_CHECKSUM_AT, _TCP_CHECKSUM_AT = 10, 16


class Nudge(NamedTuple):
    """A nudge to a client that is connecting to a VIP. Both are of one address family."""

    vip: RawEndpoint
    client: RawEndpoint


def packet_of(nudge: Nudge) -> bytes:
    """The nudge as an IP packet."""
    family, source = parse_address(nudge.vip[0])
    _, destination = parse_address(nudge.client[0])
    addresses = source + destination
    segment = _TCP_HEADER.pack(nudge.vip[1], nudge.client[1], _TCP_HEADER.size // 4 << 4, _RESET_AND_ACK)
    pseudo_header = addresses + bytes((0, _TCP, 0, len(segment)))  # that of IPv6 has other padding, and the same sum
    segment = with_checksum(segment, _TCP_CHECKSUM_AT, pseudo_header)
    if family != IPV4:
        return _IPV6_HEADER.pack(6 << 28, len(segment), _TCP, _HOPS, addresses) + segment
    header = _IPV4_HEADER.pack(0x45, _IPV4_HEADER.size + len(segment), _DONT_FRAGMENT, _HOPS, _TCP, addresses)
    return with_checksum(header, _IPV4_CHECKSUM_AT) + segment
