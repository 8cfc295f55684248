"""Sends and receives the packets of ARP or NDP on one device, through a socket of packet(7). No call blocks."""

import ctypes
import socket
import struct
from collections.abc import Collection, Iterator
from contextlib import ExitStack, suppress
from typing import Final

from pyminuteman._system.forks import close_on_fork
from pyminuteman.addresses import parse_address
from pyminuteman.host.floating import packets
from pyminuteman.host.floating.lan import Lan
from pyminuteman.host.floating.packets import Packet

_SO_ATTACH_FILTER: Final = 26
_INSTRUCTION_BYTES: Final = 8
_PACKETS_AT_ONCE: Final = 256
"""More than a socket's buffer holds by default. A flood then cannot keep the caller from its other work."""


class Wire:
    """The socket for some addresses of one family on one LAN.

    Raises:
        OSError: It cannot be opened. That needs CAP_NET_RAW, and under systemd the address family AF_PACKET.
    """

    def __init__(self, lan: Lan, addresses: Collection[str]) -> None:
        self._lan, self._addresses = lan, addresses
        self._neighbours: tuple[str, ...] = ()
        self._protocol = packets.IPV6 if ":" in lan.own_address else packets.ARP
        with ExitStack() as stack:
            # With protocol 0 it receives nothing until it is bound, so no packet gets past the filter.
            self._socket = stack.enter_context(close_on_fork(socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, 0)))
            self._socket.setblocking(False)
            self._attach_filter()
            self._socket.bind((lan.device, self._protocol))
            if self._protocol == packets.IPV6:
                # A standby lacks the address on this device. Switches pass the questions for it only to members of its group.
                member = stack.enter_context(close_on_fork(socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)))
                for group in set(map(packets.group_of, addresses)):
                    request = parse_address(group)[1] + struct.pack("=I", lan.index)
                    member.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_JOIN_GROUP, request)
            self._sockets = stack.pop_all()

    def listen_to(self, neighbours: tuple[str, ...]) -> None:
        """Also receive the answers for these addresses, besides the gateway's."""
        if neighbours != self._neighbours:
            self._neighbours = neighbours
            with suppress(OSError):  # the old filter stays, and the gateway is still heard
                self._attach_filter()

    def _attach_filter(self) -> None:
        program = packets.socket_filter(self._addresses, [*filter(None, [self._lan.gateway]), *self._neighbours])
        buffer = ctypes.create_string_buffer(program)
        description = struct.pack("HP", len(program) // _INSTRUCTION_BYTES, ctypes.addressof(buffer))  # struct sock_fprog
        self._socket.setsockopt(socket.SOL_SOCKET, _SO_ATTACH_FILTER, description)

    def fileno(self) -> int:
        return self._socket.fileno()

    def close(self) -> None:
        self._sockets.close()

    def send(self, packet: Packet) -> None:
        """Send a packet. One that cannot be sent is lost like any other, and the missing answer shows that."""
        destination, payload = packets.encode(packet, self._lan.own_address)
        with suppress(OSError):
            self._socket.sendto(payload, (self._lan.device, self._protocol, 0, 0, destination))

    def receive(self) -> Iterator[Packet]:
        """The packets that have arrived."""
        for _ in range(_PACKETS_AT_ONCE):
            try:
                data, (_, _, direction, _, sender) = self._socket.recvfrom(256)
            except OSError:  # there are no more, or the device has gone down
                return
            if direction == socket.PACKET_OTHERHOST:  # a promiscuous device also gets these, and those of other VLANs
                continue
            packet = packets.decode_arp(data) if self._protocol == packets.ARP else packets.decode_ndp(data, sender)
            if packet is not None:
                yield packet
