"""Counts outcomes of TCP connections by service and backend, from readings of the kernel's connection table. Pure.

1. A connection is counted once: as opened, failed or reset. A state that goes backwards means a new connection on a reused
   port.
2. A half-open connection is undecided, and in no counter, until its outcome is known.
3. Connections beyond the limits are counted only as overflow.
4. The kernel lists an ended connection for at least ten seconds. One that vanishes sooner, unexpired, was dropped with its
   backend: it has failed, unless it was half-open and its client gets another backend.
5. The kernel does not say who has reset a connection. If the backend is known to refuse, it was the backend, and the connection
   has failed.

The rules, and what they miss, are in docs/internals/connection-outcomes.md.
"""

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from pyminuteman.ipvs.connections import Connection
from pyminuteman.ipvs.service import Protocol, Service, ServiceKey, key_of
from pyminuteman.ipvs.tcp_metrics import TCPMetric
from pyminuteman.vips.model import BackendKey

LATENCY_BOUNDS_SECONDS: Final = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)
"""Upper bounds of the latency buckets; one more bucket holds larger values."""

_HALF_OPEN, _OPEN, _CLOSING, _ENDED = range(4)
_STAGES: Final = {
    "SYN_SENT": _HALF_OPEN,
    "SYN_RECV": _HALF_OPEN,
    "SYNACK": _HALF_OPEN,  # only with secure_tcp; Minuteman counted it as open
    "ESTABLISHED": _OPEN,
    "LISTEN": _OPEN,
    "FIN_WAIT": _CLOSING,
    "CLOSE_WAIT": _CLOSING,
    "LAST_ACK": _CLOSING,
    "TIME_WAIT": _ENDED,
    "CLOSE": _ENDED,
}
"""The states of ip_vs_proto_tcp.c, in order. Only a new SYN moves a connection backwards."""
_RESET: Final = "CLOSE"
"""The state after a RST, which the kernel keeps for ten seconds."""
_RESET_LISTED_SECONDS: Final = 9.0
"""Those ten seconds, less the kernel's rounding."""
_RETRY_SECONDS: Final = 5.0
"""A client whose first SYN was dropped has sent another by then: TCP waits for one second, two, four (RFC 6298)."""


@dataclass(frozen=True, slots=True)
class Latency:
    """A latency histogram, in seconds: one sample per opened connection whose address had TCP metrics."""

    counts: tuple[int, ...]
    """Estimates (:attr:`TCPMetric.estimate_seconds`) per bucket, not cumulative; the last bucket is above all ``bounds``."""
    sum: float
    """The sum of the estimates."""
    rtt_sum_seconds: float
    """The sum of the smoothed round-trip times that the estimates are based on."""
    latest_seconds: float
    """The estimate counted last."""
    bounds: tuple[float, ...] = LATENCY_BOUNDS_SECONDS

    @property
    def count(self) -> int:
        """The number of samples, at least 1."""
        return sum(self.counts)

    @property
    def mean_rtt_seconds(self) -> float:
        return self.rtt_sum_seconds / self.count


@dataclass(frozen=True, slots=True)
class Outcome:
    """Connection counts for one backend of one service, since counting began."""

    opened: int = 0
    """The handshake completed."""
    failed: int = 0
    """The handshake never completed, or the backend was removed while the connection was open (then it is in ``opened``
    too). Usually the backend refused it or did not answer; a client that never answers, as in a SYN flood, looks the same.
    """
    reset: int = 0
    """First seen after a RST, or last seen half-open and gone by a much later reading, while the backend was not known to
    refuse. Usually the client ended it. Not counted in ``opened`` or ``failed``.
    """
    undecided: int = 0
    """Currently half-open; a gauge."""
    latency: Latency | None = None
    """None if the kernel had no TCP metrics for the backend's address."""

    @property
    def latency_seconds(self) -> float | None:
        """The latest estimate: the smoothed round-trip time plus three times its deviation."""
        return None if self.latency is None else self.latency.latest_seconds


@dataclass(frozen=True, slots=True)
class OutcomesReading:
    """The counts after a reading. Immutable, so threads may share it."""

    backends: Mapping[tuple[ServiceKey, BackendKey], Outcome] = field(default_factory=dict)
    """By virtual endpoint and backend. For a firewall-mark service the kernel lists the packets' address, not the mark."""
    services: Mapping[ServiceKey, Latency] = field(default_factory=dict)
    """Latencies as clients on this host see them: the TCP metrics of the virtual address, across all backends."""
    metrics: Mapping[str, float] = field(default_factory=dict)
    """The tracker's sizes and overflow counters (``_total``)."""


class _Histogram:
    """A mutable :class:`Latency`."""

    __slots__ = ("counts", "latest", "rtt_sum", "sum")

    def __init__(self) -> None:
        self.counts = [0] * (len(LATENCY_BOUNDS_SECONDS) + 1)
        self.sum = self.rtt_sum = self.latest = 0.0

    def add(self, metric: TCPMetric) -> None:
        self.latest = metric.estimate_seconds
        self.counts[bisect_left(LATENCY_BOUNDS_SECONDS, self.latest)] += 1
        self.sum += self.latest
        self.rtt_sum += metric.rtt_seconds

    def latency(self) -> Latency:
        return Latency(tuple(self.counts), self.sum, self.rtt_sum, self.latest)


class _Row:
    """A mutable :class:`Outcome`."""

    __slots__ = ("backend", "decided", "failed", "histogram", "opened", "reset", "service", "touched_at")

    def __init__(self, connection: Connection) -> None:
        self.service = ServiceKey(Protocol.TCP, connection.virtual, connection.virtual_port)
        self.backend = BackendKey(connection.destination, connection.destination_port)
        self.opened = self.failed = self.reset = 0
        self.histogram: _Histogram | None = None
        self.touched_at = 0.0
        self.decided: tuple[_Decided, ...] = tuple((self, stage) for stage in range(_ENDED + 1))
        """One record per stage, shared by all decided connections of this row."""

    def fail(self, now: float) -> None:
        self.touched_at = now
        self.failed += 1

    def outcome(self, undecided: int) -> Outcome:
        latency = None if self.histogram is None else self.histogram.latency()
        return Outcome(self.opened, self.failed, self.reset, undecided, latency)


type _Decided = tuple[_Row | None, int]
"""A decided connection: its row, if it has one, and its last stage."""
_UNCOUNTED: Final[tuple[_Decided, ...]] = tuple((None, stage) for stage in range(_ENDED + 1))


def _remembered(row: _Row | None, stage: int) -> _Decided:
    return (_UNCOUNTED if row is None else row.decided)[stage]


class _HalfOpen(NamedTuple):
    """An undecided connection.

    Attributes:
        client: A hash of the client's end and the virtual address.
        dead_at: When the kernel will expire it; for a dropped one, when it counts as failed.
    """

    row: _Row
    client: int
    dead_at: float


def _tcp_connections(connections: Iterable[Connection]) -> Iterator[tuple[int, int, Connection]]:
    """Yield the TCP connections with their key and stage.

    The key is a hash of the endpoints. With 100,000 connections, about one reading in a billion has a collision.
    """
    stage_of = _STAGES.get
    for connection in connections:
        stage = stage_of(connection.state)
        if stage is not None and connection.client_port and connection.protocol == "TCP":
            ends = (
                connection.client,
                connection.client_port,
                connection.virtual,
                connection.virtual_port,
                connection.destination,
                connection.destination_port,
            )
            yield hash(ends), stage, connection


def _client_of(connection: Connection) -> int:
    return hash((connection.client, connection.client_port, connection.virtual, connection.virtual_port))


def _needs_recount(known: int, stage: int) -> bool:
    """Whether a decided connection must be counted again: it restarted, or it had failed and opened after all."""
    return stage < known or known == _HALF_OPEN < stage


class Outcomes:
    """Counts outcomes. Used by one thread at a time.

    Args:
        interval_seconds: The time between readings.
        jitter_seconds: How much later a reading may come. A half-open connection counts as failed if, without another SYN, it
            would expire before that reading.
        connections_max: Limit on connections remembered between readings; 90 bytes each, a half-open one 170.
        backends_max: Limit on counted pairs of service and backend, about 1 KB each. At the limit, idle pairs are
            evicted.
        idle_seconds: How long a pair must go without a count to be idle.

    Raises:
        ValueError: A number is negative, or the interval or a limit is 0.
    """

    is_further_port: Callable[[Connection], bool] = staticmethod(lambda _connection: False)
    """Internal. Whether a connection goes to one of a VIP's ``more_ports``, and so is not counted."""

    def __init__(
        self,
        *,
        interval_seconds: float = 20.0,
        jitter_seconds: float = 2.0,
        connections_max: int = 100_000,
        backends_max: int = 16_384,
        idle_seconds: float = 3600.0,
    ) -> None:
        if not (
            interval_seconds > 0 and jitter_seconds >= 0 and idle_seconds >= 0 and connections_max > 0 and backends_max > 0
        ):
            raise ValueError("the interval and the limits must be more than 0, and no number may be negative")
        self.window_seconds: Final = interval_seconds + jitter_seconds
        self._connections_max = connections_max
        self._backends_max = backends_max
        self._idle_seconds = idle_seconds
        self._rows: dict[tuple[str, int, str, int], _Row] = {}
        self._services: dict[ServiceKey, _Histogram] = {}
        self._decided: dict[int, _Decided] = {}
        self._undecided: dict[int, _HalfOpen] = {}
        self._lost: list[_HalfOpen] = []
        """Half-open connections that the kernel dropped; their clients may try again."""
        self._refusing: Container[BackendKey] = ()
        self._read_at = -math.inf
        self._readings = self._unremembered = self._uncounted = 0

    def observe(
        self,
        connections: Iterable[Connection],
        metrics: Mapping[str, TCPMetric],
        now: float,
        refusing: Container[BackendKey] = (),
    ) -> OutcomesReading:
        """Process one complete reading of the connection table.

        Args:
            connections: The whole table: missing connections count as ended. Templates are ignored, and so are protocols
                other than TCP, which have no handshake that could fail.
            metrics: The kernel's tcp_metrics, by address; may be empty.
            now: Monotonic seconds.
            refusing: The backends that are known to refuse connections.
        """
        self._refusing = refusing
        before, half_open = self._decided, self._undecided
        decided: dict[int, _Decided] = {}
        undecided: dict[int, _HalfOpen] = {}
        clients: set[int] = set()
        if len(self._rows) >= self._backends_max:
            self._evict_idle(now)
        free = self._connections_max - len(before) - len(half_open)
        for key, stage, connection in _tcp_connections(connections):
            if key in decided or key in undecided:  # listed twice, because the table changed meanwhile
                continue
            known, held = before.get(key), half_open.get(key)
            clients.add(_client_of(connection))
            if known is None and held is None:
                if free <= 0:
                    self._unremembered += 1
                    continue
                free -= 1
            if known is not None and not _needs_recount(known[1], stage):
                decided[key] = _remembered(known[0], stage)
                continue
            row = held.row if held is not None else self._row(connection)
            if row is not None and stage == _HALF_OPEN and connection.expires_seconds >= self.window_seconds:
                undecided[key] = _HalfOpen(row, _client_of(connection), now + connection.expires_seconds)
                continue
            decided[key] = _remembered(row, stage)
            if row is not None:
                self._count(row, connection, metrics, now, has_failed=known is not None and known[1] == _HALF_OPEN)
        is_soon = now - self._read_at < _RESET_LISTED_SECONDS
        gone = [connection for key, connection in self._undecided.items() if key not in decided and key not in undecided]
        self._count_unanswered(gone, clients, now, is_soon=is_soon)
        self._count_cut(decided, undecided, now, is_soon=is_soon)
        assert len(decided) + len(undecided) <= self._connections_max, "tracked connections stay within the limit"
        self._decided, self._undecided, self._read_at = decided, undecided, now
        self._readings += 1
        return self.reading()

    def _count_unanswered(self, gone: Iterable[_HalfOpen], clients: Container[int], now: float, *, is_soon: bool) -> None:
        """Count half-open connections that have vanished."""
        lost = self._lost
        for connection in gone:
            if is_soon and now < connection.dead_at:
                lost.append(connection._replace(dead_at=now + _RETRY_SECONDS))
            elif now >= connection.dead_at:
                connection.row.fail(now)
            else:
                connection.row.touched_at = now
                connection.row.reset += 1
        lost = [
            connection for connection in lost if connection.client not in clients
        ]  # the others are counted where they are now
        self._lost = [connection for connection in lost if now < connection.dead_at]
        for connection in lost:
            if now >= connection.dead_at:
                connection.row.fail(now)

    def _count_cut(
        self, decided: Mapping[int, _Decided], undecided: Mapping[int, _HalfOpen], now: float, *, is_soon: bool
    ) -> None:
        """Count open connections as failed if their backend has vanished from the table.

        If the backend is still listed, a connection may be missing only because the table changed during the reading.
        """
        if not is_soon:
            return
        listed = {id(row) for row, _ in decided.values()} | {id(connection.row) for connection in undecided.values()}
        for row, stage in self._decided.values():
            if stage == _OPEN and row is not None and id(row) not in listed:
                row.fail(now)

    def _count(
        self, row: _Row, connection: Connection, metrics: Mapping[str, TCPMetric], now: float, *, has_failed: bool
    ) -> None:
        row.touched_at = now
        if _STAGES[connection.state] == _HALF_OPEN:
            row.failed += 1
            return
        if connection.state == _RESET:
            if row.backend in self._refusing:
                row.failed += not has_failed
            else:
                row.reset += not has_failed
            return
        row.opened += 1
        metric = metrics.get(connection.destination)
        if metric is not None:
            if row.histogram is None:
                row.histogram = _Histogram()
            row.histogram.add(metric)
        metric = metrics.get(connection.virtual)
        if metric is not None:
            self._services.setdefault(row.service, _Histogram()).add(metric)

    def _row(self, connection: Connection) -> _Row | None:
        key = (connection.virtual, connection.virtual_port, connection.destination, connection.destination_port)
        row = self._rows.get(key)
        if row is None:
            if self.is_further_port(connection):  # an idle one refuses, which says nothing about the server
                return None
            if len(self._rows) >= self._backends_max:
                self._uncounted += 1
                return None
            row = self._rows[key] = _Row(connection)
        return row

    def _evict_idle(self, now: float) -> None:
        held = {id(connection.row) for connection in (*self._undecided.values(), *self._lost)}
        idle = now - self._idle_seconds
        self._rows = {key: row for key, row in self._rows.items() if row.touched_at > idle or id(row) in held}
        self._forget_services()

    def _forget_services(self) -> None:
        left = {row.service for row in self._rows.values()}
        self._services = {key: histogram for key, histogram in self._services.items() if key in left}

    def keep_only(self, services: Collection[ServiceKey | Service]) -> None:
        """Forget the counts of all other services. Their connections are still tracked."""
        kept = set(map(key_of, services))
        self._rows = {key: row for key, row in self._rows.items() if row.service in kept}
        self._forget_services()

    def reading(self) -> OutcomesReading:
        """The counts so far, sorted by service and backend."""
        rows = sorted(self._rows.values(), key=lambda row: (row.service, row.backend))
        undecided = Counter(id(connection.row) for connection in (*self._undecided.values(), *self._lost))
        return OutcomesReading(
            {(row.service, row.backend): row.outcome(undecided[id(row)]) for row in rows},
            {key: histogram.latency() for key, histogram in sorted(self._services.items(), key=lambda pair: pair[0])},
            {
                "connections": len(self._decided) + len(self._undecided),
                "connections_undecided": len(self._undecided) + len(self._lost),
                "backends": len(self._rows),
                "readings_total": self._readings,
                "connections_unremembered_total": self._unremembered,
                "connections_uncounted_total": self._uncounted,
            },
        )
