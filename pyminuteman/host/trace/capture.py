"""A packet socket that sees the packets of some ports on all devices of a network namespace. See packet(7).

It sees an arriving packet before the firewall does, and a leaving one after the firewall and the search for the neighbour.
"""

import socket
from collections.abc import Collection, Iterator
from typing import Final, NamedTuple

from pyminuteman.addresses import Endpoint, format_address
from pyminuteman.host.kernel_calls.socket_filter import attach_filter

_ALL, _IPV4, _IPV6 = 0x0003, 0x0800, 0x86DD
_BYTES: Final = 160
"""Enough for the longest IP and TCP headers."""
_READ_MAX: Final = 4096
_SYN, _RESET = 0x02, 0x04
_MSS_OPTION: Final = b"\x02\x04"


class Sighting(NamedTuple):
    """A packet that was seen. ``mss`` is the segment size that a SYN announces, and 0 for other packets."""

    device: str
    is_leaving: bool
    source: Endpoint
    destination: Endpoint
    is_reset: bool = False
    mss: int = 0


class Capture:
    """Watches the calling thread's namespace. It needs CAP_NET_RAW, and changes no device."""

    def __init__(self, version: int, protocol: int) -> None:
        self._is_ipv4, self._protocol = version == 4, protocol  # noqa: PLR2004 - IPv4
        self._socket = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK, socket.htons(_ALL))
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 22)
        self.watch(())
        for _ in self.read():  # what came before the filter was there
            pass

    def close(self) -> None:
        self._socket.close()

    def watch(self, ports: Collection[int]) -> None:
        """Let only packets from or to these ports through. The program is classic BPF (Documentation/networking/filter.rst)."""
        load_half, load_byte, load_after_header, if_equal, finish = 0x28, 0x30, 0x48, 0x15, 0x06
        ethertype = 0xFFFFF000  # SKF_AD_OFF + SKF_AD_PROTOCOL
        kind, protocol_at, header = (_IPV4, 9, (0xB1, 0, 0, 0)) if self._is_ipv4 else (_IPV6, 6, (0x01, 0, 0, 40))
        program = [(load_half, 0, 0, ethertype), (if_equal, 1, 0, kind), (finish, 0, 0, 0)]
        program += [(load_byte, 0, 0, protocol_at), (if_equal, 1, 0, self._protocol), (finish, 0, 0, 0), header]
        for port_at in (0, 2):
            program.append((load_after_header, 0, 0, port_at))
            for port in ports:
                program += [(if_equal, 0, 1, port), (finish, 0, 0, _BYTES)]
        program.append((finish, 0, 0, 0))
        attach_filter(self._socket, program)

    def read(self) -> Iterator[Sighting]:
        """The packets since the last call. Of TCP only those that open or reset a connection are returned."""
        for _ in range(_READ_MAX):
            try:
                data, (device, _, direction, *_) = self._socket.recvfrom(_BYTES)
            except BlockingIOError:
                return
            if sighting := self._decode(data, device, is_leaving=direction == socket.PACKET_OUTGOING):
                yield sighting

    def _decode(self, data: bytes, device: str, *, is_leaving: bool) -> Sighting | None:
        try:
            addresses, rest = (data[12:20], data[4 * (data[0] & 15) :]) if self._is_ipv4 else (data[8:40], data[40:])
            half = len(addresses) // 2
            source = Endpoint(format_address(addresses[:half]), int.from_bytes(rest[:2]))
            destination = Endpoint(format_address(addresses[half:]), int.from_bytes(rest[2:4]))
            flags = rest[13] if self._protocol == socket.IPPROTO_TCP else None
        except IndexError, ValueError:
            return None
        if flags is None:
            return Sighting(device, is_leaving, source, destination)
        mss = int.from_bytes(rest[22:24]) if flags & _SYN and rest[20:22] == _MSS_OPTION else 0  # it is sent first
        return Sighting(device, is_leaving, source, destination, bool(flags & _RESET), mss) if flags & (_SYN | _RESET) else None
