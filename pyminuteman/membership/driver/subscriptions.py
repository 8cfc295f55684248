"""Bounded queues of notifications for subscribers.

The node never waits for a reader. A backlog of notifications is coalesced to the latest state of each member. Multicast packets
cannot be coalesced: the oldest are dropped, and counted.
"""

from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import replace
from math import inf
from typing import Final, Self, TypeVar

import trio

from pyminuteman._util.portal.handles import Handle, WayToLoop, defers_ctrl_c
from pyminuteman.membership.effects import (
    Conflict,
    Delivered,
    EpochTaken,
    LocalStall,
    MemberDown,
    MemberLeft,
    MemberSuspect,
    MemberUnheard,
    MemberUp,
    MemberUpdated,
    Notification,
    PartitionSuspected,
    ViewChanged,
)
from pyminuteman.membership.errors import LocalProtocolError

NOTIFICATIONS_KEPT: Final = 1024
"""Notifications that wait for a reader before they are coalesced."""
PACKETS_KEPT: Final = 4096
"""Multicast packets that wait for a reader before the oldest is dropped, by default. A burst arrives faster than it is read."""
BYTES_KEPT: Final = 256 * 1024 * 1024
"""Their payloads, by default: room for 256 of the largest."""

T_co = TypeVar("T_co", covariant=True)  # mypy would infer an invariant one from the private queue


@defers_ctrl_c
class Inbox(Handle, trio.abc.ReceiveChannel[T_co]):
    """A subscriber's queue. Read it with ``async for`` or :meth:`receive`; close it, or use ``with``, to unsubscribe."""

    def __init__(self, forget: Callable[[Inbox[T_co]], object]) -> None:
        self._items: deque[T_co] = deque()
        self._readers = trio.lowlevel.ParkingLot()
        self._forget = forget
        self._home = WayToLoop()
        self._closed = self._forgotten = False
        self._ended = False

    def __len__(self) -> int:
        return 0 if self._closed else len(self._items)

    def receive_nowait(self) -> T_co:
        """Return the next item without waiting.

        Raises:
            trio.WouldBlock: The queue is empty.
            trio.EndOfChannel: The queue is empty and the membership has ended.
            trio.ClosedResourceError: You closed it.
        """
        self._home.process.check(LocalProtocolError)
        if self._closed:
            raise trio.ClosedResourceError
        if self._items:
            return self._items.popleft()
        if self._ended:
            raise trio.EndOfChannel
        raise trio.WouldBlock

    async def receive(self) -> T_co:
        """Wait for the next item.

        Raises:
            trio.EndOfChannel: The membership has ended, and all was read.
            trio.ClosedResourceError: You closed it.
        """
        self._home.adopt()
        await trio.lowlevel.checkpoint()  # not after the item is taken, where an interrupt would lose it
        while True:
            try:
                return self.receive_nowait()
            except trio.WouldBlock:
                pass
            await self._readers.park()

    def close(self) -> None:
        """Unsubscribe. Any thread or signal handler may call this, any number of times."""
        self._closed = True
        self._home.soon(self._unsubscribe)

    def _unsubscribe(self) -> None:
        if not self._forgotten:
            self._forgotten = True
            self._items.clear()
            self._readers.unpark_all()
            self._forget(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def aclose(self) -> None:
        self.close()
        await trio.lowlevel.checkpoint()

    def end(self) -> None:
        """Signal the end of the channel. Called by the driver."""
        self._ended = True
        self._readers.unpark_all()


@defers_ctrl_c
class PacketInbox(Inbox[Delivered]):
    """A queue of the packets of one topic. ``dropped`` counts those lost because they were not read in time."""

    def __init__(self, forget: Callable[[Inbox[Delivered]], object], size: int | None) -> None:
        """Keep up to ``size`` (1 or more) packets. None stands for the default limits."""
        super().__init__(forget)
        self._size = size or PACKETS_KEPT
        self._free_bytes = BYTES_KEPT if size is None else inf
        self.dropped = 0

    def put(self, packet: Delivered) -> bool:
        """Queue a packet; False if the oldest was dropped to make room. Called by the driver."""
        if self._closed:
            return True
        before = self.dropped
        self._items.append(packet)
        self._free_bytes -= len(packet.payload)
        while len(self._items) > self._size or self._free_bytes < 0:
            self._free_bytes += len(self._items.popleft().payload)
            self.dropped += 1
        self._readers.unpark()
        return self.dropped == before

    def receive_nowait(self) -> Delivered:
        packet = super().receive_nowait()
        self._free_bytes += len(packet.payload)
        return packet


class NotificationInbox(Inbox[Notification]):
    """A queue of membership notifications. ``coalesced`` counts those merged into later ones before they were read."""

    def __init__(self, forget: Callable[[Inbox[Notification]], object], kept: int = NOTIFICATIONS_KEPT) -> None:
        """Coalesce when more than ``kept`` (1 or more) notifications are queued."""
        super().__init__(forget)
        self._kept = self._limit = kept
        self.coalesced = 0

    def put(self, notification: Notification) -> None:
        """Queue a notification. Called by the driver."""
        self._items.append(notification)
        if len(self._items) > self._limit:
            before = len(self._items)
            self._items = coalesce(self._items)
            self.coalesced += before - len(self._items)
            # With more members than the limit, wait for the queue to double, or every put would cost a full pass.
            self._limit = max(self._kept, 2 * len(self._items))
        self._readers.unpark()


def coalesce(notifications: deque[Notification]) -> deque[Notification]:
    """Keep the latest notification per member, and per type for the rest, ordered by last update."""
    latest: dict[Hashable, Notification] = {}
    for notification in notifications:
        key = _coalescing_key(notification)
        earlier = latest.pop(key, None)
        latest[key] = notification if earlier is None else _merge(earlier, notification)
    return deque(latest.values())


def _coalescing_key(notification: Notification) -> Hashable:
    match notification:
        case MemberUp() | MemberSuspect() | MemberUnheard() | MemberDown() | MemberLeft() | MemberUpdated():
            return notification.record.id
        case Conflict():
            return Conflict, notification.record.id, notification.other.id
        case Delivered():
            return notification.id
        case ViewChanged() | PartitionSuspected() | LocalStall() | EpochTaken():
            return type(notification).__name__


def _merge(earlier: Notification, later: Notification) -> Notification:
    match earlier, later:
        case LocalStall(), LocalStall():
            return LocalStall(earlier.seconds + later.seconds)
        case MemberUpdated(), MemberUpdated():
            return replace(later, previous=earlier.previous)
        case ((MemberUp() | MemberSuspect() | MemberUnheard() | MemberDown() | MemberLeft()), MemberUpdated()):
            return replace(earlier, record=later.record)  # keep the unread status change
    return later
