"""The played nodes' entries in the replicated store."""

import sys
from collections import Counter
from collections.abc import Iterable, Mapping

from benchmarks.large.daemon import ID
from benchmarks.large.members import Members
from benchmarks.large.neighbours import to_store
from benchmarks.large.waiting import wait_until
from pyminuteman.kv.gossip import codec
from pyminuteman.kv.gossip.entries import Log, cut
from pyminuteman.kv.gossip.hashes import bucket_of
from pyminuteman.kv.gossip.messages import BUCKETS, Rows
from pyminuteman.kv.gossip.owners import OwnerTable
from pyminuteman.kv.gossip.trio_driver import TOPIC
from pyminuteman.kv.gossip.versions import Actor
from pyminuteman.membership.messages import Multicast, PacketId

_PART_BYTES = 1000
"""Each part must fit into a datagram."""
_HOPS_LEFT = 28


class Store:
    def __init__(self, members: Members) -> None:
        self._members = members
        self._neighbours = members.neighbours
        self._logs: dict[int, Log] = {}
        self._table = OwnerTable(keys_max=sys.maxsize, entries_max=sys.maxsize)
        """What the daemon should have."""
        self._packets: Counter[Actor] = Counter()

    def begin(self, host: int, entries: Mapping[str, bytes]) -> None:
        """Start the log of a host's epoch. The daemon gets it with :meth:`hand_over`."""
        record = self._members.records[host]
        self._logs[host] = self._table.begin(record.id, record.epoch, entries.items())

    def write(self, host: int, changes: Mapping[str, bytes | None]) -> None:
        """Multicast a change. It is sent only once."""
        log = self._logs[host]
        actor = Actor(log.owner, log.epoch)
        whole = self._table.write(log, changes.items())
        assert whole is not None, "each write changes something"
        for part in cut(whole, _PART_BYTES):
            self._packets[actor] += 1
            packet = PacketId(log.owner, log.epoch, self._packets[actor])
            self._neighbours.send(Multicast(packet, TOPIC, _HOPS_LEFT, codec.encode(part, origin=actor)), turn=host)

    def expire(self, hosts: Iterable[int]) -> None:
        for host in hosts:
            self._table.lapse(self._logs[host].owner)

    def hand_over(self, hosts: Iterable[int]) -> None:
        """Send these hosts' logs until the daemon has them. It refuses a log until it knows that its owner is up."""
        logs = [self._logs[host] for host in hosts]
        for log in logs:
            if self._table.log(log.owner) is None:
                self._table.restore(log)
        wait_until(lambda: not self._send_missing(logs), "the daemon has taken the other nodes' entries")

    def ask_for_everything(self) -> None:
        """Compare with the daemon as a node with an empty store does."""
        self._neighbours.send(to_store(Rows(tuple(range(BUCKETS)), (), (), ())))

    def wait_until_same(self) -> None:
        wait_until(lambda: not self._differing(), "the daemon's store has the same versions as the played nodes")

    def _send_missing(self, logs: Iterable[Log]) -> bool:
        buckets = self._differing()
        missing = [log for log in logs if bucket_of(log.owner) in buckets]
        for log in missing:
            for part in log.since(0, part_bytes=_PART_BYTES):
                self._neighbours.send(to_store(part))
        return bool(missing)

    def _differing(self) -> set[int]:
        return set(self._table.hashes.differing(self._neighbours.store_hashes())) - {bucket_of(ID)}
