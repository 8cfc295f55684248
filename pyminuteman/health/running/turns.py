"""Decides which of the checks that are due may start, so that nobody's hanging checks delay another's. Pure.

``csrc/health/pmm_agenda.c`` follows the same rules for the checks over plain TCP. It has places of its own, because any fixed
share would starve one side's slow checks while the other's places stand idle.

1. There are ``concurrency`` places. A check gives up its place when it ends, or after the time that its :class:`Pace` gives.
2. A check that only connects needs no place, and neither does one whose last run timed out. Both do little but wait.
3. A check holds descriptors until it ends. Those whose last run timed out get at most half of them.
4. An owner starts no check while it holds as many descriptors as are still free, so it never gets more than half of them.
5. A program runs at most ``concurrency`` times at once, since a process costs far more than a descriptor.
6. Owners that wait take turns.
7. Of many new checks that need a place in C, at most 1,200 begin in a second.
8. Checks over TLS start together, at multiples of 50 ms.
"""

from collections import OrderedDict
from collections.abc import Hashable, Iterator
from enum import IntEnum, auto
from itertools import count, repeat
from math import floor, inf
from typing import Final, NamedTuple

PLACE_SECONDS: Final = 0.05
"""With 64 places, 1,280 hanging checks can start in a second. Python cannot make many more on one core anyway."""
_MANY_AN_HOUR: Final = 500 * 3600
"""So many checks hold 25 of the 64 places if they are slow, and leave 60,000 entries in conntrack."""
_SHORT_TICK_SECONDS: Final = 0.01
_LONG_TICK_SECONDS: Final = 0.05
_HURRY_SECONDS: Final = 0.4
_WAVE_CHECKS: Final = 600
_WAVE_SECONDS: Final = 0.5
"""By default, the first checks of one wave are spread over this time, and so are their second ones."""
_COMMAND_DESCRIPTORS: Final = 3
_PROBE_DESCRIPTORS: Final = 512
_DESCRIPTORS_MAX: Final = 16_384
"""Enough for 10,000 silent backends. It bounds the memory where the limit of open files is huge."""


def descriptor_budget(open_files_max: int) -> int:
    """How many descriptors checks may hold: half of what the probes leave. A negative limit means that there is none."""
    if open_files_max < 0:
        return _DESCRIPTORS_MAX
    half = (open_files_max - _PROBE_DESCRIPTORS) // 2
    return min(_DESCRIPTORS_MAX, max(half, open_files_max // 4))


class Pace(NamedTuple):
    """How a check in C spares what all checks share."""

    place_seconds: float
    tick_seconds: float
    """The checks of one tick start together. That saves waking up, but a server's program gets them as a bunch."""
    resets: bool
    """Whether it resets a connection that the server has closed. Conntrack then keeps it for 10 s instead of 120 s."""


def pace_of(checks_an_hour: int, *, is_confirmed: bool) -> Pace:
    """The pace of a check in C, if so many are due there."""
    if checks_an_hour <= _MANY_AN_HOUR:
        return Pace(PLACE_SECONDS, _SHORT_TICK_SECONDS, resets=False)
    if not is_confirmed:  # a node's first checks come at a higher rate
        return Pace(PLACE_SECONDS, _SHORT_TICK_SECONDS, resets=True)
    # C can make far more checks than would get a place. These are spread over their interval already.
    return Pace(PLACE_SECONDS * _MANY_AN_HOUR / checks_an_hour, _LONG_TICK_SECONDS, resets=True)


def on_tick(due: float, now: float, timeout_seconds: float) -> float:
    """When a check over TLS starts. Those that start together share the loop's turns and the processor's caches."""
    if due - now < _HURRY_SECONDS:  # the tick would shorten this pause too much
        return due
    if timeout_seconds < _HURRY_SECONDS:  # the others' handshakes would take too much of its time
        return due
    # The time is rounded down, so that a failure is never noticed later than the interval says.
    return floor(due / _LONG_TICK_SECONDS) * _LONG_TICK_SECONDS


def first_delays() -> Iterator[float]:
    """How much later each of many new checks in C begins. A server may have them all, and Python could start no more."""
    for wave in count():  # pragma: no branch - it never ends
        yield from repeat(wave * _WAVE_SECONDS, _WAVE_CHECKS)


def share(budget: int, wanted_by_others: int) -> int:
    """The descriptors for the checks in C, or for those in Python. Each side gets half, and what the other one cannot use.

    The others count twice, because a check that hangs may use only half of its side's share.
    """
    return max(budget // 2, budget - 2 * wanted_by_others)


class Need(IntEnum):
    """What a check needs in order to start."""

    DESCRIPTOR = auto()
    PLACE = auto()
    SPARE_DESCRIPTOR = auto()
    """Its last run timed out."""


class Owner(NamedTuple):
    """Checks that share one queue and one share of the descriptors."""

    name: Hashable
    need: Need
    is_program: bool = False

    @property
    def descriptors(self) -> int:
        """How many each of its checks holds."""
        return _COMMAND_DESCRIPTORS if self.is_program else 1


class Turns[T: Hashable]:
    """The checks that run and those that wait. Times are seconds of a monotonic clock."""

    def __init__(self, concurrency: int, descriptors: int) -> None:
        self.running: dict[T, Owner] = {}
        self.waiting: dict[T, float] = {}
        """Since when each one waits."""
        self._concurrency = concurrency
        self._descriptors = self._free = descriptors
        self._spare = descriptors // 2
        self._places: OrderedDict[T, float] = OrderedDict()
        """When each is given up."""
        self._counts: dict[Owner, int] = {}
        self._queues: dict[Owner, OrderedDict[T, None]] = {}
        self._rounds = OrderedDict((need, OrderedDict[Owner, None]()) for need in Need)
        """The owners that wait. One that has used up its share is left out until one of its checks ends."""

    @property
    def due(self) -> float:
        """When :meth:`take` may find a check even if none ends."""
        times = (self._room_at(next(iter(owners))) for owners in self._rounds.values() if owners)
        return min(times, default=inf)

    def resize(self, descriptors: int) -> None:
        """Change how many descriptors there are. The checks that run keep theirs."""
        self._free += descriptors - self._descriptors
        self._spare += descriptors // 2 - self._descriptors // 2
        self._descriptors = descriptors

    def admit(self, check: T, owner: Owner, now: float) -> bool:
        """Return True if the check may start at once. Otherwise it waits for :meth:`take`."""
        if not self.running and not self.waiting:
            return True
        owners = self._rounds[owner.need]
        is_next = not owners and owner not in self._queues
        if is_next and self._has_share(owner) and self._room_at(owner) <= now:
            return True
        self._queues.setdefault(owner, OrderedDict())[check] = None
        self.waiting[check] = now
        owners.setdefault(owner)
        return False

    def take(self, now: float) -> T | None:
        """Remove and return a waiting check that may start now."""
        for owners in self._rounds.values():
            while owners:
                owner = next(iter(owners))
                if self._room_at(owner) > now:
                    break
                if not self._has_share(owner):
                    del owners[owner]
                    continue
                owners.move_to_end(owner)
                self._rounds.move_to_end(owner.need)
                check = next(iter(self._queues[owner]))
                self.withdraw(check, owner)
                return check
        return None

    def withdraw(self, check: T, owner: Owner) -> None:
        """Remove a check from the queue, if it waits."""
        if self.waiting.pop(check, None) is None:
            return
        queue = self._queues[owner]
        del queue[check]
        if not queue:
            del self._queues[owner]
            self._rounds[owner.need].pop(owner, None)

    def hold(self, check: T, owner: Owner, now: float) -> None:
        """Count a check that was allowed to start, and has not ended at once."""
        self.running[check] = owner
        self._counts[owner] = self._counts.get(owner, 0) + 1
        self._free -= owner.descriptors
        if owner.need is Need.SPARE_DESCRIPTOR:
            self._spare -= owner.descriptors
        if owner.need is Need.PLACE:
            if len(self._places) == self._concurrency:
                self._places.popitem(last=False)  # its time is over, or this check would not have been allowed
            self._places[check] = now + PLACE_SECONDS

    def release(self, check: T) -> None:
        """Give back what a check holds, if anything."""
        owner = self.running.pop(check, None)
        if owner is None:
            return
        self._places.pop(check, None)
        self._free += owner.descriptors
        if owner.need is Need.SPARE_DESCRIPTOR:
            self._spare += owner.descriptors
        self._counts[owner] -= 1
        if not self._counts[owner]:
            del self._counts[owner]
        if owner in self._queues:
            self._rounds[owner.need].setdefault(owner)

    def _has_share(self, owner: Owner) -> bool:
        running = self._counts.get(owner, 0)
        if owner.is_program and running >= self._concurrency:
            return False
        return running * owner.descriptors < self._room(owner)

    def _room(self, owner: Owner) -> int:
        if owner.need is Need.SPARE_DESCRIPTOR:
            return min(self._free, self._spare)
        return self._free

    def _room_at(self, owner: Owner) -> float:
        if self._room(owner) <= 0:  # a command may overdraw by two, or it could wait for ever behind smaller checks
            return inf
        if owner.need is Need.PLACE and len(self._places) == self._concurrency:
            return next(iter(self._places.values()))
        return -inf
