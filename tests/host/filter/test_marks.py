"""The rules that mark further ports, as text. kernel/test_every_path.py shows that they work."""

import json
from dataclasses import replace

import pytest

from pyminuteman.host.filter import iptables_rules, nft_table
from pyminuteman.host.filter.marks import marked_of, without_marks
from pyminuteman.host.filter.sets import Listed, Parts, Port
from pyminuteman.ipvs import ServiceKey
from pyminuteman.ipvs.port_groups import MARK, PortGroup

OWN, SHARED = ServiceKey.tcp("198.18.0.1", 21), ServiceKey.tcp("192.0.2.10", 21)
GROUPS = [PortGroup(key, MARK | number << 3, ((21, 21), (30000, 30099))) for number, key in enumerate((OWN, SHARED))]
WITHOUT = replace(Listed.of((), [OWN]), shared=frozenset({Port(SHARED.address, "tcp", 21)}))
CONTENT = replace(WITHOUT, marked=marked_of(GROUPS))
SOME_PARTS = [Parts(clamp=True), Parts(masquerade=False), Parts(guard=False, bypass=False)]


def test_a_host_without_such_a_vip_has_no_rule_for_them() -> None:
    rules = json.dumps(nft_table.install(WITHOUT, Parts(clamp=True))) + iptables_rules.install(4, WITHOUT, Parts(), {})
    assert [word for word in ("marking", "marked", "marks4", "MARK", f"{MARK:#x}") if word in rules] == []


@pytest.mark.parametrize("parts", SOME_PARTS)
def test_nftables_gives_back_what_was_written(parts: Parts) -> None:
    items = [command["add"] for command in nft_table.install(CONTENT, parts) if "add" in command]
    sets = [{"set": item["element"]} for item in items if "element" in item]
    listing = {"nftables": [*items, *sets]}
    assert (nft_table.is_whole(listing, parts), nft_table.listed(listing)) == (True, CONTENT)


@pytest.mark.parametrize("parts", SOME_PARTS)
def test_iptables_does_too(parts: Parts) -> None:
    lines = iptables_rules.install(4, CONTENT, parts, {}).splitlines()
    first = [line.replace(" 1 ", " ", 1).replace("-I", "-A", 1) for line in lines if line.startswith("-I")]
    saved: dict = {}
    for table in ("nat", "filter"):
        own = lines[lines.index(f"*{table}") :]
        own = own[: own.index("COMMIT")]
        rules = [
            line
            for line in first
            if any(f":{line.split()[1]} " in one or line.split()[-1] in one for one in own if one[0] == ":")
        ]
        saved |= iptables_rules.parse_saved("\n".join([*(line for line in own if line[0] in "*:"), *rules, *own]))
    assert iptables_rules.listed(saved).marked == CONTENT.marked
    assert iptables_rules.is_whole(4, saved, parts)
    assert not iptables_rules.is_whole(4, saved, replace(parts, bypass=not parts.bypass))


def test_the_status_names_the_vips_without_marks() -> None:
    assert without_marks(GROUPS[:1], "of this").startswith("tcp 198.18.0.1:21: only the first port works")
