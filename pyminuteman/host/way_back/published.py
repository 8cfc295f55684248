"""Asks the kernel where a port of this host leads. Calls take under a millisecond, and may raise OSError.

IPVS bypasses the rules that publish a container's port, so its connections end at the engine's proxy, which hides the client.
A packet of our own meets those rules, whichever tool has written them, and conntrack then says what they have done. The packet
has a wrong checksum, so no server sees it. Conntrack checks that only for packets that arrive (tcp_error in
net/netfilter/nf_conntrack_proto_tcp.c, and likewise for UDP).
"""

import socket
import struct
from typing import Final

from pyminuteman.addresses import address_family
from pyminuteman.host.kernel_calls import netlink, nfnetlink
from pyminuteman.host.kernel_calls.conntrack import open_netfilter
from pyminuteman.host.kernel_calls.nfnetlink import RawEndpoint
from pyminuteman.host.way_back.plan import PROBE_PORT

_AFTER_PORTS: Final[dict[int, bytes]] = {
    socket.IPPROTO_TCP: struct.pack("!8xBBHH2x", 5 << 4, 0b10, 1024, 1),  # a SYN (RFC 9293, section 3.1)
    socket.IPPROTO_UDP: struct.pack("!HH", 8, 1),
}
PROTOCOLS: Final = frozenset(_AFTER_PORTS)


def server_behind(protocol: int, port: RawEndpoint) -> RawEndpoint:
    """Where a connection from this host to one of its own ports would end."""
    address, number = port
    with socket.socket(address_family(address), socket.SOCK_RAW, protocol) as raw, open_netfilter(None) as netfilter:
        raw.bind((address, 0))
        raw.sendto(struct.pack("!HH", PROBE_PORT, number) + _AFTER_PORTS[protocol], socket.MSG_DONTWAIT, (address, 0))
        for payload in netlink.ask(netfilter, nfnetlink.get_connection((address, PROBE_PORT), port, protocol)):
            if flow := nfnetlink.flow_of(nfnetlink.attributes_of_message(payload)):
                netlink.ask(netfilter, nfnetlink.delete_flow(flow))  # or the next packet would not meet the rules
                return flow.server
    return port
