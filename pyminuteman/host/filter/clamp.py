"""The iptables chains that clamp the MSS of connections to VIPs, as text for iptables-restore(8). Pure.

A client on this host reaches a VIP by a local route, so it announces the loopback's MSS, and a backend with a larger MTU sends
segments that never arrive. TCPMSS lowers the MSS of a SYN to what fits the route to the backend, and never raises it
(tcpmss_mangle_packet in net/netfilter/xt_TCPMSS.c). Only SYNs that IPVS forwards enter the chains.

They are in the table ``mangle``, apart from the other rules, so that a kernel without its modules loses nothing else.
"""

from collections.abc import Iterable, Mapping
from typing import Final

from pyminuteman.host.filter.iptables_rules import COMMENT, PROBE_CHAIN, SavedRules, destination_match, without_implied
from pyminuteman.host.filter.sets import Listed, family_of

MODULES: Final = "iptable_mangle ip6table_mangle xt_TCPMSS xt_ipvs"
_SELECT, _CLAMP = "MINUTEMAN-MSS", "MINUTEMAN-CLAMP"
_SYN: Final = "-p tcp -m tcp --tcp-flags SYN,RST,ACK SYN"
_FORWARDED: Final = f"{_SYN} -m ipvs --ipvs"
_TARGET: Final = "-j TCPMSS --clamp-mss-to-pmtu"


def _rules(version: int, content: Listed) -> list[str]:
    places = [(address, 0) for address in content.addresses]
    places += [(port.address, port.port) for port in content.shared if port.protocol == "tcp"]
    rules = []
    for address, port in sorted(place for place in places if family_of(place[0]) == version):
        # By NAT the packet has the backend's address, and by direct routing still the VIP's.
        rules.append(f"-m ipvs --vaddr {address}{f' --vport {port}' if port else ''} -j {_CLAMP}")
        rules.append(f"{destination_match(address)}{f' -p tcp -m tcp --dport {port}' if port else ''} -j {_CLAMP}")
    if content.all_but is not None:
        others = sorted(address for address in content.all_but if family_of(address) == version)
        rules += [*(f"-m ipvs --vaddr {address} -j RETURN" for address in others), f"-j {_CLAMP}"]
    return rules


def _text(lines: Iterable[str]) -> str:
    body = "".join(f"{line}\n" for line in lines)
    return f"*mangle\n{body}COMMIT\n" if body else ""


def _chains(saved: SavedRules) -> Mapping[str, list[str]]:
    return saved.get("mangle", {})


def _jumps(saved: SavedRules) -> list[str]:
    return [rule for rule in _chains(saved).get("POSTROUTING", ()) if rule.endswith(f"-j {_SELECT}")]


def install(version: int, content: Listed, there: SavedRules) -> str:
    """Input that creates or replaces the chains; ``there`` is the current ruleset."""
    return _text(
        [
            *(f":{chain} - [0:0]" for chain in (_SELECT, _CLAMP)),
            *(f"-D POSTROUTING {rule}" for rule in _jumps(there)),
            f"-I POSTROUTING 1 {_FORWARDED} -m comment --comment {COMMENT} -j {_SELECT}",
            f"-A {_CLAMP} {_SYN} {_TARGET}",
            *(f"-A {_SELECT} {rule}" for rule in _rules(version, content)),
        ]
    )


def update(version: int, more: Listed, less: Listed) -> str:
    """Input that adds and removes VIPs."""
    return _text(f"{verb} {_SELECT} {rule}" for verb, part in (("-A", more), ("-D", less)) for rule in _rules(version, part))


def remove(there: SavedRules) -> str:
    """Input that removes the chains and their jump; empty if there are none."""
    ours = [chain for chain in (_SELECT, _CLAMP) if chain in _chains(there)]
    jumps = [f"-D POSTROUTING {rule}" for rule in _jumps(there)]
    return _text([*jumps, *(f"-{verb} {chain}" for verb in "FX" for chain in ours)])


def probe() -> tuple[str, str]:
    """Two inputs: one adds a test rule with every feature we use, the other removes it."""
    add = [f":{PROBE_CHAIN} - [0:0]", f"-A {PROBE_CHAIN} {_FORWARDED} -m comment --comment {COMMENT} {_TARGET}"]
    return _text(add), _text(f"-{verb} {PROBE_CHAIN}" for verb in "FX")


def addresses(saved: SavedRules) -> frozenset[str]:
    """The addresses that are clamped on every port."""
    rules = (without_implied(rule).split() for rule in _chains(saved).get(_SELECT, ()))
    return frozenset(words[3] for words in rules if words[2:3] == ["--vaddr"] and words[4:] == ["-j", _CLAMP])


def is_whole(version: int, saved: SavedRules, content: Listed) -> bool:
    """Whether the jump is there, and the chains clamp exactly these VIPs."""
    chains = _chains(saved)
    return (
        len(_jumps(saved)) == 1
        and chains.get(_CLAMP) == [f"{_SYN} {_TARGET}"]
        and sorted(map(without_implied, chains.get(_SELECT, ()))) == sorted(_rules(version, content))
    )
