"""Reads the output of ``nft -j list ruleset`` as rules. The format is that of libnftables-json(5)."""

from collections.abc import Container, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Any, Final

from pyminuteman.host.filter.nft_table import TABLE
from pyminuteman.host.trace.rules import Action, BaseChain, Packet, Rule, Table, Test

_VERSIONS: Final = {"ip": frozenset({4}), "ip6": frozenset({6}), "inet": frozenset({4, 6})}
_ACTIONS: Final[Sequence[Action]] = ("accept", "drop", "reject", "return", "jump", "goto", "notrack")
_HARMLESS: Final = frozenset({"counter", "log", "mangle", "set"})
_HEADERS: Final = frozenset({"ip", "ip6", "tcp", "udp", "udplite", "sctp", "dccp", "icmp", "icmpv6", "igmp", "esp", "ah"})

Sets = Mapping[str, Sequence[Any]]


class _OtherProtocol(Exception):
    """The packet lacks the header that a rule looks at, so the rule does not match, even with ``!=``."""


def parse_tables(listing: Mapping[str, Any], skipped: Container[tuple[str, str, str]] = ()) -> list[Table]:
    """The tables of others. ``skipped`` has the family, table and name of base chains that were read from iptables."""
    items: dict[tuple[str, str], list[tuple[str, Any]]] = {}
    dormant = set()
    for item in listing.get("nftables", ()):
        for kind, what in item.items():
            if kind == "table" and "dormant" in what.get("flags", ()):
                dormant.add((what["family"], what["name"]))
            elif "table" in what and what.get("family") in _VERSIONS and not what["table"].startswith(TABLE):
                items.setdefault((what["family"], what["table"]), []).append((kind, what))
    tables = []
    for (family, name), inside in items.items():
        sets = {f"@{what['name']}": what.get("elem", ()) for kind, what in inside if kind in {"set", "map"}}
        bases: list[BaseChain] = []
        chains: dict[str, list[Rule]] = {}
        for kind, what in inside:
            if kind == "chain" and "hook" in what and what["type"] != "nat" and (family, name, what["name"]) not in skipped:
                policy = what.get("policy", "accept")
                bases.append(BaseChain(what["hook"], what["prio"], Rule(what["name"], 0, f"policy {policy}", policy)))
            elif kind == "rule":
                chains.setdefault(what["chain"], []).extend(_rules(what, sets))
        if bases and (family, name) not in dormant:
            tables.append(Table("nft", f"{family} {name}", _VERSIONS[family], bases, chains))
    return tables


def _rules(rule: Mapping[str, Any], sets: Sets) -> Iterator[Rule]:
    """The rule if it has a verdict; for a verdict map, one rule for each element."""
    tests: list[Test] = []
    packets = None

    def with_verdict(verdict: Mapping[str, Any], *more: Test) -> Iterator[Rule]:
        for action in filter(verdict.__contains__, _ACTIONS):
            target = verdict[action]["target"] if action in {"jump", "goto"} else ""
            yield Rule(rule["chain"], rule["handle"], f"handle {rule['handle']}", action, (*tests, *more), target, packets)

    for statement in rule.get("expr", ()):
        ((kind, what),) = statement.items()
        if kind == "match":
            tests.append(partial(_test, what["left"], what["op"], what["right"], sets))
        elif kind == "vmap":
            for key, verdict in _elements(what["data"], sets):
                yield from with_verdict(verdict, partial(_test, what["key"], "==", key, sets))
        elif kind in _ACTIONS:
            yield from with_verdict(statement)
        elif kind == "counter" and isinstance(what, Mapping):
            packets = what["packets"]
        elif kind not in _HARMLESS:
            tests.append(lambda _packet: None)
            # With a queue, a program decides. What it accepts skips the rest of the base chain.
            yield from with_verdict({"accept": None} if kind == "queue" else {})


def _elements(right: Any, sets: Sets) -> Sequence[Any]:
    elements = sets[right] if isinstance(right, str) else right["set"]
    return elements if isinstance(elements, list | tuple) else [elements]


def _test(left: Any, operator: str, right: Any, sets: Sets, packet: Packet) -> bool | None:
    try:
        value = _value(left, packet)
        if operator in {"<", ">", "<=", ">="}:
            return bool({"<": value < right, ">": value > right, "<=": value <= right, ">=": value >= right}[operator])
        if packet.is_reply and isinstance(value, frozenset) and "snat" in str(right):
            return None  # we do not follow the chains of NAT, which may have masqueraded the connection
        if operator == "in" and isinstance(value, frozenset):
            return bool(value & _flags(right))
        return _equals(value, right, sets) != (operator == "!=")
    except _OtherProtocol:
        return False
    except LookupError, TypeError, ValueError:  # an expression that we do not know
        return None


def _value(expression: Mapping[str, Any], packet: Packet) -> Any:  # noqa: PLR0911 - one for each kind of expression
    ((kind, what),) = expression.items()
    network = "ip" if packet.version == 4 else "ip6"  # noqa: PLR2004 - IPv4
    if kind == "concat":
        return tuple(_value(part, packet) for part in what)
    if kind == "&":
        return _value(what[0], packet) & _flags(what[1])
    if kind == "payload":
        if what["protocol"] in _HEADERS - {network, packet.protocol}:
            raise _OtherProtocol
        if what["field"] in {"saddr", "daddr"} and what["protocol"] != "ether":
            return ip_address(packet.place_of("source" if what["field"] == "saddr" else "destination").address)
        if what["field"] in {"sport", "dport"}:
            return packet.place_of("source" if what["field"] == "sport" else "destination").port
        return {
            "protocol": packet.protocol,
            "nexthdr": packet.protocol,
            "flags": packet.tcp_flags,
        }[what["field"] if what["protocol"] != "ether" else ""]
    if kind == "fib" and what["result"] == "type":
        end = packet.source if "saddr" in what["flags"] else packet.destination
        return "local" if end.address in packet.local else "unicast"
    if kind == "ct" and what["key"] != "state" and packet.is_untracked:
        raise KeyError(kind)
    if kind == "ct" and what["key"] in {"ip daddr", "ip6 daddr"} - {f"{network} daddr"}:
        raise _OtherProtocol
    return {
        "meta iif": packet.device_in,
        "meta iifname": packet.device_in,
        "meta oif": packet.device_out,
        "meta oifname": packet.device_out,
        "meta l4proto": packet.protocol,
        "meta nfproto": f"ipv{packet.version}",
        "meta protocol": network,
        "meta pkttype": "host",
        "ct state": packet.state,
        "ct status": frozenset({"confirmed", "seen-reply"} if packet.is_reply else ()),  # IPVS does not set "dnat"
        "ct direction": "reply" if packet.is_reply else "original",
        "ct original daddr": ip_address(packet.target.address),
        f"ct original {network} daddr": ip_address(packet.target.address),
        "ct original proto-dst": packet.target.port,
    }[" ".join(filter(None, (kind, what.get("dir"), what["key"])))]


def _flags(right: Any) -> frozenset[str]:
    if isinstance(right, str):
        return frozenset({right})
    parts = right if isinstance(right, list) else () if right == 0 else right["|"]
    return frozenset(flag for part in parts for flag in _flags(part))


def _equals(value: Any, right: Any, sets: Sets) -> bool:  # noqa: PLR0911 - one for each kind of expression
    if (isinstance(right, str) and right.startswith("@")) or (isinstance(right, Mapping) and "set" in right):
        return any(_equals(value, element, sets) for element in _elements(right, sets))
    if isinstance(value, frozenset):
        return value == _flags(right)
    if isinstance(right, list):
        return any(_equals(value, element, sets) for element in right)
    is_address = isinstance(value, IPv4Address | IPv6Address)
    if not isinstance(right, Mapping):
        if isinstance(value, str):
            return fnmatchcase(value, right)
        return bool(value == (ip_address(right) if is_address else int(right)))
    if "elem" in right:
        return _equals(value, right["elem"]["val"], sets)
    if "concat" in right:
        return all(_equals(*pair, sets) for pair in zip(value, right["concat"], strict=True))
    if "prefix" in right:
        return value in ip_network((right["prefix"]["addr"], right["prefix"]["len"]), strict=False)
    first, last = (ip_address(end) if is_address else end for end in right["range"])
    return bool(first <= value <= last)
