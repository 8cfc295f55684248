"""A machine on the LAN that keeps asking by ARP who has some addresses. It believes neither our status nor keepalived's."""

import contextlib
import socket
import struct
from collections.abc import Sequence
from multiprocessing.connection import Connection
from time import perf_counter

from benchmarks.failures.tally import Round

_ROUND_SECONDS = 0.2
_ETH_P_ARP, _ETH_P_IP, _ETHERNET = 0x0806, 0x0800, 1
_REQUEST, _REPLY = 1, 2
_ARP = struct.Struct("!HHBBH6s4s6s4s")  # RFC 826
_BROADCAST = b"\xff" * 6


def observe(own_address: str, addresses: Sequence[str], control: Connection) -> None:
    """Ask until `control` can be read, and then send back the rounds of each address."""
    rounds: dict[str, list[Round]] = {address: [] for address in addresses}
    with socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as link:
        link.bind(("eth0", _ETH_P_ARP))
        sender = link.getsockname()[4], socket.inet_aton(own_address)
        is_over = False
        while not is_over:
            for address in addresses:
                rounds[address].append(Round(perf_counter(), set()))
                question = _ARP.pack(_ETHERNET, _ETH_P_IP, 6, 4, _REQUEST, *sender, bytes(6), socket.inet_aton(address))
                link.sendto(question, ("eth0", _ETH_P_ARP, 0, 0, _BROADCAST))
            is_over = control.poll(_ROUND_SECONDS)
            for address, mac in _answers(link):
                if address in rounds:
                    rounds[address][-1].macs.add(mac)
    control.send(rounds)


def _answers(link: socket.socket) -> list[tuple[str, str]]:
    """The addresses and MAC addresses in the replies that have arrived. Announcements are broadcasts, and do not count."""
    answers = []
    with contextlib.suppress(BlockingIOError):
        while True:
            packet, (_, _, kind, _, _) = link.recvfrom(_ARP.size)
            *_, operation, mac, address, _, _ = _ARP.unpack(packet)
            if operation == _REPLY and kind == socket.PACKET_HOST:
                answers.append((socket.inet_ntoa(address), mac.hex(":")))
    return answers
