"""TCP transfer of messages too large for a datagram.

Outgoing payloads are queued per receiver. If the queue is full or the peer is slow or unreachable, the payload is dropped and
counted; the next table comparison produces it again. Incoming connections are limited in total, per source and in time before
any byte is read. A peer that cannot prove it has a key gets no reply.

Nothing is acknowledged. But a receiver closes its end only after it has handled all that came before the end of the stream, so
a node that is about to stop ends its streams and waits for that.
"""

from collections import Counter, deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Final

import trio

from pyminuteman.addresses import Endpoint, parse_address
from pyminuteman.membership.driver.loss_log import LossLog
from pyminuteman.membership.driver.stream_session import StreamSession
from pyminuteman.membership.driver.transport import Transport
from pyminuteman.membership.errors import MembershipError
from pyminuteman.membership.security.cipher import CipherError
from pyminuteman.membership.security.keyring import Ring

_CONNECTIONS_MAX: Final = 128
"""Concurrent incoming connections; memberlist has the same bound."""
_HANDSHAKES_MAX: Final = 32
"""Unauthenticated connections per source: a quarter of the total, so that one host cannot take them all."""
_CONNECTIONS_RATE: Final = 32.0
"""Connections a second per source, with a burst of twice that. Enough for forty nodes starting on one machine."""
_HANDSHAKE_SECONDS: Final = 5.0
_IDLE_SECONDS: Final = 10.0  # of an incoming connection
_OUTGOING_MAX: Final = 8
"""Outgoing connections at a time: they compete with heartbeats for the same link."""
_OUTGOING_IDLE_SECONDS: Final = 1.0
"""Idle timeout of an outgoing connection, if no other is waiting for its slot."""
_SEND_SECONDS: Final = 30.0
"""Send timeout per payload; the largest, 16 MiB, needs 5 Mbit/s."""
_QUEUE_MAX: Final = 256
"""Queued payloads per receiver."""
_QUEUED_MAX_BYTES: Final = 64 * 1024 * 1024
"""Queued bytes over all receivers."""
_CHUNK_BYTES: Final = 65536
_SOURCES_MAX: Final = 4096
_BLOCKED_SECONDS: Final = 15.0
"""Connections that fail for this long are not explained by a restart of the receiver."""
_FAILURE_KEPT_SECONDS: Final = 60.0
"""A node that still lacks data asks for it again well within this time."""
_LOSS_KEPT_SECONDS: Final = 10.0
"""A loss is reported at the end only if it is this recent. The store has compared its tables since an older one."""
_LOSSES_MAX: Final = 4096


def _source_of(address: str) -> str:
    """The source that limits apply to: an IPv4 address, or an IPv6 /64, since one host may use all of it."""
    return parse_address(address.partition("%")[0])[1][:8].hex()


class TokenBuckets:
    """A per-source rate limiter: ``rate`` events a second, with a burst of twice that.

    Beyond ``sources_max`` sources, the least recently seen is evicted and starts again with a full bucket.
    """

    def __init__(self, rate: float, *, sources_max: int = _SOURCES_MAX) -> None:
        self._rate = rate
        self._sources_max = sources_max
        self._buckets: dict[str, tuple[float, float]] = {}

    def take(self, source: str, now: float) -> bool:
        """Take a token; False if none is left."""
        tokens, at = self._buckets.pop(source, (2 * self._rate, now))
        tokens = min(2 * self._rate, tokens + (now - at) * self._rate)
        allowed = tokens >= 1
        self._buckets[source] = (tokens - allowed, now)
        if len(self._buckets) > self._sources_max:
            del self._buckets[next(iter(self._buckets))]
        return allowed


@dataclass(slots=True)
class _Outbox:
    payloads: deque[bytes] = field(default_factory=deque)
    more: trio.Event = field(default_factory=trio.Event)
    last_queued_at: float = 0.0
    own: int = 0
    """How many of the payloads, queued or written, are this node's own packets whose arrival is not confirmed."""


class BulkExchange:
    """A node's TCP streams. ``take`` is called with the sender's boot id and each payload received.

    ``fault`` is called when libcrypto fails, which ends only that stream. ``loss_log`` logs lost payloads.
    """

    def __init__(
        self,
        transport: Transport,
        ring: Ring,
        take: Callable[[bytes, bytes], object],
        fault: Callable[[Exception], object] = lambda _: None,
        loss_log: LossLog | None = None,
    ) -> None:
        self._loss_log = loss_log
        self._fault = fault
        self._transport = transport
        self._ring = ring
        self._take = take
        self._nursery: trio.Nursery | None = None
        self._outboxes: dict[Endpoint, _Outbox] = {}
        self._failing: dict[Endpoint, tuple[float, float]] = {}  # the first and the last failure to connect
        self._losses: deque[tuple[float, Endpoint, int]] = deque(maxlen=_LOSSES_MAX)
        self._is_finishing = False
        self._queued_bytes = 0
        self._outgoing_slots = trio.Semaphore(_OUTGOING_MAX)
        self._incoming = 0
        self._handshakes: dict[str, int] = {}
        self._buckets = TokenBuckets(_CONNECTIONS_RATE)
        self._counts = dict.fromkeys(
            ("sent", "sent_bytes", "received", "received_bytes", "dropped", "failed", "refused", "unauthenticated"), 0
        )

    def metrics(self) -> dict[str, int | float]:
        return {
            **{f"bulk_{name}_total": value for name, value in self._counts.items()},
            "bulk_queued_bytes": self._queued_bytes,
            "bulk_connections": self._incoming,
        }

    def is_blocked(self, to: Endpoint, alive_since: float) -> bool:
        """Whether connections to a member keep failing. Failures from before it was alive do not count."""
        if to not in self._failing:
            return False
        first, last = self._failing[to]
        if trio.current_time() - last > _FAILURE_KEPT_SECONDS:
            return False
        return last - max(first, alive_since) >= _BLOCKED_SECONDS

    def finish(self) -> None:
        """From now on, end each stream as soon as its queue is empty, and wait for the receiver to confirm it."""
        self._is_finishing = True
        for outbox in self._outboxes.values():
            outbox.more.set()

    def pending(self) -> Counter[Endpoint]:
        """The number of own payloads that are under way, by receiver."""
        return Counter({to: outbox.own for to, outbox in self._outboxes.items() if outbox.own})

    def undelivered(self) -> Counter[Endpoint]:
        """The number of own payloads that are under way or were recently given up, by receiver."""
        counts = self.pending()
        for at, to, count in self._losses:
            if trio.current_time() - at <= _LOSS_KEPT_SECONDS:
                counts[to] += count
        return counts

    def _note_loss(self, to: Endpoint, own: int) -> None:
        if own:
            self._losses.append((trio.current_time(), to, own))

    def _log_loss(self, report: Callable[..., Awaitable[None]], peer: Endpoint | str, since: float) -> None:
        if self._loss_log is not None and self._nursery is not None:
            self._nursery.start_soon(report, self._loss_log, peer, since)

    def send(self, to: Endpoint, payload: bytes, *, is_own: bool = False) -> None:
        """Queue a payload. ``is_own`` marks a packet of this node, as opposed to gossip and forwarded packets."""
        outbox = self._outboxes.get(to)
        if outbox is None:
            if self._nursery is None:
                self._counts["dropped"] += 1
                return
            outbox = self._outboxes[to] = _Outbox()
            self._nursery.start_soon(self._deliver, to, outbox)
        if len(outbox.payloads) >= _QUEUE_MAX or self._queued_bytes + len(payload) > _QUEUED_MAX_BYTES:
            self._counts["dropped"] += 1
            self._note_loss(to, is_own)
            self._log_loss(LossLog.queue_is_full, to, trio.current_time())
            return
        outbox.last_queued_at = trio.current_time()
        outbox.own += is_own
        outbox.payloads.append(payload)
        outbox.more.set()
        self._queued_bytes += len(payload)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            while True:
                stream, address = await self._transport.accept()
                source = _source_of(address)
                crowded = self._incoming >= _CONNECTIONS_MAX or self._handshakes.get(source, 0) >= _HANDSHAKES_MAX
                if crowded or not self._buckets.take(source, trio.current_time()):
                    self._counts["refused"] += 1
                    await trio.aclose_forcefully(stream)
                    continue
                self._incoming += 1
                self._handshakes[source] = self._handshakes.get(source, 0) + 1
                nursery.start_soon(self._serve, stream, address)

    # Outgoing

    async def _deliver(self, to: Endpoint, outbox: _Outbox) -> None:
        try:
            while outbox.payloads:  # more may be queued while a stream is being closed
                async with self._outgoing_slots:
                    await self._connect_and_deliver(to, outbox)
            outbox.own = 0
        except CipherError as error:
            self._fault(error)
        except OSError, trio.BrokenResourceError, trio.TooSlowError, MembershipError:
            self._counts["failed"] += 1
            self._log_loss(LossLog.transfer_failed, to, outbox.last_queued_at)
        finally:
            self._counts["dropped"] += len(outbox.payloads)
            self._queued_bytes -= sum(map(len, outbox.payloads))
            self._note_loss(to, outbox.own)
            del self._outboxes[to]

    async def _connect(self, to: Endpoint) -> trio.abc.Stream:
        try:
            with trio.fail_after(_HANDSHAKE_SECONDS):
                stream = await self._transport.connect(to)
        except OSError, trio.TooSlowError:
            now = trio.current_time()
            self._failing = {peer: times for peer, times in self._failing.items() if now - times[1] <= _FAILURE_KEPT_SECONDS}
            first, _ = self._failing.get(to, (now, now))
            self._failing[to] = first, now
            raise
        self._failing.pop(to, None)
        return stream

    async def _connect_and_deliver(self, to: Endpoint, outbox: _Outbox) -> None:
        session = StreamSession(self._ring, server=False)
        stream = await self._connect(to)
        try:
            with trio.fail_after(_HANDSHAKE_SECONDS):
                await stream.send_all(session.client_hello())
                await self._handshake(stream, session)
            while outbox.payloads:
                payload = outbox.payloads[0]
                with trio.fail_after(_SEND_SECONDS):
                    await stream.send_all(session.seal_frame(payload))
                outbox.payloads.popleft()
                self._queued_bytes -= len(payload)
                self._counts["sent"] += 1
                self._counts["sent_bytes"] += len(payload)
                if outbox.payloads or self._is_finishing:
                    continue
                if not self._outgoing_slots.statistics().tasks_waiting:
                    outbox.more = trio.Event()
                    with trio.move_on_after(_OUTGOING_IDLE_SECONDS):
                        await outbox.more.wait()
            if self._is_finishing and isinstance(stream, trio.abc.HalfCloseableStream):
                with trio.fail_after(_SEND_SECONDS):
                    await stream.send_eof()
                    await stream.receive_some(1)
        finally:
            await trio.aclose_forcefully(stream)  # the kernel still delivers what was written

    # Incoming

    async def _serve(self, stream: trio.abc.Stream, address: str) -> None:
        session = StreamSession(self._ring, server=True)
        source, began = _source_of(address), trio.current_time()
        try:
            try:
                with trio.fail_after(_HANDSHAKE_SECONDS):
                    await self._handshake(stream, session)
            finally:
                self._handshakes[source] -= 1
                if not self._handshakes[source]:
                    del self._handshakes[source]
            while session.peer_boot is not None:
                with trio.fail_after(_IDLE_SECONDS):
                    data = await stream.receive_some(_CHUNK_BYTES)
                if not data:
                    return
                session.feed(bytes(data))
                while (payload := session.next()) is not None:
                    self._counts["received"] += 1
                    self._counts["received_bytes"] += len(payload)
                    self._take(session.peer_boot, payload)
        except CipherError as error:
            self._fault(error)
        except OSError, trio.BrokenResourceError, trio.TooSlowError, MembershipError:
            self._counts["failed" if session.ready else "unauthenticated"] += 1
            if session.ready:  # if a path drops only large packets, the sender notices nothing
                self._log_loss(LossLog.transfer_failed, address, began)
        finally:
            self._incoming -= 1
            await trio.aclose_forcefully(stream)

    @staticmethod
    async def _handshake(stream: trio.abc.Stream, session: StreamSession) -> None:
        while not session.ready:
            data = await stream.receive_some(_CHUNK_BYTES)
            if not data:
                raise trio.BrokenResourceError("closed before its hello")
            answer = session.feed(bytes(data))
            if answer:
                await stream.send_all(answer)
