"""What the reader of the firewall says about a director that keeps routed clients out of conntrack."""

import subprocess

import pytest

from pyminuteman.host.trace.outside import Way, blocked_services
from pyminuteman.ipvs import ServiceKey
from tests.support.packet_filters import require_nftables

pytestmark = pytest.mark.kernel

WEB = ServiceKey.tcp("192.0.2.100", 80)
NFT = """nft -f - <<END
table inet own {{
    chain early {{ type filter hook prerouting priority raw; {early}; }}
    chain input {{ type filter hook input priority 0; policy drop; ct state {states} accept; }}
}}
END"""
IPTABLES = (
    "{tool} -t raw -A PREROUTING {early} && {tool} -P INPUT DROP && {tool} -A INPUT -m conntrack --ctstate {states} -j ACCEPT"
)
EARLY_RULES = {
    "all": ("ip daddr 192.0.2.100 tcp dport 80 notrack", "-d 192.0.2.100 -p tcp --dport 80 -j CT --notrack"),
    "some": ("ip saddr 10.0.0.0/8 notrack", "-s 10.0.0.0/8 -j NOTRACK"),
    "none": ("udp dport 53 notrack", "-p udp --dport 53 -j NOTRACK"),
}
"""By the VIP's clients that they keep out of conntrack."""


def shell(command: str) -> None:
    subprocess.run(["sh", "-ec", command], check=True)


def cause() -> str:
    return blocked_services({WEB: Way("eth0", frozenset(), is_routed=True)}).get(WEB, "")


@pytest.mark.parametrize("tool", ["nft", "iptables-nft"])
@pytest.mark.parametrize(
    ("untracked", "accepted", "is_dropped"),
    [
        ("all", "established,untracked", False),
        ("all", "established,new", True),
        ("none", "established,untracked", True),
        ("none", "new", False),
        ("some", "untracked", False),
        ("some", "new", False),
        ("some", "established", True),
    ],
)
def test_routed_clients_are_dropped_only_if_no_state_that_they_can_have_passes(tool, untracked, accepted, is_dropped) -> None:
    require_nftables()
    for_nft, for_iptables = EARLY_RULES[untracked]
    if tool == "nft":
        shell(NFT.format(early=for_nft, states=accepted))
    else:
        shell(IPTABLES.format(tool=tool, early=for_iptables, states=accepted))
    found = cause()
    assert bool(found) == is_dropped, found
    if is_dropped and untracked == "all":
        fix = found.partition("Type: ")[2]
        assert "ct " not in fix
        assert "conntrack" not in fix, "an untracked packet matches no such rule"
        shell(fix)
        assert cause() == ""
