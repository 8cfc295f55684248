"""Decides which host has an address that no member's record names. Pure.

Each node lists such addresses of its host in the register ``addresses/ID``. Unlike an own entry, that outlasts a long reboot.

1. An address belongs to the one host that lists it. If several do, it belongs to nobody.
2. A host's drain, shutdown and leave cover the backends at these addresses.
3. Gossip travels on another network, so a host's silence proves nothing about them. It is only a reason to probe.
4. The policy does not know these addresses, and they do not change who checks a backend.
5. While a node is away, the others keep its list: see :mod:`~pyminuteman.controller.departures`.
"""

from collections.abc import Collection, Container, Iterable, Mapping
from contextlib import suppress
from typing import Final

from pyminuteman.addresses import NodeId, canonical_address
from pyminuteman.controller.backends.knowledge import HostNews
from pyminuteman.controller.backends.reachability import addresses_of, hosts_with_tags
from pyminuteman.controller.backends.rule import Gossip
from pyminuteman.ipvs import Protocol
from pyminuteman.kv.operations import SharedKey, SharedValue
from pyminuteman.membership.effects import MemberStatus
from pyminuteman.membership.protocol.members import Member
from pyminuteman.vips.table.desired import DesiredTable

PREFIX: Final = "addresses/"
ADDRESSES_MAX: Final = 256
"""So many take at most 10 kB in the store."""


def key_of(node: NodeId) -> SharedKey:
    """The register of a node."""
    return SharedKey.register(f"{PREFIX}{node}")


def encode(addresses: Iterable[str]) -> bytes:
    """The value of a register."""
    return " ".join(sorted(addresses)).encode()


def read_lists(shared: Mapping[SharedKey, SharedValue]) -> dict[NodeId, frozenset[str]]:
    """The addresses that each node lists. Never raises, whatever other nodes wrote."""
    lists = {}
    for key, value in shared.items():
        if isinstance(value, bytes):
            with suppress(ValueError):
                texts = value.decode().split()[:ADDRESSES_MAX]
                lists[NodeId.parse(key.name.removeprefix(PREFIX))] = frozenset(map(canonical_address, texts))
    return lists


class Owners:
    """The owners of the listed addresses.

    Attributes:
        lists: Set by the caller, from :func:`read_lists`.
        by_address: The result of the last :meth:`decide`; likewise ``by_node``. Both are replaced, and never changed.
    """

    def __init__(self, me: NodeId, table: DesiredTable) -> None:
        self.lists: Mapping[NodeId, frozenset[str]] = {}
        self.by_address: Mapping[str, NodeId] = {}
        self.by_node: Mapping[NodeId, Collection[str]] = {}
        self._me = me
        self._table = table
        self._absent: dict[NodeId, HostNews] = {}
        self.switched_off: set[NodeId] = set()
        """The hosts that have not been heard since they announced a shutdown. The announcement itself ends with their lease."""

    def decide(self, members: Mapping[NodeId, Member], *, shut_down: Collection[NodeId], drained: Container[NodeId]) -> None:
        """Give each address its owner, and tell the table."""
        named = self._table.own_addresses.union(*(addresses_of(member.record) for member in members.values()))
        holders: dict[str, list[NodeId]] = {}
        for node in self._hosts(members, drained):
            for address in self.lists[node] - named:
                holders.setdefault(address, []).append(node)
        left = {node for node, member in members.items() if member.status is MemberStatus.LEFT}
        by_node: dict[NodeId, list[str]] = {}
        for address, nodes in holders.items():
            owner, *others = [node for node in nodes if node not in left] or nodes
            if not others:
                by_node.setdefault(owner, []).append(address)
        self.by_node = by_node
        self.by_address = {address: node for node, addresses in by_node.items() for address in addresses}
        self._table.set_host_addresses(frozenset(self.by_address))
        self._follow_absences(members, shut_down)

    def _hosts(self, members: Mapping[NodeId, Member], drained: Container[NodeId]) -> Iterable[NodeId]:
        """The nodes whose lists count."""
        alive = {node: member for node, member in members.items() if member.status is MemberStatus.ALIVE}
        in_use = self._table.own_addresses.union(member.record.endpoint.address for member in alive.values())
        for node in self.lists:
            if node == self._me or node in alive:
                yield node
            elif node in members:
                if members[node].record.endpoint.address not in in_use:  # or else its host has been reinstalled
                    yield node
            elif node in drained:
                yield node  # this node may have started while that host reboots

    def _follow_absences(self, members: Mapping[NodeId, Member], shut_down: Collection[NodeId]) -> None:
        self._absent = {}
        for node in self.by_node.keys() & members.keys():
            status, port = members[node].status, members[node].record.endpoint.port
            if status is MemberStatus.LEFT:
                self._absent[node] = HostNews(Gossip.LEFT, port)
            elif node in shut_down:
                self._absent[node] = HostNews(Gossip.SHUT_DOWN, port)
            elif status is not MemberStatus.ALIVE:
                self._absent[node] = HostNews(Gossip.UNHEARD, port)
        self.switched_off = self.switched_off.union(shut_down).intersection(self._absent)

    def near(self, members: Mapping[NodeId, Member], tags: Mapping[str, str]) -> dict[str, frozenset[str]]:
        """The value of :attr:`pyminuteman.vips.resolution.Conditions.near`, given this node's tags."""
        own = frozenset(self.by_node.get(self._me, ()))
        near = {"": own}
        for name, addresses in hosts_with_tags(members, tags).items():
            alike = (node for node in self.by_node.keys() & members.keys() if (name, tags[name]) in members[node].record.tags)
            near[name] = addresses.union(own, *(self.by_node[node] for node in alike))
        return near

    def in_use(self, node: NodeId) -> frozenset[str]:
        """The addresses of a node that have backends."""
        return frozenset(self._table.agents & self.by_node.get(node, ()))

    def news(self) -> dict[str, HostNews]:
        """What is known of the addresses of absent hosts."""
        return {
            address: news
            for node, news in self._absent.items()
            for address in self.by_node[node]
            if news.gossip is Gossip.LEFT or node in self.switched_off or self._must_answer(address)
        }

    def _must_answer(self, address: str) -> bool:
        """Whether silence at an address means anything. A firewall may drop all but what its backends serve."""
        vips = {vip.key for vip, _ in self._table.backends_on(address)} - self._table.routed
        return any(vip.protocol is Protocol.TCP for vip in vips)
