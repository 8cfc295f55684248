"""Firewall rules of any tool in one form, and what they do to a packet.

A test of a rule is true, false, or None where we cannot tell, as for a rate limit. Both ways are then followed. A packet must
pass every base chain of a hook: ``accept`` ends only its own base chain, and ``drop`` is final (nft(8), VERDICT STATEMENT).
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final, Literal, NamedTuple

from pyminuteman.addresses import Endpoint

CONNTRACK_PRIORITY: Final = -200
"""Chains up to this priority see a packet before its connection is known (linux/netfilter_ipv4.h)."""
_DEPTH_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class Packet:
    """A packet at one hook.

    Attributes:
        target: Where the client has connected to, which is conntrack's original destination.
        is_reply: It answers the first packet. Otherwise it is the first packet.
        device_in: Empty at a hook that has none; the same holds for ``device_out``.
        local: Those of its two addresses that are this host's.
        before: Only chains of a lower priority see the packet in this form.
        is_of_any_client: The client's address and port are only examples, so a test of them has no known result.
        is_untracked: A rule has kept it out of conntrack.
    """

    protocol: str
    source: Endpoint
    destination: Endpoint
    target: Endpoint
    is_reply: bool = False
    hook: str = ""
    device_in: str = ""
    device_out: str = ""
    local: frozenset[str] = frozenset()
    before: int = 1 << 31
    is_of_any_client: bool = False
    is_untracked: bool = False

    def place_of(self, end: Literal["source", "destination"]) -> Endpoint:
        """One end. Raises KeyError, as for any test that we cannot follow, if it stands for any client."""
        if self.is_of_any_client and self.is_reply == (end == "destination"):
            raise KeyError(end)
        return self.source if end == "source" else self.destination

    @property
    def version(self) -> int:
        return 6 if ":" in self.target.address else 4

    @property
    def state(self) -> str:
        if self.is_untracked:
            return "untracked"
        return "established" if self.is_reply else "new"

    @property
    def tcp_flags(self) -> frozenset[str]:
        return frozenset({"syn", "ack"} if self.is_reply else {"syn"})


Test = Callable[[Packet], bool | None]
Action = Literal["accept", "drop", "reject", "return", "jump", "goto", "notrack"]


@dataclass(frozen=True, slots=True)
class Rule:
    """A rule that has a verdict or keeps a packet out of conntrack, or a chain's policy.

    Attributes:
        number: Its position for iptables, and its handle for nftables; 0 for a policy.
        packets: Its counter; None if it has none.
    """

    chain: str
    number: int
    text: str
    action: Action
    tests: Sequence[Test] = ()
    next_chain: str = ""
    packets: int | None = None


class BaseChain(NamedTuple):
    """A chain that the kernel calls at a hook."""

    hook: str
    priority: int
    policy: Rule


@dataclass(frozen=True, slots=True)
class Table:
    """A table. ``tool`` is the command that edits it, and ``name`` is what that command calls it."""

    tool: str
    name: str
    versions: frozenset[int]
    bases: Sequence[BaseChain]
    chains: Mapping[str, Sequence[Rule]]


class Drop(NamedTuple):
    """A rule that may drop or reject a packet. It ``is_certain`` if the packet has no way through the base chain."""

    table: Table
    base: BaseChain
    rule: Rule
    packet: Packet
    is_certain: bool

    @property
    def key(self) -> tuple[str, str, str, str]:
        """What identifies the rule in another reading of the tables."""
        return self.table.tool, self.table.name, self.rule.chain, self.rule.text


class _Ways(NamedTuple):
    drops: list[tuple[Rule, bool]]
    """Each rule that may drop the packet, and whether all the tests that lead to it are known to be true."""
    accepts: bool
    returns: bool


def all_of(answers: Iterable[bool | None]) -> bool | None:
    """False if any is false, otherwise None if any is unknown."""
    result: bool | None = True
    for answer in answers:
        if answer is None:
            result = None
        elif not answer:
            return False
    return result


def drops(tables: Iterable[Table], packets: Iterable[Packet]) -> Iterator[Drop]:
    """The rules that may drop these packets, in the order in which the packets meet them."""
    bases = sorted(((table, base) for table in tables for base in table.bases), key=lambda pair: pair[1].priority)
    for packet in packets:
        for table, base in bases:
            if base.hook == packet.hook and base.priority < packet.before and packet.version in table.versions:
                ways = _walk(table, base.policy.chain, packet, {}, 0)
                by_policy = [(base.policy, True)] if ways.returns and base.policy.action == "drop" else []
                passes = ways.accepts or (ways.returns and not by_policy)
                for rule, matches in (*ways.drops, *by_policy):
                    yield Drop(table, base, rule, packet, matches and not passes)


def is_untracked(tables: Iterable[Table], packet: Packet) -> bool | None:
    """Whether a rule keeps a packet out of conntrack at its first hook; None if we cannot tell."""
    early = replace(packet, before=CONNTRACK_PRIORITY + 1)
    found = list(drops(map(_dropping_the_untracked, tables), [early]))
    if any(drop.is_certain for drop in found):
        return True
    return None if found else False


def _dropping_the_untracked(table: Table) -> Table:
    """A copy of a table that drops exactly the packets that it would keep out of conntrack."""
    swapped: Mapping[Action, Action] = {"notrack": "drop", "drop": "accept", "reject": "accept"}

    def swap(rule: Rule) -> Rule:
        return replace(rule, action=swapped.get(rule.action, rule.action))

    bases = [base._replace(policy=swap(base.policy)) for base in table.bases]
    return replace(table, bases=bases, chains={name: list(map(swap, rules)) for name, rules in table.chains.items()})


def _walk(table: Table, chain: str, packet: Packet, known: dict[str, _Ways], depth: int) -> _Ways:
    if depth > _DEPTH_MAX:  # the kernel refuses loops, so this is only for a listing that changed while it was read
        return _Ways([], accepts=True, returns=True)
    found: dict[int, tuple[Rule, bool]] = {}
    accepts = returns = False
    for rule in table.chains.get(chain, ()):
        if rule.action == "notrack":  # the packet goes on
            continue
        matches = all_of(test(packet) for test in rule.tests)
        if matches is False:
            continue
        if rule.next_chain:
            if rule.next_chain not in known:
                known[rule.next_chain] = _walk(table, rule.next_chain, packet, known, depth + 1)
            ways = known[rule.next_chain]
        else:
            ways = _Ways([(rule, True)] * (rule.action in {"drop", "reject"}), rule.action == "accept", rule.action == "return")
        found |= {id(drop): (drop, sure and bool(matches)) for drop, sure in ways.drops}
        accepts |= ways.accepts
        returns |= ways.returns and rule.action != "jump"
        if matches and not (ways.returns and rule.action == "jump"):
            return _Ways([*found.values()], accepts, returns)
    return _Ways([*found.values()], accepts, returns=True)


def counters(tables: Iterable[Table]) -> dict[tuple[str, str, str, str], int]:
    """The counters of rules and policies, by :attr:`Drop.key`."""
    found: dict[tuple[str, str, str, str], int] = {}
    for table in tables:
        for rule in (*(base.policy for base in table.bases), *(rule for chain in table.chains.values() for rule in chain)):
            if rule.packets is not None:
                key = table.tool, table.name, rule.chain, rule.text
                found[key] = found.get(key, 0) + rule.packets
    return found
