"""A pulse on real sockets, and neighbours that say what a test wants."""

import socket
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from itertools import islice

from pyminuteman.addresses import Endpoint
from pyminuteman.membership.codec import pack, unpack
from pyminuteman.membership.config import MembershipConfig
from pyminuteman.membership.driver.pulse import Pulse
from pyminuteman.membership.driver.transport import NetworkTransport
from pyminuteman.membership.driver.wire import Event
from pyminuteman.membership.messages import Message, Peer, Probe, ProbeReply
from pyminuteman.membership.security.keyring import Key, Ring
from tests.membership.support import make_node
from tests.support.messages import node_id
from tests.support.waiting import PATIENCE_SECONDS, until

CONFIG = replace(MembershipConfig(), heartbeat_interval_seconds=0.05, timeout_min_seconds=30.0, timeout_max_seconds=30.0)
"""The neighbour is a test, which may get no processor for seconds while the pulse runs on."""
HASTY = replace(CONFIG, timeout_min_seconds=0.15, timeout_max_seconds=0.3)
"""For tests of a neighbour that is silent."""
LOOPBACK = Endpoint("127.0.0.1", 0)
KEY = Key(bytes(range(32)))


class Neighbour:
    """One end of a link that says what the test wants."""

    def __init__(self, number: int, ring: Ring, to: Endpoint) -> None:
        self.ring = ring
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind(("127.0.0.1", 0))
        self.socket.settimeout(PATIENCE_SECONDS)
        self.me = Peer(node_id(number), 7, Endpoint(*self.socket.getsockname()))
        self._to = to

    def say(self, *messages: Message, named: bool = True) -> None:
        (payload,), _ = pack(messages, self.me if named else None, limit=1100)
        self.throw(self.ring.seal(payload))

    def has_been_heard(self) -> None:
        """Return when the pulse has taken all that was sent before: it takes datagrams in their order, and answers this one."""
        self.say(Probe(1 << 20))
        while self.hear_next(ProbeReply).number != 1 << 20:
            pass

    def throw(self, datagram: bytes) -> None:
        self.socket.sendto(datagram, (self._to.address, self._to.port))

    def hear(self) -> tuple[Peer | None, Message]:
        """The next message that arrives, and who says that he speaks."""
        while True:
            opened = self.ring.open(self.socket.recv(10_000))
            if opened is not None:
                sender, (message,), _ = unpack(opened.plain)
                return sender, message

    def hear_next[T](self, kind: type[T]) -> T:
        """The next of that kind; others are passed over."""
        return self.hear_next_of(kind)[1]

    def hear_next_of[T](self, kind: type[T]) -> tuple[Peer | None, T]:
        """Likewise, and who says that he speaks."""
        for _ in range(1000):
            sender, message = self.hear()
            if isinstance(message, kind):
                return sender, message
        raise AssertionError(f"no {kind.__name__}")


class Setting:
    """A pulse that serves node 0, and what belongs to it."""

    def __init__(
        self,
        stack: ExitStack,
        make_ring: Callable[[], Ring],
        *,
        bind: Endpoint = LOOPBACK,
        realtime: bool = True,
        config: MembershipConfig = CONFIG,
    ) -> None:
        self._make_ring = make_ring
        self.transport = NetworkTransport(bind)
        stack.callback(self.transport.close)
        self.ring = make_ring()
        self.node = make_node(0)
        self.pulse = Pulse(self.transport, self.ring, config, self.node.me.id, realtime=realtime)
        stack.callback(self.pulse.close)
        self._stack = stack
        self.pulse.follow(self.node, 0.0)

    def neighbour(self, number: int = 1, *, watched: bool = True) -> Neighbour:
        made = Neighbour(number, self._make_ring(), self.transport.bound)
        self._stack.callback(made.socket.close)
        if watched:
            self.pulse.detector.watch(made.me, made.ring.boot, CONFIG.heartbeat_interval_seconds, 0)
        return made

    def event[T](self, kind: type[T]) -> T:
        """The next event of that kind; others are passed over."""
        found: list[T] = []

        def has_come() -> object:
            found.extend(islice((event for event in iter(self.pulse.take, None) if isinstance(event, kind)), 1))
            return found

        until(has_come, f"an event {kind.__name__}")
        return found[0]

    def events(self, seconds: float) -> list[Event]:
        """What has come, and what comes in that time."""
        end = time.perf_counter() + seconds
        found = []
        while (event := self.pulse.take()) or time.perf_counter() < end:
            if event:
                found.append(event)
            else:
                time.sleep(0.002)
        return found
