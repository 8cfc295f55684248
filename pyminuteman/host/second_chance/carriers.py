"""Sends nudges with no other right than CAP_NET_ADMIN.

A raw socket would need CAP_NET_RAW, and a socket on the VIP's port 80 CAP_NET_BIND_SERVICE. So we send the client a *carrier*:
an ordinary SYN with our mark. A rule queues it, and the listener replaces its content with the nudge (nfqnl_mangle in
``net/netfilter/nfnetlink_queue.c``). The carrier is TCP because newer kernels do not let the protocol of an IPv6 packet change.

Conntrack has seen the carrier as a new connection, and does not look again. So this host's own firewall does not take the nudge
for INVALID, although the client's entry is gone.
"""

import socket
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from struct import pack
from typing import Final

from pyminuteman.addresses import canonical_address
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.sets import RESET_MARK
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.host.second_chance.nudge import Nudge, packet_of
from pyminuteman.host.second_chance.packets import Attempt

UNDER_WAY_MAX: Final = 512
"""As many as the kernel's queue holds. Older ones will not come back."""
_NO_LINGER: Final = pack("ii", 1, 0)


class Carriers:
    """The carriers of one network namespace, which go to the clients' ``port``. No method waits for the network.

    Attributes:
        sent: The nudges that were handed to the kernel.
        lost: Those whose carrier could not be sent, or was not queued.
        error: Why the last carrier could not be sent; empty if it could.
    """

    def __init__(self, port: int, netns: str | None = None) -> None:
        self.sent = 0
        self.lost = 0
        self.error = ""
        self._port = port
        self._netns = netns
        self._under_way: dict[Attempt, Nudge] = {}

    def send(self, nudges: Sequence[Nudge]) -> None:
        """Send a carrier for each nudge."""
        try:
            in_namespace(self._netns, partial(self._send_here, nudges))
        except HostSetupError as error:
            self.lost += len(nudges)
            self.error = error.reason

    def replacement(self, queued: Attempt) -> bytes | None:
        """The packet that replaces a queued one; None if that is no carrier."""
        nudge = self._under_way.pop(queued, None)
        if nudge is None:
            return None
        self.sent += 1
        return packet_of(nudge)

    def _send_here(self, nudges: Sequence[Nudge]) -> None:
        for nudge in nudges:
            try:
                carrier = _send_syn(nudge.client[0], self._port)
            except OSError as error:
                self.lost += 1
                self.error = f"{nudge.client[0]}: {error.strerror}"
                continue
            self.error = ""
            if len(self._under_way) >= UNDER_WAY_MAX:
                del self._under_way[next(iter(self._under_way))]
                self.lost += 1
            self._under_way[carrier] = nudge


def _send_syn(address: str, port: int) -> Attempt:
    """Send one SYN. The kernel chooses its source, so that a rule which masquerades a whole device has nothing to change."""
    with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as sock:
        sock.setblocking(False)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RESET_MARK)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)  # if our rule is missing, somebody may accept it
        with suppress(BlockingIOError):
            sock.connect((address, port))
        source, source_port = sock.getsockname()[:2]
    return Attempt((canonical_address(source), source_port), (address, port))
