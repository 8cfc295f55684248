"""Carries out the text for iptables-restore without a kernel."""

from pyminuteman.host.filter import iptables_rules as rules

OTHERS = {
    "nat": {
        "PREROUTING": ["-j DOCKER"],
        "OUTPUT": [],
        "POSTROUTING": ["-s 172.17.0.0/16 -j MASQUERADE"],
        "DOCKER": ["-j RETURN"],
    },
    "filter": {"INPUT": ["-p tcp -j ACCEPT"], "FORWARD": []},
}


def carried_out(saved: rules.SavedRules, text: str) -> dict[str, dict[str, list[str]]]:
    """What iptables-restore --noflush makes of it."""
    tables = {table: {chain: list(lines) for chain, lines in chains.items()} for table, chains in saved.items()}
    chains: dict[str, list[str]] = {}
    for line in text.splitlines():
        if line.startswith("*"):
            chains = tables.setdefault(line[1:], {})
        elif line.startswith(":"):
            chains[line[1:].split()[0]] = []
        elif line != "COMMIT":
            verb, chain, rule = [*line.split(" ", 2), ""][:3]
            match verb:
                case "-A":
                    chains[chain].append(rule)
                case "-I":
                    chains[chain].insert(0, rule.removeprefix("1 "))
                case "-D":
                    chains[chain].remove(rule)
                case "-F":
                    chains[chain].clear()
                case "-X":
                    assert not chains.pop(chain)
                    jumps = [rule for lines in chains.values() for rule in lines if rule.endswith(f"-j {chain}")]
                    assert not jumps
    return tables
