"""The rule in DOCKER-USER that lets a container on a bridge of this host answer the host's other containers through a VIP.

IPVS sends to such a container's own address, because its packets do not pass the engine's port mapping. The request leaves as the
host's own packet and always arrives. The reply is forwarded, and Docker before 28 drops all that goes from one of its bridges to
another (libnetwork/drivers/bridge/setup_ip_tables_linux.go). An ``accept`` in another table cannot undo that, so our rule is in
DOCKER-USER, the chain that Docker leaves to others.
"""

from __future__ import annotations

import socket
from collections.abc import Collection
from typing import Final

from pyminuteman.addresses import canonical_address
from pyminuteman.host.errors import HostSetupError
from pyminuteman.host.filter.iptables_rules import COMMENT, parse_saved
from pyminuteman.host.tools import run

STEP: Final = "containers"
_CHAIN: Final = "DOCKER-USER"
_SINCE_28: Final = "DOCKER-FORWARD"
"""A Docker with this chain accepts established connections before it isolates."""
_TOOL: Final = {4: "iptables", 6: "ip6tables"}
_ISOLATED: Final = "with Docker before 28, containers cannot reach a VIP's backends in other networks of this host"


def accept_replies(vips: Collection[str], version: int, netns: str | None = None) -> bool:
    """Have DOCKER-USER accept the replies of exactly these VIP addresses; return whether anything changed.

    Raises:
        HostSetupError: The rules are needed, or may be, and cannot be written.
    """
    found = _docker_chains(version, netns, is_needed=bool(vips))
    if found is None:
        return False
    tool, rules, is_isolating = found
    ours = {
        canonical_address(rule.partition("--ctorigdst ")[2].split()[0].partition("/")[0]): rule
        for rule in rules
        if "--ctorigdst " in rule and f"--comment {COMMENT} " in rule
    }
    wanted = set(vips) if is_isolating else set()
    lines = [f"-D {_CHAIN} {rule}" for vip, rule in ours.items() if vip not in wanted]
    lines += [f"-I {_CHAIN} {_rule(vip)}" for vip in sorted(wanted - ours.keys())]
    if lines:
        answer = run([f"{tool}-restore", "-w", "5", "--noflush"], stdin="\n".join(["*filter", *lines, "COMMIT\n"]), netns=netns)
        if not answer.ok:
            raise HostSetupError(STEP, f"{_ISOLATED}: {tool} refuses our rule in {_CHAIN} ({answer.error})")
    return bool(lines)


def _rule(vip: str) -> str:
    return (
        f"-m conntrack --ctstate RELATED,ESTABLISHED --ctorigdst {vip} --ctdir REPLY -m comment --comment {COMMENT} -j ACCEPT"
    )


def _docker_chains(version: int, netns: str | None, *, is_needed: bool) -> tuple[str, list[str], bool] | None:
    """The iptables that Docker uses, the rules of DOCKER-USER, and whether Docker drops replies; None without that chain."""
    answers = []
    # Naming a table would load it, so that is done only with the host's own choice of iptables.
    for variant, words in (("", ["-t", "filter"] * is_needed), ("-nft", []), ("-legacy", [])):
        tool = f"{_TOOL[version]}{variant}"
        answers.append(run([f"{tool}-save", *words], netns=netns))
        chains = parse_saved(answers[-1].output).get("filter", {})
        if _CHAIN in chains:
            return tool, chains[_CHAIN], _SINCE_28 not in chains
    if is_needed and not answers[0].ok and _may_isolate(version, is_installed=answers[0].code != 127):  # noqa: PLR2004 - see Answer
        hint = "install iptables; iptables-legacy also needs CAP_NET_RAW, which the drop-in iptables.conf gives"
        raise HostSetupError(STEP, f"{_ISOLATED}: Docker's rules cannot be read ({answers[0].error})", hint)
    return None


def _may_isolate(version: int, *, is_installed: bool) -> bool:
    """Whether there are signs of Docker's rules, when iptables cannot show them."""
    family = "ip" if version == 4 else "ip6"  # noqa: PLR2004 - IPv4
    has_chain, is_new = (run(["nft", "list", "chain", family, "filter", chain]).ok for chain in (_CHAIN, _SINCE_28))
    has_bridge = family == "ip" and any(name == "docker0" for _, name in socket.if_nameindex())
    return not is_new and (has_chain or (is_installed and has_bridge))
