"""Reads the output of ``iptables-save -c`` as rules. The matches are those of iptables(8) and iptables-extensions(8)."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from ipaddress import ip_address, ip_network
from typing import Final

from pyminuteman.host.trace.rules import Action, BaseChain, Packet, Rule, Table, Test

_PRIORITIES: Final = {"raw": -300, "mangle": -150, "filter": 0, "security": 50}
"""linux/netfilter_ipv4.h. The table ``nat`` may not drop."""
_ACTIONS: Final[Mapping[str, Action]] = {
    "ACCEPT": "accept",
    "DROP": "drop",
    "REJECT": "reject",
    "RETURN": "return",
    "NOTRACK": "notrack",
}
_CHAIN: Final = re.compile(r":(\S+) (\S+) \[(\d+):\d+\]")
_RULE: Final = re.compile(r"\[(\d+):\d+\] -A (\S+) ?(.*)")
_WORD: Final = re.compile(r'"(?:[^"\\]|\\.)*"|\S+')
_UNDERSTOOD: Final = frozenset({"tcp", "udp", "multiport", "conntrack", "state", "addrtype", "iprange", "comment"})
"""Modules that test nothing but what their options say."""


def parse_tables(text: str, tool: str, version: int) -> list[Table]:
    """The tables that can drop packets."""
    tables = []
    for section in re.split(r"(?m)^\*", text)[1:]:
        name, *lines = section.splitlines()
        if name not in _PRIORITIES:
            continue
        bases: list[BaseChain] = []
        chains: dict[str, list[Rule]] = {}
        positions: dict[str, int] = {}
        for line in lines:
            if found := _CHAIN.fullmatch(line):
                chain, policy, packets = found.groups()
                chains[chain], positions[chain] = [], 0
                if policy in _ACTIONS:
                    last = Rule(chain, 0, f"policy {policy}", _ACTIONS[policy], packets=int(packets))
                    bases.append(BaseChain(chain.lower(), _PRIORITIES[name], last))
            elif (found := _RULE.fullmatch(line)) and found[2] in chains:
                packets, chain, rule = found.groups()
                positions[chain] += 1
                chains[chain] += _rule(chain, positions[chain], rule, int(packets), chains)
        tables.append(Table(tool, name, frozenset({version}), bases, chains))
    return tables


def _rule(chain: str, position: int, text: str, packets: int, chains: Mapping[str, object]) -> Iterator[Rule]:
    """The rule, unless its target lets the packet go on, as LOG does."""
    tests: list[Test] = []
    for option, values, is_negated in _options(text):
        if option in {"-j", "-g"} and values:
            if values[0] in chains:
                yield Rule(chain, position, text, "jump" if option == "-j" else "goto", tests, values[0], packets)
            elif values[0] in _ACTIONS:
                yield Rule(chain, position, text, _ACTIONS[values[0]], tests, packets=packets)
            elif values[0] == "CT" and text.endswith(" --notrack"):
                yield Rule(chain, position, text, "notrack", tests, packets=packets)
            elif values[0] in {"NFQUEUE", "QUEUE"}:  # a program decides, and what it accepts skips the rest of the table
                yield Rule(chain, position, text, "accept", (*tests, lambda _packet: None), packets=packets)
            return
        if option != "--comment" and not (option == "-m" and _UNDERSTOOD.issuperset(values)):
            tests.append(partial(_test, option, values, is_negated=is_negated))


def _options(text: str) -> list[tuple[str, list[str], bool]]:
    options: list[tuple[str, list[str], bool]] = []
    previous = ""
    for word in _WORD.findall(text):
        if word.startswith("-") and previous != "--comment":
            options.append((word, [], previous == "!"))
        elif word != "!" and options:
            options[-1][1].append(word)
        previous = word
    return options


def _test(option: str, values: Sequence[str], packet: Packet, *, is_negated: bool) -> bool | None:
    if packet.is_untracked and option.startswith("--ct") and option != "--ctstate":
        return None
    try:
        return _MATCHES[option](packet, " ".join(values)) != is_negated
    except KeyError, ValueError:
        return None


def _in_network(address: str, text: str) -> bool:
    return ip_address(address) in ip_network(text, strict=False)


def _in_range(address: str, text: str) -> bool:
    first, last = (int(ip_address(end)) for end in text.split("-"))
    return first <= int(ip_address(address)) <= last


def _in_ports(port: int, text: str) -> bool:
    spans = (part.split(":") for part in text.split(","))
    return any(int(span[0]) <= port <= int(span[-1]) for span in spans)


def _is_device(device: str, text: str) -> bool:
    return device.startswith(text[:-1]) if text.endswith("+") else device == text


def _has_flags(packet: Packet, text: str) -> bool:
    mask, wanted = ({*part.lower().split(",")} - {"none"} for part in text.split())
    return packet.tcp_flags & mask == wanted


def _has_conntrack_state(packet: Packet, text: str) -> bool:
    states = text.lower().split(",")
    if packet.state in states:
        return True
    if "snat" in states and packet.is_reply:
        raise KeyError(text)  # we do not follow the table "nat", which may have masqueraded the connection
    return False


def _has_type(packet: Packet, address: str, text: str) -> bool:
    return ("LOCAL" if address in packet.local else "UNICAST") in text.split(",")


_MATCHES: Final[Mapping[str, Callable[[Packet, str], bool]]] = {
    "-s": lambda packet, text: _in_network(packet.place_of("source").address, text),
    "-d": lambda packet, text: _in_network(packet.place_of("destination").address, text),
    "-i": lambda packet, text: _is_device(packet.device_in, text),
    "-o": lambda packet, text: _is_device(packet.device_out, text),
    "-p": lambda packet, text: text in {packet.protocol, "all"},
    "-f": lambda _packet, _text: False,
    "--rt-type": lambda _packet, _text: False,  # our packets have no routing header
    "--src-range": lambda packet, text: _in_range(packet.place_of("source").address, text),
    "--dst-range": lambda packet, text: _in_range(packet.place_of("destination").address, text),
    "--sport": lambda packet, text: _in_ports(packet.place_of("source").port, text),
    "--sports": lambda packet, text: _in_ports(packet.place_of("source").port, text),
    "--dport": lambda packet, text: _in_ports(packet.place_of("destination").port, text),
    "--dports": lambda packet, text: _in_ports(packet.place_of("destination").port, text),
    "--tcp-flags": _has_flags,
    "--state": lambda packet, text: packet.state in text.lower().split(","),
    "--ctstate": _has_conntrack_state,
    "--ctdir": lambda packet, text: packet.is_reply == (text == "REPLY"),
    "--ctorigdst": lambda packet, text: _in_network(packet.target.address, text),
    "--ctorigdstport": lambda packet, text: _in_ports(packet.target.port, text),
    "--src-type": lambda packet, text: _has_type(packet, packet.source.address, text),
    "--dst-type": lambda packet, text: _has_type(packet, packet.destination.address, text),
}
