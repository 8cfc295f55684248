"""The played nodes' part in the membership: their links, and the records that report changes of them."""

import time
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import replace
from random import Random

from benchmarks.large.daemon import ID
from benchmarks.large.neighbours import Neighbours
from benchmarks.large.network import Network
from benchmarks.large.shapes import REAL, played_address
from pyminuteman import __version__
from pyminuteman.addresses import GOSSIP_PORT, Endpoint, NodeId
from pyminuteman.kv.gossip.hashes import bucket_of
from pyminuteman.membership.messages import Peer, Records
from pyminuteman.membership.records import Record, Version
from pyminuteman.testing.simulation.warm_start import random_graph

_LINKS = 7
_COPIES = 3
"""In a real cluster, each record reaches a node three or four times."""
_RECORDS_PER_DATAGRAM = 5


class Members:
    def __init__(self, nodes: int, network: Network, daemon_address: str, rng: Random) -> None:
        self._rng = rng
        self._first_epoch = time.time_ns() // 10**9 - 100  # leaves room for restarts
        self.records = {host: self._first_record(host) for host in range(1, nodes)}
        self.away: set[int] = set()
        self._links: defaultdict[int, set[int]] = defaultdict(set)
        """As they are while no host is away."""
        for first, other in random_graph(nodes, _LINKS, rng):
            self._link(first, other)
        near = {host: self.records[host] for host in self._links[REAL]}
        peers = {host: Peer(record.id, record.epoch, record.endpoint) for host, record in near.items()}
        self.neighbours = Neighbours(network, peers, daemon_address)

    def distant(self) -> list[int]:
        """The live hosts that are not the daemon's neighbours, in random order."""
        hosts = sorted(self.records.keys() - self.away - self._links[REAL])
        self._rng.shuffle(hosts)
        return hosts

    def introduce(self) -> None:
        self.neighbours.link()
        self._publish([*self.neighbours.hosts, *self.distant()])

    def add(self) -> int:
        host, others = len(self.records) + 1, self.distant()[:_LINKS]
        self.records[host] = self._first_record(host)
        for other in others:
            self._link(host, other)
        self._publish([host, *others])
        return host

    def lose(self, hosts: Iterable[int]) -> None:
        """Have their neighbours accuse these hosts."""
        self.away = set(hosts)
        self._publish(self._accusers())

    def replace_lost_links(self) -> None:
        ends = [host for host in self._accusers() for _ in self._links[host] & self.away]
        self._rng.shuffle(ends)
        new: defaultdict[int, set[NodeId]] = defaultdict(set)
        for first, other in zip(ends[::2], ends[1::2], strict=False):
            if first != other:
                new[first].add(self.records[other].id)
                new[other].add(self.records[first].id)
        for host, ids in new.items():
            old = self.records[host]
            self.records[host] = replace(old, version=old.version + 1, neighbours=tuple(sorted(ids.union(old.neighbours))))
        self._gossip(list(new))

    def restart(self, host: int) -> None:
        self.records[host] = replace(self.records[host], epoch=self.records[host].epoch + 1, version=0)

    def bring_back(self) -> None:
        """All hosts get their first links again."""
        hosts = [*sorted(self.away), *self._accusers()]
        self.away = set()
        self._publish(hosts)

    def _accusers(self) -> list[int]:
        return [host for host in self.records if host not in self.away and self._links[host] & self.away]

    def _link(self, one: int, other: int) -> None:
        self._links[one].add(other)
        self._links[other].add(one)

    def _first_record(self, host: int) -> Record:
        node = ID
        while bucket_of(node) == bucket_of(ID):  # the stores are compared without the bucket of the daemon's own entries
            node = NodeId(self._rng.randbytes(NodeId.SIZE))
        endpoint = Endpoint(played_address(host), GOSSIP_PORT)
        return Record(id=node, epoch=self._first_epoch, version=0, name=f"n{host}", endpoint=endpoint, release=__version__)

    def _publish(self, hosts: list[int]) -> None:
        for host in hosts:
            linked = sorted(ID if other == REAL else self.records[other].id for other in self._links[host] - self.away)
            lost = (self.records[other] for other in self._links[host] & self.away)
            accused = sorted(Version(record.id, record.epoch, record.version) for record in lost)
            old = self.records[host]
            self.records[host] = replace(old, version=old.version + 1, neighbours=tuple(linked), accused=tuple(accused))
        self._gossip(hosts)

    def _gossip(self, hosts: list[int]) -> None:
        records = tuple(self.records[host].encode() for host in hosts)
        for at in range(0, len(records), _RECORDS_PER_DATAGRAM):
            for copy in range(_COPIES):
                self.neighbours.send(Records(records[at : at + _RECORDS_PER_DATAGRAM]), turn=at + copy)
