"""Looks for any sign of life from a host without a daemon, before the open connections to it are cut."""

import os
import socket
import struct
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from errno import ECONNREFUSED, ECONNRESET, EINPROGRESS
from typing import Final, NoReturn

import trio

from pyminuteman._system.forks import close_on_fork
from pyminuteman._util.ticks import wait_for_tick
from pyminuteman.addresses import address_family, parse_address
from pyminuteman.controller.backends.states import BackendStates
from pyminuteman.controller.neighbours import doubt_neighbour
from pyminuteman.health.checks import failure_of
from pyminuteman.ipvs import Protocol, ServiceKey, ServiceStatistics
from pyminuteman.vips.model import BackendKey

Statistics = Mapping[ServiceKey, ServiceStatistics]

_LOOK_SECONDS: Final = 1.0
_TCP_REPAIR: Final = 19
_RECEIVE_ERRORS: Final = {socket.AF_INET: (socket.IPPROTO_IP, 11), socket.AF_INET6: (socket.IPPROTO_IPV6, 25)}
"""IP_RECVERR and IPV6_RECVERR."""
_SENDER_AT: Final = {socket.AF_INET: slice(20, 24), socket.AF_INET6: slice(24, 40)}
"""The address within the sockaddr that follows struct sock_extended_err (SO_EE_OFFENDER in ip(7))."""
_RESET_ON_CLOSE: Final = struct.pack("ii", 1, 0)


@dataclass(frozen=True, slots=True)
class SignOfLife:
    """A check that passes if the host answers a SYN or a bare ACK in any way, even by its firewall's ICMP error.

    A listening socket answers an ACK with a reset, however full its queue is (tcp_rcv_state_process in net/ipv4/tcp_input.c).
    """

    address: str
    port: int
    is_ack: bool
    asks_link: bool = False
    """Whether to have the kernel check its neighbour entry now. It would take up to a minute to report a dead host."""

    async def run(self) -> None:
        if self.asks_link:
            doubt_neighbour(self.address)
        family = socket.AddressFamily(address_family(self.address))
        with close_on_fork(socket.socket(family, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)) as sock:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_ON_CLOSE)
            sock.setsockopt(*_RECEIVE_ERRORS[family], 1)
            await (self._send_ack(sock) if self.is_ack else self._send_syn(sock))
            code = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code not in {0, ECONNREFUSED, ECONNRESET} and not self._has_sent_the_error(sock):
                raise failure_of(OSError(code, os.strerror(code)), self.address, self.port)

    async def _send_syn(self, sock: socket.socket) -> None:
        code = sock.connect_ex((self.address, self.port))
        if code not in {0, EINPROGRESS}:  # nothing was sent, so the fault is this host's
            raise OSError(code, os.strerror(code))
        await trio.lowlevel.wait_writable(sock)

    async def _send_ack(self, sock: socket.socket) -> None:
        """In repair mode a socket connects without a handshake, and leaving that mode sends an ACK (tcp_send_window_probe)."""
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 1)
        sock.connect((self.address, self.port))
        sock.setsockopt(socket.IPPROTO_TCP, _TCP_REPAIR, 0)
        await trio.lowlevel.wait_readable(sock)

    def _has_sent_the_error(self, sock: socket.socket) -> bool:
        try:
            _, notes, _, _ = sock.recvmsg(0, 256, socket.MSG_ERRQUEUE)
        except BlockingIOError:
            return False
        return any(data[_SENDER_AT[sock.family]] == parse_address(self.address)[1] for _, _, data in notes)


class OpenConnections:
    """Finds the failed backends ``with_clients``, and tells the probes which of their hosts still send packets."""

    def __init__(self, states: BackendStates) -> None:
        self.with_clients: frozenset[BackendKey] = frozenset()
        self._states = states
        self._out: frozenset[BackendKey] = frozenset()
        self._without_clients: frozenset[BackendKey] = frozenset()
        """A backend that is out gets no new connections, so the counters need not be read again for these."""
        self._packets: dict[str, int] = {}

    async def watch(self, read: Callable[[list[ServiceKey]], Awaitable[Statistics]], on_news: Callable[[], object]) -> NoReturn:
        """Run until cancelled."""
        while True:
            await wait_for_tick(_LOOK_SECONDS)
            services = self.services_to_read()
            statistics = await read(services) if services else {}
            if self.follow(statistics, trio.current_time()):
                on_news()

    def services_to_read(self) -> list[ServiceKey]:
        """The services with a backend on a host that is in question. A packet for any of them is a sign of life."""
        self._out = self._states.out_without_daemon()
        self._without_clients &= self._out
        hosts = self._hosts()
        if not hosts:
            return []
        table = self._states.table
        vips = [key for key, vip in table.vips.items() if hosts & {backend.address for backend in vip.backends}]
        return [service for key in vips for service in table.service_keys(key)]

    def _hosts(self) -> set[str]:
        return {key.address for key in self._out - self._without_clients}

    def follow(self, statistics: Statistics, now: float) -> bool:
        """Take in the kernel's counters, which are empty if they were not read. Return whether to decide again."""
        hosts = self._hosts()
        with_clients: set[BackendKey] = set()
        packets: dict[str, int] = {}
        for key, service in statistics.items():
            for row, counted in service.destinations.items():
                if row.address not in hosts:
                    continue
                packets[row.address] = packets.get(row.address, 0) + counted.counters.out_packets
                if key.protocol is Protocol.TCP and counted.connections.active:
                    with_clients.add(BackendKey(row.address, row.port))
        with_clients &= self._out
        for address, count in packets.items():
            if count > self._packets.get(address, count):
                self._states.probes.note_packets(address, now)
        self._packets = packets
        if statistics:
            self._without_clients = self._out - with_clients
        before, self.with_clients = self.with_clients, frozenset(with_clients)
        return with_clients != before
