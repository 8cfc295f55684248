"""Who probably owns a rule that drops a packet, and the command that lets the packet pass."""

from shlex import quote

from pyminuteman.host.trace.rules import CONNTRACK_PRIORITY, Drop


def owner(drop: Drop) -> str:
    """Tell the owner from the names of tables and chains. A base chain belongs to whoever hangs chains into it."""
    table, rule = drop.table, drop.rule
    if table.tool == "nft":
        name = table.name.partition(" ")[2]
        return "firewalld" if name == "firewalld" else "Docker" if name.startswith("docker") else "nftables"
    names = [rule.chain]
    if rule.chain == drop.base.policy.chain:
        # A rule is the operator's own, except for firewalld's final REJECT.
        children = [other.next_chain for other in table.chains[rule.chain]]
        names = [name for name in children if not rule.number or (name.endswith("_ZONES") and rule.action == "reject")]
    if any(name.startswith("MINUTEMAN") for name in names) and rule.number:
        return "minuteman"
    # ufw leaves its chains behind when it is disabled, but empty.
    if any(name.startswith(("ufw-", "ufw6-")) and table.chains.get(name) for name in names):
        return "ufw"
    if any(name.endswith("_ZONES") or name.startswith(("IN_", "FWD_", "FWDI_")) for name in names):
        return "firewalld"
    return "Docker" if any(name.startswith("DOCKER") for name in names) else "iptables"


def culprit(drop: Drop) -> str:
    """The rule in words, such as ``ufw (policy DROP of chain INPUT in iptables table filter)``."""
    rule = drop.rule
    which = (
        rule.text if not rule.number else f"the rule with {rule.text}" if drop.table.tool == "nft" else f"rule `{rule.text}`"
    )
    return f"{owner(drop)} ({which} of chain {rule.chain} in {drop.table.tool} table {drop.table.name})"


def remedy(drop: Drop, network: str, backends: str = "") -> str:
    """The command that lets connections to ``network`` pass at this place.

    ufw cannot match what a connection was first sent to. After IPVS it needs the backend, or ``backends`` if that is given.
    """
    packet, who = drop.packet, owner(drop)
    if who == "minuteman":
        return "minuteman doctor --fix"
    if who == "ufw" and not packet.is_reply and packet.hook in {"input", "output", "forward"}:
        # Its rules are tried in order, so an exception to one of them must come first (ufw(8)).
        allow = "prepend allow" if "-user-" in drop.rule.chain else "allow"
        verb = {"input": allow, "output": f"{allow} out", "forward": f"route {allow}"}[packet.hook]
        return f"ufw {verb} to {network if packet.destination == packet.target else backends or packet.destination.address}"
    if who == "firewalld" and not packet.is_reply and packet.hook == "input":
        zone = f'"$(firewall-cmd --get-zone-of-interface={quote(packet.device_in)} || firewall-cmd --get-default-zone)"'
        address = network if packet.destination == packet.target else packet.destination.address
        rich = f"rule priority=-1 family=ipv{packet.version} destination address={address} accept"
        return f"firewall-cmd --permanent --zone={zone} --add-rich-rule='{rich}' && firewall-cmd --reload"
    return _nft(drop, network) if drop.table.tool == "nft" else _iptables(drop, network)


def _lacks_conntrack(drop: Drop) -> bool:
    return drop.base.priority <= CONNTRACK_PRIORITY or drop.packet.is_untracked


def _without_conntrack(drop: Drop, network: str) -> str:
    packet = drop.packet
    far_end = packet.source if packet.is_reply else packet.destination
    return network if far_end == packet.target else far_end.address


def _nft(drop: Drop, network: str) -> str:
    family = "ip" if drop.packet.version == 4 else "ip6"  # noqa: PLR2004 - IPv4
    match = f"ct original {family} daddr {network}"
    if _lacks_conntrack(drop):
        match = f"{family} {'saddr' if drop.packet.is_reply else 'daddr'} {_without_conntrack(drop, network)}"
    return f"nft insert rule {' '.join(map(quote, (*drop.table.name.split(' ', 1), drop.base.policy.chain)))} {match} accept"


def _iptables(drop: Drop, network: str) -> str:
    table, rule = drop.table, drop.rule
    match = f"-m conntrack --ctorigdst {network}"
    if _lacks_conntrack(drop):
        match = f"{'-s' if drop.packet.is_reply else '-d'} {_without_conntrack(drop, network)}"
    # Not at the top of INPUT: there it would come before our guard, and open the host's own ports at the VIP.
    place = f"-I {quote(rule.chain)} {rule.number}" if rule.number else f"-A {rule.chain}"
    if owner(drop) == "Docker" and drop.packet.hook == "forward" and "DOCKER-USER" in table.chains:
        place = "-I DOCKER-USER"  # Docker rewrites its other chains
    return f"{table.tool}{'' if table.name == 'filter' else f' -t {table.name}'} {place} {match} -j ACCEPT"
