"""The daemon's neighbours. They are the only played nodes with sockets, and pass on what all others say."""

import socket
import threading
from collections.abc import Mapping
from functools import partial
from queue import Empty, SimpleQueue

from benchmarks.large.daemon import ID
from benchmarks.large.network import Network
from benchmarks.large.waiting import PATIENCE_SECONDS, NoEffect, wait_until
from pyminuteman.addresses import GOSSIP_PORT
from pyminuteman.kv.gossip import codec
from pyminuteman.kv.gossip import messages as kv
from pyminuteman.kv.gossip.trio_driver import TOPIC
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.membership import messages as wire
from pyminuteman.membership.codec import pack, unpack
from pyminuteman.membership.security.keyring import PlainRing

_HEARTBEAT_MS = 60_000
"""The longest interval that a node may announce, so that a busy machine causes no false alarm."""
_DATAGRAM_BYTES = 1400
_WINDOW = 100
"""So many datagrams are sent before an answer is awaited. More could overflow the daemon's socket."""


class Neighbours:
    def __init__(self, network: Network, peers: Mapping[int, wire.Peer], daemon_address: str) -> None:
        self.hosts = sorted(peers)
        self.published: dict[str, bytes | None] = {}
        """The entries that the daemon has multicast in datagrams."""
        self._peers = peers
        self._daemon = daemon_address, GOSSIP_PORT
        self._rings = {host: PlainRing(cluster="minuteman") for host in peers}
        self._sending = threading.Lock()
        self._linked: set[int] = set()
        self._hashes: SimpleQueue[bytes] = SimpleQueue()
        self._unanswered = 0
        self._sockets = {host: network.gossip_socket(host, partial(self._receive, host)) for host in peers}

    def link(self) -> None:
        for host in self.hosts:
            self._send(host, wire.Neighbor(1, wire.Priority.HIGH, _HEARTBEAT_MS))
        wait_until(lambda: len(self._linked) == len(self.hosts), "the daemon has accepted its neighbours", 0.01)

    def send(self, message: wire.Message, turn: int = 0) -> None:
        """Send from the neighbour whose turn it is."""
        self._send(self.hosts[turn % len(self.hosts)], message)
        self._unanswered += 1
        if self._unanswered >= _WINDOW:
            self.store_hashes()

    def store_hashes(self) -> bytes:
        """Ask for the hashes of the daemon's store. It answers after it has read all that was sent before."""
        self._unanswered = 0
        different = b"?" * kv.HASH_BYTES
        self._send(self.hosts[0], to_store(kv.Summary(different, different)))
        try:
            return self._hashes.get(timeout=PATIENCE_SECONDS)
        except Empty:
            raise NoEffect("The daemon does not answer its neighbour.") from None

    def _send(self, host: int, message: wire.Message) -> None:
        sender = None if isinstance(message, wire.Heartbeat | wire.Records) else self._peers[host]
        datagrams, streams = pack([message], sender, limit=_DATAGRAM_BYTES)
        assert not streams, "played nodes send only datagrams"
        with self._sending:
            for plain in datagrams:
                self._sockets[host].sendto(self._rings[host].seal(plain), self._daemon)

    def _receive(self, host: int, readable: socket.socket) -> None:
        if opened := self._rings[host].open(readable.recv(1 << 16)):
            _, messages, _ = unpack(opened.plain)
            for message in messages:
                self._answer(host, message)

    def _answer(self, host: int, message: wire.Message) -> None:
        match message:
            case wire.Heartbeat():
                self._send(host, wire.Heartbeat(message.number, message.number, 0, message.table_hash, _HEARTBEAT_MS))
            case wire.Probe():
                self._send(host, wire.ProbeReply(message.number))
            case wire.NeighborReply(accepted=True):
                self._linked.add(host)
            case wire.Unicast("minuteman.settings", b""):
                self._send(host, wire.Unicast(message.topic, b"{}"))
            case wire.Unicast() if message.topic == TOPIC:
                self._answer_store(host, codec.decode(message.payload))
            case wire.Multicast() if message.topic == TOPIC and message.id.origin == ID:
                part = codec.decode(message.payload, origin=Actor(ID, message.id.epoch))
                if isinstance(part, kv.LogPart):
                    self.published.update((change.key, change.value) for change in part.changes)

    def _answer_store(self, host: int, message: kv.Message | None) -> None:
        match message:
            case kv.Summary():
                self._send(host, to_store(kv.Same()))
            case kv.Buckets():
                self._hashes.put(message.own)


def to_store(message: kv.Message) -> wire.Unicast:
    return wire.Unicast(TOPIC, codec.encode(message))
