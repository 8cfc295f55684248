"""The connections of outside clients that have left with a floating address.

Their packets no longer pass this host, so IPVS would keep them until its timeout, and so would their servers.

1. A drain does not wait for a masqueraded connection from the LAN while another node has its address.
2. A drained node that has let an address go resets those connections at both ends. After any other move the address may be back
   in a moment, and they may go on.
"""

import logging
from collections.abc import Callable, Collection, Mapping
from functools import cache
from typing import Final

import trio

from pyminuteman.addresses import address_family
from pyminuteman.controller.kernel.reconciler import Reconciler
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.kernel_calls.conntrack import delete_flows, find_flows
from pyminuteman.host.kernel_calls.nfnetlink import Flow, RawEndpoint
from pyminuteman.host.trace.kernel import route_to
from pyminuteman.host.way_back.plan import KEPT, MASK
from pyminuteman.ipvs import Protocol
from pyminuteman.ipvs.connections import Connection

_REMEMBERED_MAX: Final = 100_000
_REMEMBERED_SECONDS: Final = 3 * 3600.0
"""Longer than IPVS keeps a silent connection by default."""
_log = logging.getLogger("pyminuteman.daemon")


class LostConnections:
    """``elsewhere`` has the floating addresses that this host does not hold, each with its device. The caller replaces it."""

    def __init__(self, reconciler: Reconciler) -> None:
        self.elsewhere: Mapping[str, str] = {}
        self._reconciler = reconciler
        self._were_reset: frozenset[tuple[RawEndpoint, RawEndpoint]] = frozenset()
        """By client and VIP. IPVS still has them if the address returns."""
        self._forget_at = 0.0

    def judge(self) -> Callable[[Connection], bool] | None:
        """What tells the lost connections in one search, in any thread. None if there can be none."""
        if trio.current_time() >= self._forget_at:
            self._were_reset = frozenset()
        elsewhere, were_reset, device_to = self.elsewhere, self._were_reset, cache(_device_to)

        def is_lost(connection: Connection) -> bool:
            if ((connection.client, connection.client_port), (connection.virtual, connection.virtual_port)) in were_reset:
                return True
            return connection.virtual in elsewhere and device_to(connection.client) == elsewhere[connection.virtual]

        return is_lost if elsewhere or were_reset else None

    async def reset(self, address: str, device: str) -> None:
        """Reset the connections that have left with an address."""
        served = self._reconciler.served or ()
        targets = [(key.address, key.port) for key in served if key.address == address and key.protocol is Protocol.TCP]
        targets += ((address, 0) for group in self._reconciler.groups if group.key.address == address)
        try:
            flows = await trio.to_thread.run_sync(_forget, address_family(address), targets, device)
        except HostSetupError as error:
            _log.warning("the connections that have left with %s get no reset: %s", address, error)
            return
        ends = [(flow.client, flow.target) for flow in flows]
        self._were_reset = frozenset([*ends, *self._were_reset][:_REMEMBERED_MAX])
        self._forget_at = trio.current_time() + _REMEMBERED_SECONDS
        self._reconciler.reset(
            [
                Connection("TCP", *flow.client, *flow.target, *flow.server, "ESTABLISHED", 0, seen_as=flow.seen_as)
                for flow in flows
            ]
        )


def _device_to(address: str) -> str:
    """It is ``lo`` for this host's own programs, and a bridge for its containers."""
    route = route_to(address)
    return "" if route is None else route.device


def _forget(family: int, targets: Collection[RawEndpoint], device: str) -> list[Flow]:
    """Delete the conntrack entries of the LAN's clients, which would be in the way of the resets."""
    device_to = cache(_device_to)

    def is_lost(flow: Flow) -> bool:
        if flow.server == flow.target:
            return False  # it is routed, and may go on through the new holder
        is_bound_to_us = flow.seen_as != flow.client or flow.mark & MASK == KEPT
        if not is_bound_to_us and device_to(flow.server[0]) == device:
            return False  # so may one whose server sends its replies to a floating gateway
        return device_to(flow.client[0]) == device

    return delete_flows(find_flows(family, Protocol.TCP, is_lost, targets, unanswered=False), unanswered=False)
