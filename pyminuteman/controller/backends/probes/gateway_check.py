"""Finds and asks the gateway that can show that this host's link towards a silent host works."""

import socket
from dataclasses import dataclass

from pyminuteman.addresses import GOSSIP_PORT
from pyminuteman.controller.backends.evidence.probe_records import Gateway
from pyminuteman.controller.neighbours import ask_neighbour
from pyminuteman.health.checks import CheckFailed, TCPCheck
from pyminuteman.host.interfaces import gateways


def gateway_towards(address: str) -> Gateway | None:
    """The gateway on the device that leads to an address. One on another device says nothing about this link."""
    device, router = gateways.next_hop(address)
    if device is None:
        return None
    if router is not None:
        return Gateway(router, device, is_on_the_way=True)
    for family in (socket.AF_INET, socket.AF_INET6):  # both use the same link
        if router := gateways.gateway_of(device, family):
            return Gateway(router, device, is_on_the_way=False)
    return None


@dataclass(frozen=True, slots=True)
class GatewayCheck:
    """A check that passes when a gateway answers a new question for its hardware address or, if none can be put, a SYN."""

    address: str
    device: int

    async def run(self) -> None:
        try:
            await ask_neighbour(self.address, self.device)
        except OSError:  # its entry is static, or the kernel is older than 5.0
            await self._knock()

    async def _knock(self) -> None:
        try:
            await TCPCheck(self.address, GOSSIP_PORT, refusal_passes=True, half_open=True).run()
        except OSError as error:
            raise CheckFailed(f"the gateway {self.address} cannot be asked: {error}") from None
