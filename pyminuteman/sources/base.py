"""The interface of a source, its status, and what all sources share.

A source never yields a partial state, nor an empty one because of a failure. It keeps its last good state and reports the error
in its :class:`SourceStatus`.
"""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass, field
from random import Random
from typing import Any, Final, Literal, NamedTuple, NoReturn, Protocol, Self

import trio

from pyminuteman._util.event_loop import check_trio
from pyminuteman._util.nurseries import open_background
from pyminuteman.errors import MinutemanError
from pyminuteman.sources.backoff import Backoff
from pyminuteman.vips.model import VIP, BackendKey, VIPKey

_IN_THREAD_BYTES: Final = 256 << 10
"""JSON that takes more than some milliseconds is parsed in a thread, so that health checks and gossip go on."""
RETRY_AFTER_MAX_SECONDS: Final = 600.0
"""Upper limit on a server's ``Retry-After``."""


class SourceError(MinutemanError):
    """A source is unreadable or its data is invalid. Its last good state stays in effect."""


@dataclass(frozen=True, slots=True, order=True)
class SourceProblem:
    """An item that was skipped; the rest of the state still applies.

    Attributes:
        where: The place: a file and key, a task and label.
        reason: What is wrong with it, and what is accepted.
        kind: ``invalid`` for a mistake, ``ignored`` for a file that is no VIP file or is still being written, and
            ``unresolved`` for a host name whose lookup has failed. Such a name keeps the addresses that it had.
    """

    where: str
    reason: str
    kind: Literal["invalid", "ignored", "unresolved"] = field(default="invalid", kw_only=True, compare=False, repr=False)

    def __str__(self) -> str:
        return f"{self.where}: {self.reason}"


class BackendName(NamedTuple):
    """A host name among a VIP's backends, the backends that it has given, and whether its first lookup is still running."""

    vip: VIPKey
    name: str
    backends: tuple[BackendKey, ...]
    is_pending: bool


@dataclass(frozen=True, slots=True)
class SourceState:
    """A source's complete desired state. It replaces the previous one.

    Attributes:
        vips: Sorted by key, without duplicates.
        problems: Skipped items, sorted by location.
        unknown: VIPs with no usable description and no last good one; nodes that serve them carry on. Contains None if the VIP
            cannot be identified: then no VIP that may belong to this source is removed.
        own_ports: This host's published ports as VIPs, while the container engine may not forward them. Local kernel only.
        rivals: Other principals' descriptions of VIPs in ``vips``, best first. A node uses one if its policy refuses the
            winner.
        host_names: Internal. The host names that a file gives to backends.
        warnings: Internal. What is valid in a file and takes effect, but is hardly ever meant.
        known_hosts: Internal. If it is not None, the source cannot tell what runs on other hosts, whose backends then stay.
        holder_wins: Internal. Whether a rival that already has its VIP keeps it. A source forgets that at a restart.
        seniority: Internal. Of two services that as many nodes name for a VIP, the one with the lower number gets it.
        unfinished: Internal. VIPs from a file that is still being written. A node prefers its claims from before its restart.
        awaits_removals: Internal. Whether a later state may bring the removals of the edit that has led to this one.
    """

    vips: tuple[VIP, ...] = ()
    problems: tuple[SourceProblem, ...] = ()
    unknown: frozenset[VIPKey | None] = frozenset()
    own_ports: tuple[VIP, ...] = ()
    rivals: tuple[VIP, ...] = field(default=(), repr=False)
    host_names: tuple[BackendName, ...] = field(default=(), repr=False)
    warnings: tuple[SourceProblem, ...] = field(default=(), repr=False)
    known_hosts: frozenset[str] | None = field(default=None, repr=False)
    holder_wins: bool = field(default=False, repr=False, compare=False, kw_only=True)
    seniority: Mapping[str, int] = field(default_factory=dict, repr=False, compare=False, kw_only=True)
    unfinished: frozenset[VIPKey] = field(default=frozenset(), repr=False, kw_only=True)
    awaits_removals: bool = field(default=False, repr=False, kw_only=True)

    @classmethod
    def of(cls, vips: Iterable[VIP], problems: Iterable[SourceProblem] = (), unknown: Iterable[VIPKey | None] = ()) -> Self:
        """Build a state from VIPs in any order. For a duplicate key the first wins, and the other is reported as a problem."""
        kept: dict[VIPKey, VIP] = {}
        all_problems = list(problems)
        reason = "it is defined twice; the first definition is used"
        all_problems += [SourceProblem(str(vip.key), reason) for vip in vips if kept.setdefault(vip.key, vip) is not vip]
        ordered = sorted(kept.values(), key=lambda vip: vip.key.sort_key)
        problems = tuple(sorted(all_problems))
        return cls(tuple(ordered), problems, frozenset(unknown) - kept.keys())

    @classmethod
    def of_places(
        cls, described: Iterable[tuple[str, VIP]], problems: Iterable[SourceProblem], unknown: Iterable[VIPKey | None]
    ) -> Self:
        """Like :meth:`of`, for pairs of a location (file or key) and a VIP. For a duplicate VIP the first wins."""
        owners: dict[VIPKey, str] = {}
        vips: list[VIP] = []
        all_problems, all_unknown = list(problems), set(unknown)
        for place, vip in described:
            owner = owners.setdefault(vip.key, place)
            if owner == place:
                vips.append(vip)
            else:
                all_unknown.add(None)  # one of the two may be meant for another VIP
                reason = (
                    f"{vip.key} is also defined in {owner}, which takes precedence; "
                    "no VIP is removed until the duplicate is gone"
                )
                all_problems.append(SourceProblem(place, reason))
        return cls.of(vips, all_problems, all_unknown)


def awaits_lookups(state: SourceState | None) -> bool:
    """Whether another state follows within seconds, with the first answers for its host names."""
    return state is not None and any(name.is_pending for name in state.host_names)


def reuse_equal(vips: Iterable[VIP], previous: Iterable[VIP]) -> tuple[VIP, ...]:
    """These VIPs, with the previous object in place of each one that has not changed.

    This is the only comparison of an unchanged VIP's backends. All later steps skip a VIP that is the same object as before.
    """
    reused = list(vips)
    # Many sources keep their objects themselves. Those are set aside first, because even the hash of a key takes time.
    replaced = {id(vip): vip for vip in previous}
    new = [at for at, vip in enumerate(reused) if replaced.pop(id(vip), None) is None]
    before = {vip.key: vip for vip in replaced.values()}
    for at in new:
        old = before.get(reused[at].key)
        if old is not None and old == reused[at]:
            reused[at] = old
    return tuple(reused)


@dataclass(slots=True)
class SourceStatus:
    """A source's current health. Times are seconds on trio's clock; None for never."""

    last_good_at: float | None = None
    failing_since: float | None = None
    failures: int = 0
    """Consecutive failures; 0 when healthy."""
    reason: str = ""
    """The current error; empty when healthy."""
    counters: dict[str, int] = field(default_factory=dict)
    problem: SourceProblem | None = field(default=None, kw_only=True, compare=False, repr=False)
    """The problem of the source's state that ``reason`` repeats, if any."""

    def good(self, now: float) -> None:
        self.last_good_at, self.failing_since, self.failures, self.reason = now, None, 0, ""
        self.problem = None

    def failed(self, now: float, reason: str) -> None:
        self.failing_since = now if self.failing_since is None else self.failing_since
        self.failures += 1
        self.reason = reason
        self.problem = None


class Source(Protocol):
    """A provider of desired states."""

    @property
    def name(self) -> str:
        """The source as the user wrote it, without secrets: ``file:/etc/minuteman/vips.d``."""

    @property
    def status(self) -> SourceStatus:
        """The current health, updated in place."""

    def states(self) -> AbstractAsyncContextManager[AsyncIterator[SourceState]]:
        """Yield the first complete state as soon as it is available, then each one that differs.

        Failures are recorded in :attr:`status` and retried with back-off. Iteration ends with the context.
        """


class LatestState:
    """A one-slot mailbox for the newest unread state. An async iterator for one reader.

    A state equal to the previous one is skipped, and a new state overwrites an unread one.
    """

    def __init__(self) -> None:
        self._delivered: SourceState | None = None
        self._next: SourceState | None = None
        self._readers = trio.lowlevel.ParkingLot()
        self._ended = False
        self.replaced = 0
        """How many states were never read."""

    def put(self, state: SourceState) -> bool:
        """Offer a state; return False if it equals the previous one."""
        waiting = self._next
        if state == (self._delivered if waiting is None else waiting):
            return False
        self.replaced += waiting is not None
        self._next = None if state == self._delivered else state
        self._readers.unpark()
        return True

    def end(self) -> None:
        """End the iteration once the pending state has been read."""
        self._ended = True
        self._readers.unpark_all()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> SourceState:
        await trio.lowlevel.checkpoint_if_cancelled()
        while self._next is None:
            if self._ended:
                raise StopAsyncIteration
            await self._readers.park()
        self._delivered, self._next = self._next, None
        await trio.lowlevel.cancel_shielded_checkpoint()
        return self._delivered


@asynccontextmanager
async def feeding(run: Callable[[LatestState], Awaitable[None]]) -> AsyncIterator[AsyncIterator[SourceState]]:
    """Implement :meth:`Source.states`: run ``run`` in the background until the context exits.

    An exception from the ``with`` block is not wrapped in a group.
    """
    check_trio("a source")
    async with open_background() as nursery:
        latest = LatestState()

        async def feed() -> None:
            await run(latest)
            latest.end()

        nursery.start_soon(feed)
        yield latest


async def poll(
    fetch: Callable[[], Awaitable[SourceState | None]],
    latest: LatestState,
    status: SourceStatus,
    *,
    interval_seconds: float,
    backoff: Backoff,
    random: Random,
) -> NoReturn:
    """Poll forever. Polling sources run this under :func:`feeding`.

    Args:
        fetch: Returns a complete state, or None if unchanged; it enforces its own deadline. A
            :class:`~pyminuteman.errors.MinutemanError` is recorded in ``status`` and retried after the back-off, or after its
            ``retry_after_seconds`` if longer (up to :data:`RETRY_AFTER_MAX_SECONDS`). Other exceptions propagate.
        latest: Receives the states.
        status: Updated in place, including its counters ``fetches``, ``states`` and ``failures``.
        interval_seconds: Pause between fetches, shortened by up to 10 % so that nodes drift apart.
        backoff: The delays after failures.
        random: For the jitter.
    """
    counters = status.counters
    for name in ("fetches", "states", "failures"):
        counters.setdefault(name, 0)
    while True:
        counters["fetches"] += 1
        try:
            state = await fetch()
        except MinutemanError as error:
            counters["failures"] += 1
            status.failed(trio.current_time(), str(error))
            wait = max(retry_after(error), backoff.wait_seconds(status.failures, random))
        else:
            status.good(trio.current_time())
            counters["states"] += state is not None and latest.put(state)
            wait = interval_seconds * random.uniform(0.9, 1.0)
        await trio.sleep(wait)


def retry_after(error: MinutemanError) -> float:
    """The pause in seconds that a server asked for with this error; 0 for none."""
    return min(getattr(error, "retry_after_seconds", None) or 0.0, RETRY_AFTER_MAX_SECONDS)


async def parse_json(body: bytes, where: str) -> Any:
    """Parse JSON, in a thread if it is large; raise SourceError if it is invalid."""
    try:
        if len(body) > _IN_THREAD_BYTES:
            return await trio.to_thread.run_sync(json.loads, body)
        return json.loads(body)
    except (ValueError, RecursionError) as error:
        raise SourceError(f"{where}: the answer is not JSON: {error}") from None
