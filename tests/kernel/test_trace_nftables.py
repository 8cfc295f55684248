"""``minuteman trace`` and ``doctor`` with nftables and iptables-nft."""

from collections.abc import Iterator

import pytest

from tests.support.balanced_host import CONTAINER, HOST
from tests.support.packet_filters import require_nftables
from tests.support.traced_host import TracedHost, host_without_daemon

pytestmark = pytest.mark.kernel

WALL = """nft -f - <<END
table inet wall {
    set admins { type ipv4_addr; flags interval; elements = { 192.168.0.0/16, 10.9.0.1-10.9.0.7 }; }
    chain services {
        tcp dport { 22, 400-500 } accept
        ip saddr @admins accept
        tcp flags & (fin | syn | rst | ack) != syn drop
    }
    chain input {
        type filter hook input priority 10; policy drop;
        ct state vmap { established : accept, invalid : drop }
        iifname "lo" accept
        meta l4proto { icmp, ipv6-icmp } accept
        iifname "b*" jump services
    }
    chain forward {
        type filter hook forward priority 10;
        meta nfproto ipv6 counter reject
    }
}
END"""


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[TracedHost]:
    require_nftables()
    with host_without_daemon(tmp_path_factory.mktemp("trace"), "nft") as made:
        yield made


def test_a_table_of_nftables(host: TracedHost) -> None:
    host.type(WALL)
    try:
        assert "policy drop of chain input" in host.assert_fixed(4, CONTAINER, "firewall", "nftables")["what"]
        findings = host.firewall_findings()
        assert [finding["fix"].split()[5:] for finding in findings if "ip6" in finding["fix"]] == [
            [chain, "ct", "original", "ip6", "daddr", "fd01::1", "accept"] for chain in ("input", "forward")
        ]
        host.assert_fixed(6, CONTAINER, "firewall", "nftables")
        host.type("; ".join(finding["fix"] for finding in findings))
        assert host.firewall_findings() == []
    finally:
        host.type("nft delete table inet wall")


def test_rules_of_iptables_nft(host: TracedHost) -> None:
    host.type("iptables-nft -P INPUT DROP")
    host.assert_fixed(4, HOST, "way back", "iptables")
    host.type("ip6tables-nft -A OUTPUT -p tcp -m multiport --dports 1,8000:9000 -j REJECT")
    host.assert_fixed(6, CONTAINER, "firewall", "iptables")
