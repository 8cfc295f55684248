"""Ends the flows that have kept their client's address, once their server's host no longer sends their replies back.

A flow without its conntrack entry is masqueraded. So a UDP flow goes on, and a TCP client gets the server's reset.
An open TCP connection may still work, since its socket has the mark. So it is ended only if its host is there and does not
answer it, as after a reboot.
"""

from collections.abc import Collection
from contextlib import suppress
from typing import Final, NoReturn

import trio

from pyminuteman.addresses import address_family
from pyminuteman.controller.floating.segment import in_thread
from pyminuteman.health.checks import TCPCheck
from pyminuteman.health.results import Result
from pyminuteman.health.running.attempts import attempt
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.kernel_calls.conntrack import delete_flows, find_flows
from pyminuteman.host.kernel_calls.nfnetlink import Flow
from pyminuteman.host.sysctls import read_sysctl
from pyminuteman.host.way_back.plan import KEPT, MASK
from pyminuteman.ipvs import Protocol

_LOOK_SECONDS: Final = 0.5
_THERE_SECONDS: Final = 2.0
"""A host that was only away for a moment has its way back again within this time."""
_PAUSE_FACTOR: Final = 10
"""A busy holder takes long to list its flows."""
_UNACKNOWLEDGED: Final = "net.netfilter.nf_conntrack_tcp_timeout_unacknowledged"


class LostWays:
    """Those behind these floating addresses. For use in one trio loop."""

    def __init__(self, floating: Collection[str]) -> None:
        self._floating = floating
        self._hosts: set[str] = set()
        """Those that may still have open connections."""
        self._there_since: dict[str, float] = {}
        self._has_work = trio.Event()

    async def follow(self, before: frozenset[str], returning: frozenset[str]) -> None:
        """Take the addresses of the hosts that send replies back, once the packet filter has them."""
        lost = before - returning
        self._hosts = (self._hosts | lost) - returning
        if not lost:
            return
        self._has_work.set()
        with suppress(HostSetupError):  # the sweeper of flows reports a kernel that cannot do it
            for protocol in Protocol:
                unanswered = protocol is not Protocol.UDP
                flows = await in_thread(self._find, protocol, lost, unanswered)
                await in_thread(_delete, flows, unanswered)

    async def run(self) -> NoReturn:
        while True:
            if not self._hosts:
                self._has_work, self._there_since = trio.Event(), {}
                await self._has_work.wait()
            began = trio.current_time()
            try:
                flows = await in_thread(self._find, Protocol.TCP, hosts := frozenset(self._hosts), False)
                took = trio.current_time() - began
                self._hosts -= hosts - {flow.server[0] for flow in flows}
                await self._end_stuck(flows)
            except HostSetupError:  # likewise
                self._hosts.clear()
                continue
            await trio.sleep(max(_LOOK_SECONDS, _PAUSE_FACTOR * took))

    async def _end_stuck(self, flows: list[Flow]) -> None:
        since: dict[str, float] = {}
        for address, port in dict(flow.server for flow in flows).items():
            made = await attempt(TCPCheck(address, port, refusal_passes=True, half_open=True), _LOOK_SECONDS)
            if made.result is Result.PASSED:
                since[address] = self._there_since.get(address, trio.current_time())
        self._there_since = since
        there = {address for address in self._hosts & since.keys() if trio.current_time() - since[address] >= _THERE_SECONDS}
        # Data that awaits its acknowledgement gives an entry this timeout, which each packet renews (nf_conntrack_tcp_packet).
        timeout = int(read_sysctl(_UNACKNOWLEDGED) or 0)
        if stuck := [flow for flow in flows if flow.server[0] in there and timeout / 2 < flow.seconds_left < timeout - 1]:
            await in_thread(_delete, stuck, False)

    def _find(self, protocol: Protocol, hosts: frozenset[str], unanswered: bool) -> list[Flow]:
        def is_lost(flow: Flow) -> bool:
            return flow.mark & MASK == KEPT and flow.server[0] in hosts

        targets = [(address, 0) for address in self._floating]
        families = set(map(address_family, hosts))
        return [flow for family in families for flow in find_flows(family, protocol, is_lost, targets, unanswered=unanswered)]


def _delete(flows: list[Flow], unanswered: bool) -> None:
    delete_flows(flows, unanswered=unanswered)
