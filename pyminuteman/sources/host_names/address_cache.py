"""Looks up the host names that sources meet, with the system's resolver, and keeps their addresses.

1. Names that are kept fresh are looked up again after 5 to 20 s, depending on their number, but at most 50 in a second. A
   source that waits for its lookups repeats them after 25 s, and 5 s after a failure. The resolver does not tell an answer's
   time to live.
2. A failed lookup keeps the previous addresses, whatever the reason for it.
3. The order of an answer changes nothing, because name servers rotate it.
4. A source that needs one address gets the lowest, IPv4 first, and keeps it for as long as the name has it.
"""

import socket
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Final, NamedTuple

import trio

from pyminuteman.addresses import WILDCARDS, format_address, parse_address

REFRESH_SECONDS: Final = 25.0
RETRY_SECONDS: Final = 5.0
_FOLLOW_SECONDS: Final = 5.0
_FOLLOW_MAX_SECONDS: Final = 20.0
_FOLLOW_SECONDS_PER_NAME: Final = 0.2
"""A lookup is two queries, so this makes 600 in a minute. By default, Pi-hole refuses a client that sends more than 1,000."""
_FOLLOW_GAP_SECONDS: Final = 0.02
_REVIEW_SECONDS: Final = 0.5
"""The shortest pause between two searches for due names, because each goes through all names."""
_PATIENCE_SECONDS: Final = 7.0
"""A lookup is reported as failing after this long. The C library asks its second name server after 5 s: see resolv.conf(5)."""
_LOOKUP_MAX_SECONDS: Final = 120.0
"""Until then a late answer still counts, because each search domain can add a timeout."""
_BATCH_SECONDS: Final = 0.05
_NAMES_MAX: Final = 100_000
_THREADS: Final = 256
"""So many names can fall silent at once before another one has to wait."""
_THREADS_OF_FAILING: Final = 32
_GAP_SECONDS: Final = 0.001
"""Lookups begin one after the other, so that quick ones need few threads, and do not flood the name server."""
_SILENT: Final = "the name server does not answer"

_Interpret = Callable[[str, Sequence[str]], Sequence[str]]


class Answer(NamedTuple):
    """The last addresses that a name had, why its latest lookup failed, and whether its first lookup is still running."""

    addresses: tuple[str, ...] = ()
    failure: str = ""
    is_pending: bool = False


@dataclass(slots=True)
class _Name:
    answer: Answer
    chosen: str | None = None
    due: float = -inf
    """When to look it up. It is infinite during a lookup."""


class HostAddresses:
    """A cache of resolved host names. ``deadline_seconds`` limits each call of :meth:`look_up` as a whole.

    ``interpret`` gets a name and the resolver's addresses, and returns those that count.
    """

    def __init__(self, deadline_seconds: float = 5.0, interpret: _Interpret = lambda _name, found: found) -> None:
        self._interpret = interpret
        self._next_turn = -inf
        self._deadline = deadline_seconds
        self._names: dict[str, _Name] = {}
        self._news = trio.Event()
        self._has_changed = False
        # Stuck lookups must not take the threads of the daemon's other work, nor those of the names that resolve.
        self._threads = trio.CapacityLimiter(_THREADS)
        self._threads_of_failing = trio.CapacityLimiter(_THREADS_OF_FAILING)

    def want(self, names: Iterable[str], saved: Callable[[str], tuple[str, ...]] = lambda _name: ()) -> None:
        """Set the names to keep, and forget all others. A new name begins with the addresses that ``saved`` returns."""
        wanted = sorted(set(names))[:_NAMES_MAX]
        self._names = {name: self._names.get(name) or _Name(Answer(saved(name), is_pending=True)) for name in wanted}
        self._news.set()

    def answer(self, name: str) -> Answer:
        """What is known of a wanted name."""
        if name not in self._names:
            return Answer(failure=f"one source may have at most {_NAMES_MAX} names")
        return self._names[name].answer

    async def look_up(self, names: Iterable[str]) -> dict[str, str]:
        """Set the names, wait for the lookups that are due, and return one address for each name that has any."""
        self.want(names)
        with trio.move_on_after(self._deadline):
            async with trio.open_nursery() as nursery:
                for count, (name, known) in enumerate(self._take_due()):
                    begin = trio.current_time() + count * _GAP_SECONDS
                    nursery.start_soon(self._look_up, name, known, begin, REFRESH_SECONDS, RETRY_SECONDS)
        return {name: known.chosen for name, known in self._names.items() if known.chosen is not None}

    async def keep_fresh(self, changed: Callable[[], object]) -> None:
        """Look the wanted names up whenever they are due, until cancelled. Call ``changed`` when an answer has changed."""
        async with trio.open_nursery() as nursery:
            while True:
                self._news = trio.Event()
                self._start_in_turn(nursery)
                await trio.sleep(_BATCH_SECONDS)  # many answers then make one change
                if self._has_changed:
                    self._has_changed = False
                    changed()
                with trio.move_on_after(self._pause()):
                    await self._news.wait()

    def _pause(self) -> float:
        if not self._names:
            return inf
        until_due = min(known.due for known in self._names.values()) - trio.current_time()
        return min(max(until_due, _REVIEW_SECONDS), _FOLLOW_SECONDS)

    def _take_due(self) -> list[tuple[str, _Name]]:
        now = trio.current_time()
        due = [(name, known) for name, known in self._names.items() if known.due <= now]
        for _, known in due:
            known.due = inf
        return due

    def _start_in_turn(self, nursery: trio.Nursery) -> None:
        now = trio.current_time()
        period = min(max(len(self._names) * _FOLLOW_SECONDS_PER_NAME, _FOLLOW_SECONDS), _FOLLOW_MAX_SECONDS)
        for count, (name, known) in enumerate(self._take_due()):
            if known.answer.is_pending:  # a VIP waits for it, so it does not queue behind the repeated ones
                begin, again = now + count * _GAP_SECONDS, _FOLLOW_SECONDS
            else:
                begin, again = max(now, self._next_turn), period
                self._next_turn = begin + _FOLLOW_GAP_SECONDS
            nursery.start_soon(self._look_up, name, known, begin, again, again)  # failing names cause queries too

    async def _look_up(self, name: str, known: _Name, began: float, again_seconds: float, retry_seconds: float) -> None:
        before = known.answer.addresses
        threads = self._threads_of_failing if known.answer.failure else self._threads
        answer = Answer(before, _SILENT)
        try:
            await trio.sleep_until(began)
            async with trio.open_nursery() as nursery:
                nursery.cancel_scope.deadline = began + _LOOKUP_MAX_SECONDS
                nursery.start_soon(self._report_silence, known)
                answer = await _ask(name, before, threads, self._interpret)
                nursery.cancel_scope.cancel()
        finally:
            known.due = trio.current_time() + retry_seconds if answer.failure else began + again_seconds
            self._note(known, answer)

    async def _report_silence(self, known: _Name) -> None:
        await trio.sleep(_PATIENCE_SECONDS)
        if not known.answer.failure:
            self._note(known, Answer(known.answer.addresses, _SILENT))

    def _note(self, known: _Name, answer: Answer) -> None:
        if answer != known.answer:
            self._has_changed = True
            self._news.set()
        known.answer = answer
        if answer.addresses and known.chosen not in answer.addresses:  # otherwise it stays, because it has connections
            known.chosen = answer.addresses[0]


async def _ask(name: str, before: tuple[str, ...], threads: trio.CapacityLimiter, interpret: _Interpret) -> Answer:
    """Look up a name whose addresses were ``before``."""
    try:
        found = await resolve(name, socket.AF_UNSPEC, threads)
    except (OSError, UnicodeError) as error:
        return Answer(before, getattr(error, "strerror", None) or str(error))
    failure = ""
    # getaddrinfo(3) succeeds if the query of either family does, so a family that is missing may only have failed.
    for family in _families(before) - _families(_usable(found)):
        try:
            found += await resolve(name, family, threads)
        except OSError as error:
            if error.errno == socket.EAI_AGAIN:
                failure = str(error.strerror)
                found += (address for address in before if parse_address(address)[0] == family)
    found = list(interpret(name, found))
    if not _usable(found):
        return Answer(before, f"no server can be at {found[0]}")
    ordered = sorted(set(map(parse_address, _usable(found))))
    return Answer(tuple(format_address(packed) for _, packed in ordered), failure)


def _usable(addresses: Iterable[str]) -> list[str]:
    """Without IPv6's link-local addresses, and without those by which a name server blocks a name."""
    return [address for address in addresses if address not in WILDCARDS and not address.startswith("fe80:")]


def _families(addresses: Collection[str]) -> set[int]:
    return {parse_address(address)[0] for address in addresses}


async def resolve(name: str, family: int, threads: trio.CapacityLimiter) -> list[str]:
    """Ask the system's resolver, or raise OSError."""
    rows = await trio.to_thread.run_sync(
        socket.getaddrinfo, name, None, family, socket.SOCK_STREAM, abandon_on_cancel=True, limiter=threads
    )
    return [str(row[4][0]).partition("%")[0] for row in rows]
