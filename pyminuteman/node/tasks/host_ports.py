"""Decides which ports of ``host.ports`` are open. The desired table makes each of them one more service of its VIP.

IPVS would take a port's connections away from any program. So a port is open only while this node has a socket bound to it.
That fails if another program came first, and tells one that comes later that the port is taken.
"""

import logging
import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack
from errno import EACCES, EADDRINUSE, EADDRNOTAVAIL
from itertools import islice
from typing import Final, NoReturn

import trio

from pyminuteman._system.local_addresses import is_assigned
from pyminuteman.addresses import IPV6, WILDCARDS, format_endpoint
from pyminuteman.config.host_ports import why_refused
from pyminuteman.config.settings import Configuration
from pyminuteman.controller.loop import NodeRunner
from pyminuteman.host.floating.forwarding import MAKES_A_ROUTER, PORTS_HANG, why_not_forwarding
from pyminuteman.host.ports import PortEntry
from pyminuteman.ipvs import Protocol, ServiceKey
from pyminuteman.parsing.fields import closest
from pyminuteman.vips.model import BackendKey, VIPKey

_RETRY_SECONDS: Final = 1.0
_COMPARED_MAX: Final = 200
_FINISH_SECONDS: Final = 20.0
"""The time that open connections get when the node leaves. With its other steps, that fits the 90 s that ``leave`` waits."""
_REMOVE_SECONDS: Final = 10.0
_BIND_ERRORS: Final[Mapping[int | None, str]] = {
    EADDRINUSE: "another program has that port. Stop it, or choose another port",
    EADDRNOTAVAIL: "this host does not have that address. Write one that 'ip address' shows",
    EACCES: "the daemon needs CAP_NET_BIND_SERVICE for a port below 1024",
}
_log = logging.getLogger("pyminuteman.daemon")


class HostPorts:
    """The host ports of one node. ``config`` returns the configuration as it is since the last reload."""

    def __init__(self, runner: NodeRunner, config: Callable[[], Configuration]) -> None:
        self._runner, self._config = runner, config
        self._table = runner.parts.builder.table
        self._sockets: dict[ServiceKey, socket.socket] = {}
        self._open: dict[ServiceKey, VIPKey] = {}
        self._refused: dict[ServiceKey, str] = {}
        self._bind_failed = trio.Event()
        self._is_leaving = False

    def reserve(self) -> Mapping[ServiceKey, VIPKey]:
        """Bind the ports that may be open now, release the others, and return the former. It does not block."""
        config = self._config()
        self._open, self._refused = {}, {}
        for entry in () if self._is_leaving else config.host.ports:
            address, port, vip = PortEntry.parse(*entry)
            key = ServiceKey(vip.protocol, address or self._own_address(), port)
            if reason := why_refused(config, key.address, port, vip) or self._conflict(key, vip) or self._bind(key):
                self._refused[key] = f"does not lead to {vip}: {reason}"
            else:
                self._open[key] = vip
        for key in self._sockets.keys() - self._open.keys():
            self._sockets.pop(key).close()
        return self._open

    async def run(self) -> NoReturn:
        """Open a port as soon as its address has come, or another program has released it."""
        while True:
            await self._bind_failed.wait()
            await trio.sleep(_RETRY_SECONDS)
            self._bind_failed, before = trio.Event(), self._open
            if self.reserve() != before:
                self._runner.wake()

    async def give_back(self) -> None:
        """Close all ports for good, so that other programs can serve them. The control loop must still run."""
        controller, reconciler = self._runner.controller, self._runner.reconcilers[""]
        # They are drained first, because only a drained port refuses all new clients at once.
        controller.gives_ports_back = True
        self._runner.wake()
        with trio.move_on_after(_FINISH_SECONDS):
            while self._open:
                ports = await reconciler.statistics_for_drains(dict.fromkeys(self._runner.state.host_ports))
                if not controller.are_ports_in_use([ports or {}]):
                    break
                await trio.sleep(_RETRY_SECONDS)
        self._is_leaving = True
        self._runner.wake()
        with trio.move_on_after(_REMOVE_SECONDS):
            await reconciler.wait_ports_gone()
            return
        _log.warning("the kernel still has ports of host.ports. 'minuteman doctor --undo' gives them back")

    def close(self) -> None:
        for sock in self._sockets.values():
            sock.close()

    def problems(self) -> Iterator[tuple[str, str]]:
        faults, state = dict(self._refused), self._runner.state
        for key, vip in state.host_ports.items():
            resolution = state.resolutions.get(vip)
            if not is_assigned(key.address):  # it stays open, so that its connections outlast a short absence
                faults[key] = "is at an address that this host no longer has. Restore the address, or remove the entry"
            elif resolution is None:
                faults[key] = f"leads to {vip}, but there is no such VIP. {_how_to_write(vip, state.resolutions)}"
            elif resolution.services and key not in resolution.host_ports:
                faults[key] = f"leads to {vip}, which has no backend of that address family. Write an address of the other"
        for key, fault in faults.items():
            yield "host", f"host.ports: {format_endpoint(key.address, key.port)} {fault}"
        for reason in sorted({why_not_forwarding(key.address) for key in self._open} - {""}):
            cause, _, fix = reason.partition(". ")
            yield "host", f"{PORTS_HANG}: {cause}. {MAKES_A_ROUTER}. {fix}"

    def _own_address(self) -> str:
        """The bound address comes first, because the advertised one may be that of a NAT gateway."""
        bound = self._config().node.bind.address
        return self._runner.membership.me.endpoint.address if bound in WILDCARDS else bound

    def _conflict(self, key: ServiceKey, vip: VIPKey) -> str:
        if key in self._open:
            return "the port is listed twice. Remove one entry"
        if vip in self._table.routed:
            return "that VIP forwards by route or tunnel, which cannot change a packet's address. Let it masquerade"
        if VIPKey(vip.protocol, key.address, key.port) in self._table.vips:
            return "the port is a VIP itself. Choose another port"
        # The backend may not run yet, and must be able to listen when it starts.
        if any(other.protocol is vip.protocol for other in self._table.vips_with(BackendKey(key.address, key.port))):
            return "the port is listed as a backend. Choose another port"
        return ""

    def _bind(self, key: ServiceKey) -> str:
        """Return why the port cannot be had, if so."""
        try:
            if key not in self._sockets:
                self._sockets[key] = _bound_socket(key)
        except OSError as error:
            self._bind_failed.set()
            return _BIND_ERRORS.get(error.errno, str(error))
        return ""


def _how_to_write(missing: VIPKey, vips: Iterable[VIPKey]) -> str:
    advice = "Write it as 'minuteman vips list' does"
    # Only similar VIPs are compared, because each status asks, and there may be thousands.
    similar = (str(vip) for vip in vips if vip.host == missing.host or vip.port == missing.port)
    if close := closest(str(missing), list(islice(similar, _COMPARED_MAX))):
        return f"{advice}; did you mean {close}?"
    return advice


def _bound_socket(key: ServiceKey) -> socket.socket:
    """A socket that takes no traffic, so that clients are refused while IPVS lacks the service."""
    is_tcp = key.protocol is Protocol.TCP
    family = socket.AF_INET6 if key.family == IPV6 else socket.AF_INET
    with ExitStack() as on_error:
        sock = on_error.enter_context(socket.socket(family, socket.SOCK_STREAM if is_tcp else socket.SOCK_DGRAM))
        if not is_assigned(key.address):  # with ip_nonlocal_bind, as is usual beside HAProxy, any address can be bound
            raise OSError(EADDRNOTAVAIL, key.address)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, is_tcp)  # a proxy that has just stopped leaves TIME_WAIT
        sock.bind((key.address, key.port))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)  # or a later server could listen: see socket(7)
        if not is_tcp:
            sock.connect((key.address, key.port))  # it now receives only from itself: see connect(2)
        on_error.pop_all()
    return sock
