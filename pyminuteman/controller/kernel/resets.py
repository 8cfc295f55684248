"""Resets the connections of backends that were removed, at both ends (:mod:`pyminuteman.host.connections.knocks`).

IPVS only forgets them. A client that is waiting for an answer would hang, and a server would keep the session.

1. There are three rounds of knocks, because a packet may be lost. The second leaves out the clients that have got their reset.
   One may be connecting anew from the same port, and would take a knock for an answer.
2. An end that has answered none gets further rounds, as long as each brings an answer. Before 6.0, Linux answers only 1,000
   knocks a second (``net.ipv4.tcp_challenge_ack_limit``).
3. What is left then is counted and told, by its cause.
4. No later process can find these connections. So an exit waits for the rounds that can help, for ``EXIT_SECONDS`` at most.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Final, NamedTuple

import trio

from pyminuteman._util.nurseries import open_background
from pyminuteman.host.connections.knocks import ANSWER_SECONDS, UNANSWERED, Knocks, knock_at_clients, knock_at_servers
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.netns.namespaces import in_namespace
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.searching.cuts import OPENING
from pyminuteman.vips.model import BackendKey

EXIT_SECONDS: Final = 5.0
"""Long enough for three rounds, and half of the time that Docker gives a container to stop."""
_NOT_TRIED: Final = "this process ended before it saw an answer"
"""The cause until a round has found another."""
_PAUSES_SECONDS: Final = (0.05, 0.6, 2.0)
"""Before each round. IPVS forgets the connections just after their destination, and a client answers only twice a second."""
_FURTHER_PAUSE_SECONDS: Final = 1.0
"""By then the other kernel answers again."""
_LATE_LOOKS: Final = 3
_LOOK_SECONDS: Final = 0.2
"""A pause begins with more looks for answers, because those of distant ends come late."""
_ROUND_TRIP_SECONDS: Final = 0.2
"""The round trip to a distant client."""
_FIRST_ROUND_MAX_SECONDS: Final = 3.0
"""Enough for thousands of clients. A removed VIP keeps its address for this long at most, and refuses new ones."""
_WAITING_MAX: Final = 100_000
_TALLIES_KEPT: Final = 10_000
_CAUSES_TOLD: Final = 3


class Tally(NamedTuple):
    """The connections of one destination that were cut at a time of trio's clock."""

    at: float
    service: ServiceKey
    backend: BackendKey
    connections: int


def _services_of(connections: Iterable[Connection]) -> frozenset[ServiceKey]:
    endpoints = {(connection.virtual, connection.first_port or connection.virtual_port) for connection in connections}
    return frozenset(ServiceKey.tcp(*endpoint) for endpoint in endpoints)


class _End:
    """The clients or the servers of some cut connections. ``missed`` has those that have answered no knock, with the cause."""

    def __init__(self, knock: Callable[[Iterable[Connection]], Knocks], connections: Sequence[Connection]) -> None:
        self.knock = knock
        self.missed = dict.fromkeys(connections, _NOT_TRIED)
        self.reset: set[Connection] = set()
        self._has_progressed = False

    def note(self, knocked: Sequence[Connection], missed: Mapping[Connection, str]) -> None:
        before = len(self.missed)
        for connection in knocked:
            if connection not in missed:
                self.missed.pop(connection, None)
            elif self.missed.get(connection) == _NOT_TRIED:  # a later cause may be our own doing, as when a VIP has gone
                self.missed[connection] = missed[connection]
        self._has_progressed = len(self.missed) < before

    def worth_another_round(self) -> list[Connection]:
        return list(self.missed) if self._has_progressed else []

    def needs_last_round(self) -> bool:
        return _NOT_TRIED in self.missed.values() or bool(self.worth_another_round())

    def explain(self) -> str:
        counts = Counter(self.missed.values())
        causes = [f"{cause} ({count:,})" for cause, count in counts.most_common(_CAUSES_TOLD)]
        return "; ".join([*causes, "and others"] if len(counts) > _CAUSES_TOLD else causes)


class Resets:
    """The resets of one network namespace. ``tell`` hears of the connections that got none."""

    def __init__(
        self, tell: Callable[[str], object], netns: str | None = None, limiter: trio.CapacityLimiter | None = None
    ) -> None:
        self._tell, self._netns, self._limiter = tell, netns, limiter
        self.tallies: deque[Tally] = deque(maxlen=_TALLIES_KEPT)
        self._noted: list[Connection] = []
        self._is_complete = True
        self._waiting: list[Connection] = []
        self._in_progress = 0
        self._first_rounds: dict[trio.Event, frozenset[ServiceKey]] = {}
        """The services of each first round whose clients may still answer."""
        self._wake = trio.Event()
        self._is_ending = trio.Event()
        self._scopes: set[trio.CancelScope] = set()
        """Those of the rounds that are under way. Only their deadline ends them."""

    def note(self, connections: Sequence[Connection], is_complete: bool) -> None:
        """Note connections that are about to be cut. The thread of a sync calls this, and never during :meth:`send`."""
        self._noted += connections
        self._is_complete &= is_complete

    def send(self) -> None:
        """Reset the noted connections soon, now that they are cut."""
        connections, self._noted = self._noted, []
        if not self._is_complete:
            self._is_complete = True
            self._tell(
                "some connections that were cut may get no reset, because the kernel's list of them was not read in time"
            )
        opened = (connection for connection in connections if connection.state not in OPENING)
        counts = Counter(
            (row.virtual, row.first_port or row.virtual_port, row.destination, row.first_port or row.destination_port)
            for row in opened
        )
        for (virtual, virtual_port, address, port), count in counts.items():
            self.tallies.append(
                Tally(trio.current_time(), ServiceKey.tcp(virtual, virtual_port), BackendKey(address, port), count)
            )
        self.reset(connections)

    def reset(self, connections: list[Connection]) -> None:
        """Reset connections that are cut already."""
        room = _WAITING_MAX - self._in_progress - len(self._waiting)
        if len(connections) > room:
            self._tell(f"{len(connections) - room:,} connections that were cut get no reset, because there are too many")
            del connections[room:]
        if connections:
            self._waiting += connections
            self._wake.set()

    def needed_services(self) -> frozenset[ServiceKey]:
        """Those from whose address resets are still to be sent. That usually lasts for a quarter of a second."""
        return _services_of(self._waiting).union(*self._first_rounds.values())

    async def run(self, on_release: Callable[[], object] = lambda: None) -> None:
        """Run until cancelled, and then finish by rule 4. Cancel it only when no sync is running.

        ``on_release`` is called when :meth:`needed_services` may have lost some.
        """
        self._is_ending = trio.Event()
        async with open_background() as nursery:
            try:
                while True:
                    await self._wake.wait()
                    self._start_waiting(nursery, on_release)
            finally:
                self.send()
                self._start_waiting(nursery, on_release)
                self._is_ending.set()
                for scope in self._scopes:
                    scope.deadline = trio.current_time() + EXIT_SECONDS

    def _start_waiting(self, nursery: trio.Nursery, on_release: Callable[[], object]) -> None:
        connections, self._waiting, self._wake = self._waiting, [], trio.Event()
        if connections:
            scope, first_round = trio.CancelScope(shield=True), trio.Event()
            self._scopes.add(scope)
            self._first_rounds[first_round] = _services_of(connections)
            # In a task of their own, because the address of a removed VIP would not outlast the rounds of earlier ones.
            nursery.start_soon(self._reset, connections, first_round, scope)
            nursery.start_soon(self._release, first_round, on_release)

    async def _release(self, first_round: trio.Event, on_release: Callable[[], object]) -> None:
        try:
            with trio.move_on_after(_FIRST_ROUND_MAX_SECONDS):
                await first_round.wait()
                await trio.sleep(_ROUND_TRIP_SECONDS)
        finally:
            del self._first_rounds[first_round]
        on_release()

    async def _reset(self, connections: Sequence[Connection], first_round: trio.Event, scope: trio.CancelScope) -> None:
        self._in_progress += len(connections)
        try:
            clients, servers = _End(knock_at_clients, connections), _End(knock_at_servers, connections)
            with scope:
                await self._rounds(connections, clients, servers, first_round)
            for end, name, harm in (clients, "client", "hang until it next sends"), (servers, "server", "keep the session"):
                if end.missed:
                    share = f"{len(end.missed):,} of {len(connections):,} connections that were cut"
                    self._tell(f"{share} got no reset at the {name}, which may {harm}: {end.explain()}")
        finally:
            self._scopes.remove(scope)
            self._in_progress -= len(connections)

    async def _rounds(self, connections: Sequence[Connection], clients: _End, servers: _End, first_round: trio.Event) -> None:
        # A client that is still connecting would take our SYN for an answer. By the last round it has repeated its own.
        opened = [connection for connection in connections if connection.state not in OPENING]
        first, second, third = _PAUSES_SECONDS
        await trio.sleep(first)
        paused_at = await self._round({clients: opened, servers: opened}, first_round)

        not_reset = [connection for connection in opened if connection not in clients.reset]
        if await self._pause(paused_at + second, is_needed=bool(not_reset) or UNANSWERED in servers.missed.values()):
            paused_at = await self._round({clients: not_reset, servers: opened}, first_round)

        if await self._pause(paused_at + third, is_needed=clients.needs_last_round() or servers.needs_last_round()):
            paused_at = await self._round({clients: connections, servers: connections}, first_round)

        while any((left := {end: end.worth_another_round() for end in (clients, servers)}).values()):
            await trio.sleep_until(paused_at + _FURTHER_PAUSE_SECONDS)
            paused_at = await self._round(left, first_round)

    async def _pause(self, until: float, *, is_needed: bool) -> bool:
        """Wait for a round, and return whether to have it. An exit does not wait for one that is only a precaution."""
        if is_needed:
            await trio.sleep_until(until)
            return True
        with trio.move_on_at(until):
            await self._is_ending.wait()
        return not self._is_ending.is_set()

    async def _round(self, ends: Mapping[_End, Sequence[Connection]], first_round: trio.Event) -> float:
        """Knock, and wait for the answers. Return when the next pause has begun."""
        sent: dict[_End, Knocks] = {}
        try:
            for end, connections in ends.items():
                sent[end] = await self._knock(end, connections)
                first_round.set()  # the clients come first, and only they need the VIP's address
            await self._collect(sent.values(), ANSWER_SECONDS)
            paused_at = trio.current_time()
            for _ in range(_LATE_LOOKS):
                await self._collect(sent.values(), _LOOK_SECONDS)
        finally:  # what is known at an exit's deadline counts too
            for end, knocks in sent.items():
                end.note(ends[end], dict(knocks.missed))  # a copy, since an abandoned thread may still be collecting
                end.reset |= knocks.reset
        return paused_at

    async def _knock(self, end: _End, connections: Sequence[Connection]) -> Knocks:
        is_awaited = True
        try:
            return await self._in_thread(partial(end.knock, takewhile(lambda _: is_awaited, connections)))
        except HostSetupError as failure:
            return Knocks(dict.fromkeys(connections, str(failure)))
        finally:
            is_awaited = False  # this stops a thread that an exit's deadline has abandoned

    async def _collect(self, sent: Iterable[Knocks], after_seconds: float) -> None:
        if waiting := [knocks for knocks in sent if knocks.awaits_answers]:
            await trio.sleep(after_seconds)  # not in the thread, because the syncs of other namespaces may need it
            for knocks in reversed(waiting):  # the entries of the servers expire first
                with suppress(HostSetupError):
                    await self._in_thread(knocks.collect)

    async def _in_thread[T](self, work: Callable[[], T]) -> T:
        return await trio.to_thread.run_sync(in_namespace, self._netns, work, limiter=self._limiter, abandon_on_cancel=True)
