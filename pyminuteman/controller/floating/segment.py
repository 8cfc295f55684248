"""Carries out the election for the floating addresses of one family on one device: its packets and its leases."""

from collections.abc import Callable, Collection
from dataclasses import replace
from math import inf
from random import Random
from typing import Final

import trio

from pyminuteman.controller.floating.election import Election, Wishes
from pyminuteman.host.floating import leases
from pyminuteman.host.floating.lan import Device, Lan
from pyminuteman.host.floating.packets import Kind
from pyminuteman.host.floating.wire import Wire

_RETRY_SECONDS: Final = 5.0
"""How long an address is left to other nodes after the kernel has refused its lease."""


async def in_thread[T](work: Callable[..., T], *arguments: object) -> T:
    """Call the kernel in a thread. It avoids the shared threads, which slow name lookups can occupy for a whole lease."""
    return await trio.to_thread.run_sync(work, *arguments, limiter=trio.CapacityLimiter(1))


class Segment:
    """One election, with its socket. For use in one trio task.

    Attributes:
        is_attached: Whether the device has an address of its own in the subnet.
        error: Why the last change of the leases failed; empty if it did not.

    Raises:
        OSError: The socket cannot be opened.
    """

    def __init__(self, lan: Lan, addresses: frozenset[str], leased: Collection[str], wait_seconds: float) -> None:
        now = trio.current_time()
        self.lan, self.addresses = lan, addresses
        self.wire = Wire(lan, addresses)
        self.election = Election(lan.mac, addresses, leased, lan.gateway, Random(), now, wait_seconds)  # noqa: S311 - no secret
        self.is_attached = True
        self.error = ""
        self._leased = frozenset(leased)
        self._renewed_at = now
        self._refused_until = -inf
        self._received: int | None = None

    @property
    def is_ipv4(self) -> bool:
        return ":" not in self.lan.own_address

    def follow_lan(self, lan: Lan) -> None:
        """Follow a change of the device or of the gateway. Raises OSError if a new socket cannot be opened."""
        before, self.lan = self.lan, replace(lan, gateway=lan.gateway or self.lan.gateway)
        if self.lan == before:
            return
        wire, self.wire = self.wire, Wire(self.lan, self.addresses)
        wire.close()
        self.election.link.gateway = self.lan.gateway
        if self.lan.mac != before.mac:
            self.election.change_mac(self.lan.mac, trio.current_time())

    def follow_device(self, device: Device) -> None:
        now = trio.current_time()
        fault = ""
        if not device.has_carrier:
            fault = f"{device.name} has no carrier"
        elif not self.is_attached:
            fault = f"{device.name} has lost its own address in that subnet"
        self.election.note_link(fault, now)
        if self._received is not None and device.received != self._received:
            self.election.link.note_traffic(now)
        self._received = device.received

    def follow_leases(self, leased: frozenset[str]) -> None:
        """Note which leases the device really has. The next step puts back those that a network manager has removed."""
        now = trio.current_time()
        has_expired = now - self._renewed_at > leases.LEASE_SECONDS - 1
        for address in (self._leased - leased) & self.election.held:
            self.election.note_missing(address, has_expired=has_expired, now=now)
        self._leased = leased

    def receive(self, is_own: Callable[[bytes], bool]) -> None:
        now = trio.current_time()
        for packet in self.wire.receive():
            if not is_own(packet.sender):
                self.election.receive(packet, now)

    def wish(self, wishes: Wishes, *, may_take: frozenset[str], forbidden: frozenset[str]) -> None:
        """Pass the node's wishes on. A doubt about an address keeps this node from taking it, but not from keeping it."""
        now, held = trio.current_time(), self.election.held
        if now < self._refused_until:
            may_take = frozenset()
        served = held if wishes.served is None else wishes.served & (held | may_take)
        self.election.wish(replace(wishes, served=served - forbidden), now)
        self.wire.listen_to(wishes.neighbours)

    async def step(self, *, renew: bool) -> None:
        """Do what is due."""
        packets = self.election.step(trio.current_time())
        await self._write_leases(renew=renew)
        for packet in packets:
            if packet.kind is not Kind.ANNOUNCEMENT or packet.address in self._leased:
                self.wire.send(packet)

    async def _write_leases(self, *, renew: bool) -> None:
        """Make the device's leases equal to the addresses that this node holds."""
        held, now = self.election.held, trio.current_time()
        if held == self._leased and not (renew and held):
            return
        try:
            await in_thread(self._write, held)
        except OSError as error:
            self.error = f"the kernel refuses to change the addresses of {self.lan.device} ({error.strerror or error})"
            if not held <= self._leased:
                self._refused_until = now + _RETRY_SECONDS
                self.election.wish(Wishes(served=self._leased), now)
        else:
            self.error, self._renewed_at = "", now

    def _write(self, held: frozenset[str]) -> None:
        gone, self._leased = self._leased - held, self._leased & held  # one that cannot be released ends by itself
        for address in gone:
            leases.release(address, self.lan.index)
        for address in held:
            leases.lease(address, self.lan.index)
            self._leased |= {address}
