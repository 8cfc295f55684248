"""A controller that knows many hosts, some of which die."""

from dataclasses import replace
from itertools import count

from pyminuteman._util.pieces import at_once
from pyminuteman.addresses import NodeId
from pyminuteman.health.results import Result
from pyminuteman.kv.store import Changes
from tests.support.controller.call_counts import calls_of
from tests.support.controller.lone_controller import Node
from tests.support.controller.member_states import members, record
from tests.support.controller.other_nodes import ALIVE, DOWN


def address_of(host: int) -> str:
    return f"10.1.{host // 200}.{1 + host % 200}"


def id_of(host: int) -> NodeId:
    return NodeId(b"\7" * 14 + host.to_bytes(2, "big"))


class Cluster:
    """One real controller among hosts whose entries and statuses are set by hand."""

    def __init__(self, size: int, shape) -> None:
        self.node = Node()
        self.records = [replace(record(0, address_of(host)), id=id_of(host), name=f"h{host}") for host in range(size)]
        self.entries: dict[int, dict[str, bytes]] = {}
        self.changed: set[str] = set()
        self.dead: set[int] = set()
        self.epochs = count(1)
        for host in range(size):
            self.write(host, shape(host))
        self.set_dead(())
        self.node.begin()
        self.look()

    def write(self, host: int, entries: dict[str, bytes]) -> None:
        self.changed.update(key for key, _ in entries.items() ^ self.entries.get(host, {}).items())
        self.entries[host] = entries
        self.node.replica.owners.begin(id_of(host), next(self.epochs), list(entries.items()))

    def set_dead(self, hosts) -> None:
        self.dead = set(hosts)
        self.node.members = members(
            *((record, DOWN if host in self.dead else ALIVE) for host, record in enumerate(self.records))
        )

    def probe(self, seconds: float, silent) -> None:
        """Let the probes run, without a look."""
        network = self.node.network
        network.answers = dict.fromkeys(map(address_of, silent), Result.SILENT)
        until = network.now + seconds
        while network.now < until:
            network.step(until)

    def end_leases(self) -> None:
        replica = self.node.replica
        for host in sorted(self.dead):
            if entries := self.entries.pop(host, None):
                replica.lapses.add(replica._last_of(id_of(host)), self.node.network.now)
                replica.owners.lapse(id_of(host))
                self.changed.update(entries)

    def looking(self, after: float = 0.0):
        self.node.network.now += after
        changes, self.changed = Changes(own=frozenset(self.changed)), set()
        yield from self.node.controller.update(changes)
        return (yield from self.node.controller.look([], {}, self.node.network.now))

    def look(self, after: float = 0.0):
        return at_once(self.looking(after))

    def pieces(self, after: float) -> list[int]:
        """The calls of each piece of a look. The event loop can run between two pieces."""
        work, pieces = self.looking(after), []
        while work.gi_frame is not None:
            pieces.append(calls_of(lambda: next(work, None)))
        return pieces
