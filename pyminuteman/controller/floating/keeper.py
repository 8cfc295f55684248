"""Keeps this host's floating addresses: it finds their LANs, follows changes of the devices, and runs an election on each LAN.

It starts before the rest of the node, which may take longer than a lease lasts. Until the node tells it more, it only keeps the
leases of the last run, and asks who has the other addresses.
"""

import select
from collections.abc import Callable, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from math import inf
from typing import Final, NoReturn

import trio

from pyminuteman.controller.floating.election import Move, Wishes
from pyminuteman.controller.floating.peers import OFFERED_MAX
from pyminuteman.controller.floating.segment import Segment, in_thread
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.floating import leases
from pyminuteman.host.floating.arp import ARPKeeper, wrong_arp_settings
from pyminuteman.host.floating.changes import AddressChanges
from pyminuteman.host.floating.lan import Device, Lan, all_devices, find_lan, read_device, why_unusable, with_gateway
from pyminuteman.host.floating.leases import DeviceAddress
from pyminuteman.host.journal import Journal
from pyminuteman.host.options import HostSettings

_RENEW_SECONDS: Final = 1.0
_RETRY_SECONDS: Final = 5.0
_SETTINGS_SECONDS: Final = 0.25
"""The kernel gives no notice when an ARP setting is reset, and the holder yields to a standby that answers for a second."""
_NO_SOCKET: Final = (
    "it may not send ARP or NDP ({reason}). Run it as root or with CAP_NET_RAW; for the service, install the drop-in "
    "minuteman.service.d/floating.conf"
)


@dataclass(frozen=True, slots=True)
class _Survey:
    devices: Mapping[int, Device]
    present: list[DeviceAddress]
    lans: Mapping[str, Lan | None]


class LanKeeper:
    """The floating addresses of one host. ``on_move`` is called when it takes one or lets one go. For use in one trio loop.

    Attributes:
        segments: The elections that run.
        used_by_others: The addresses that another program has given to this host.
    """

    def __init__(self, host: HostSettings, journal: Journal, on_move: Callable[[Move, Segment], object]) -> None:
        self.segments: list[Segment] = []
        self.used_by_others: frozenset[str] = frozenset()
        self._on_move = on_move
        self._host = host
        self._arp = ARPKeeper(journal, may_write=host.sysctls)
        self._devices: Mapping[int, Device] = {}
        self._present: list[DeviceAddress] = []
        self._unusable: dict[str, str] = {}
        self._arp_faults: dict[str, str] = {}
        """By device."""
        self._error = ""
        self._wishes: dict[Segment, Wishes] = {}
        self._may_take: frozenset[str] = frozenset()
        self._asleep = trio.CancelScope()
        self._has_news = False
        self._survey_at = self._renew_at = self._settings_at = self._all_settings_at = -inf

    def segment_of(self, address: str) -> Segment | None:
        return next((segment for segment in self.segments if address in segment.addresses), None)

    def fault_of(self, address: str) -> str:
        """Why this host cannot hold an address, with the fix; empty if it can."""
        segment = self.segment_of(address)
        if segment is None:
            return self._unusable.get(address, self._error)
        return segment.error or self._arp_fault_of(segment)

    def _arp_fault_of(self, segment: Segment) -> str:
        return self._arp_faults.get(segment.lan.device, "") if segment.is_ipv4 else ""

    def macs_of(self, segment: Segment) -> tuple[bytes, ...]:
        """The MAC addresses with which this host could answer on a LAN, the most likely first."""
        others = sorted(self._devices.values(), key=lambda device: (device.kind == "veth", device.index))
        return tuple(dict.fromkeys([segment.lan.mac, *(device.mac for device in others if device.may_answer)]))

    def senders_of(self, segment: Segment) -> tuple[bytes, ...]:
        """The MAC addresses from which this host may send on a LAN. Some modes of a bond use those of its ports."""
        bonds = {index for index, device in self._devices.items() if device.kind == "bond"}
        ports = (device.mac for device in self._devices.values() if device.master in bonds)
        return tuple(dict.fromkeys([segment.lan.mac, *ports]))[:OFFERED_MAX]

    def addresses_of(self, segment: Segment) -> tuple[str, ...]:
        """This host's own addresses in the subnet of a LAN."""
        near = (assigned for assigned in self._present if assigned.index == segment.lan.index and not assigned.is_lease)
        return tuple(assigned.address for assigned in near if any(map(assigned.is_subnet_of, segment.addresses)))[:OFFERED_MAX]

    def mtu_of(self, segment: Segment) -> int:
        return self._devices[segment.lan.index].mtu

    def wish(self, wishes: dict[Segment, Wishes], may_take: frozenset[str]) -> None:
        """Take in what the node knows. ``may_take`` are the addresses at which the packet filter guards this host's ports."""
        if (wishes, may_take) != (self._wishes, self._may_take):
            self._wishes, self._may_take = wishes, may_take
            self._has_news = True
            self._asleep.cancel()

    def release_at_once(self) -> None:
        """End all leases without a checkpoint, for a node that is being cancelled."""
        for segment in self.segments:
            for address in segment.election.held:
                with suppress(OSError):  # it ends by itself
                    leases.release(address, segment.lan.index)

    # The loop

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> NoReturn:
        """Run until cancelled. The leases stay then, so that a restart moves no address."""
        with closing(AddressChanges(self._host.floating)) as changes, select.epoll() as sockets:
            sockets.register(changes, select.EPOLLIN)
            try:
                await self._turn(changes)
                task_status.started()
                while True:
                    await self._sleep(sockets)
                    await self._turn(changes)
            finally:
                for segment in self.segments:
                    segment.wire.close()

    async def _sleep(self, sockets: select.epoll) -> None:
        for segment in self.segments:
            with suppress(FileExistsError):  # a socket stays registered until it is closed
                sockets.register(segment.wire, select.EPOLLIN)
        due = min([self._renew_at, self._survey_at, *(segment.election.due for segment in self.segments)])
        with trio.move_on_at(-inf if self._has_news else due) as self._asleep:
            await trio.lowlevel.wait_readable(sockets)

    async def _turn(self, changes: AddressChanges) -> None:
        now = trio.current_time()
        is_renewal = now >= self._renew_at
        if is_renewal:
            self._renew_at = now + _RENEW_SECONDS
        self._receive()  # first, because a contender's announcement decides whether a deleted lease is put back
        try:
            if is_renewal:
                await self._follow_links()
            # Just before the renewal, so that a lease that has ended meanwhile is not renewed.
            if changes.have_arrived([segment.lan.index for segment in self.segments]) or now >= self._survey_at:
                self._survey_at = now + _RETRY_SECONDS
                await self._follow_survey(await in_thread(self._survey))
            if now >= self._settings_at:
                self._settings_at = now + _SETTINGS_SECONDS
                await self._keep_arp_settings(now)
        except (OSError, HostSetupError) as error:
            self._error = f"its devices cannot be read ({error})"
        self._has_news = False
        for segment in self.segments:
            self._receive()  # an answer may have arrived while a thread was waiting for the kernel
            may_take = frozenset() if self._arp_fault_of(segment) else self._may_take
            segment.wish(self._wishes.get(segment, Wishes()), may_take=may_take, forbidden=self.used_by_others)
            await segment.step(renew=is_renewal)
            self._report_moves(segment)

    def _receive(self) -> None:
        for segment in self.segments:
            segment.receive(self._is_own)

    def _is_own(self, mac: bytes) -> bool:
        return any(device.mac == mac for device in self._devices.values())

    def _report_moves(self, segment: Segment) -> None:
        while segment.election.moves:
            self._on_move(segment.election.moves.pop(0), segment)

    # Devices and addresses

    async def _follow_links(self) -> None:
        """Read what the kernel gives no notice of: the packets that have arrived, and the gateway."""
        if not self.segments:
            return
        lans = [segment.lan for segment in self.segments]
        found = await in_thread(lambda: [(read_device(lan.index), with_gateway(lan)) for lan in lans])
        for segment, (device, lan) in zip(self.segments, found, strict=True):
            if device is not None:
                segment.follow_device(device)
            if lan != segment.lan and segment.is_attached:
                self._survey_at = -inf

    def _survey(self) -> _Survey:
        devices = {device.index: device for device in all_devices()}
        present = leases.read_addresses(self._host.device)
        return _Survey(devices, present, {address: find_lan(address, present, devices) for address in self._host.floating})

    async def _follow_survey(self, survey: _Survey) -> None:
        if _answering(survey.devices) != _answering(self._devices):
            self._settings_at = self._all_settings_at = -inf
        self._devices, self._present, self._error = survey.devices, survey.present, ""
        self.used_by_others = leases.used_by_others(survey.present, self._host.floating)
        leased = leases.leases_among(survey.present, self._host.floating)
        before, self.segments = self.segments, []
        for lan, addresses in self._group(survey, before):
            own = frozenset(lease.address for lease in leased if lease.index == lan.index) & addresses
            try:
                segment = self._segment_for(lan, addresses, own, before)
            except OSError as error:
                self._unusable |= dict.fromkeys(addresses, _NO_SOCKET.format(reason=error.strerror))
                continue
            segment.is_attached = all(survey.lans[address] is not None for address in addresses)
            segment.follow_device(survey.devices[lan.index])
            self.segments.append(segment)
        for segment in set(before) - set(self.segments):
            segment.wire.close()
        for held in leased:
            owner = self.segment_of(held.address)
            if owner is None or owner.lan.index != held.index:
                with suppress(OSError):  # it ends by itself
                    await in_thread(leases.release, held.address, held.index)
        if not self._unusable:
            self._survey_at = inf

    def _group(self, survey: _Survey, before: list[Segment]) -> list[tuple[Lan, frozenset[str]]]:
        """The usable addresses, by device and family."""
        self._unusable = {}
        groups: dict[tuple[int, bool], tuple[Lan, frozenset[str]]] = {}
        for address in self._host.floating:
            # A device that has lost its own address keeps its election, which remembers what it held.
            last = (segment.lan for segment in before if address in segment.addresses and segment.lan.index in survey.devices)
            lan = survey.lans[address] or next(last, None)
            if reason := why_unusable(address, lan, survey.present):
                self._unusable[address] = reason
                continue
            assert lan is not None  # it would be unusable
            first, others = groups.get((lan.index, ":" in address), (lan, frozenset()))
            groups[lan.index, ":" in address] = first, others | {address}
        return list(groups.values())

    def _segment_for(self, lan: Lan, addresses: frozenset[str], leased: frozenset[str], before: list[Segment]) -> Segment:
        """The segment that has run these addresses on this device, or a new one. Raises OSError without a socket."""
        for segment in before:
            if (segment.lan.index, segment.addresses) == (lan.index, addresses):
                segment.follow_lan(lan)
                segment.follow_leases(leased)
                return segment
        self._settings_at = self._all_settings_at = -inf
        return Segment(lan, addresses, leased, self._host.floating_wait_seconds)

    async def _keep_arp_settings(self, now: float) -> None:
        """The LANs' devices are looked at often. The others are many, and are looked at when one is new, and now and then."""
        lans = {segment.lan.device for segment in self.segments if segment.is_ipv4}
        if lans and now >= self._all_settings_at:
            self._all_settings_at = now + _RETRY_SECONDS
        elif not any(map(wrong_arp_settings, lans)):
            self._arp_faults = {}
            return
        self._arp_faults = await in_thread(self._arp.keep, list(self._devices.values()), lans)


def _answering(devices: Mapping[int, Device]) -> set[int]:
    return {index for index, device in devices.items() if device.may_answer}
