"""Which real rulesets are certain to stop all outside clients of an exported address."""

import subprocess

import pytest

from pyminuteman.addresses import Endpoint
from pyminuteman.host.findings import Severity
from pyminuteman.host.trace.forecast import check_firewall
from pyminuteman.host.trace.outside import closed_services, way_from_routers
from pyminuteman.ipvs import ServiceKey
from tests.support.packet_filters import require_nftables

pytestmark = pytest.mark.kernel

HOST = """ip link set lo up
for name in public private docker0; do ip link add $name up type dummy; done
ip address add 10.1.1.1/24 dev public; ip route add default via 10.1.1.254
ip address add 10.0.0.1/24 dev private; ip address add fd07::1/64 dev private nodad"""
WEB, WEB6 = ServiceKey.tcp("192.0.2.100", 80), ServiceKey.tcp("2001:db8:100::1", 80)
BACKENDS = {WEB: ("10.0.0.1", "10.0.0.5", "10.0.0.6"), WEB6: ("fd07::5",)}
"""The first is on this host, so its replies are not forwarded."""


def shell(command: str) -> None:
    subprocess.run(["sh", "-ec", command], check=True)


def cause(key: ServiceKey = WEB, *, is_routed: bool = False) -> str:
    way = way_from_routers([Endpoint(address, 8080) for address in BACKENDS[key]], is_routed=is_routed)
    return closed_services({key: way}).get(key, "")


@pytest.fixture(autouse=True)
def host() -> None:
    require_nftables()
    shell(HOST)


@pytest.mark.parametrize("tool", ["iptables-nft", "iptables-legacy"])
def test_dockers_policy_stops_all_clients_until_the_fix_is_typed(tool: str) -> None:
    rules = "-P FORWARD DROP", "-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", "-A FORWARD -o docker0 -j ACCEPT"
    shell("\n".join(f"{tool} {rule}" for rule in rules))
    assert cause(is_routed=True) == ""
    shell("ipvsadm -A -t 192.0.2.100:80; ipvsadm -a -t 192.0.2.100:80 -r 10.0.0.5:8080 -m")
    first, *_ = check_firewall(["192.0.2.100/32"], forward=False, exported=[WEB.address])
    assert (first.severity, "outside clients" in first.what) == (Severity.WARNING, True)
    fix = cause().partition("Type: ")[2]
    assert "DOCKER-USER" in fix
    shell(fix)
    assert cause() == ""


def test_an_exception_for_some_clients_or_backends_is_not_certain() -> None:
    shell("nft 'add table inet own; add chain inet own f { type filter hook forward priority 0; policy drop; }'")
    for match in "ip daddr 203.0.113.0/24", "oifname private", "tcp dport 123", "ip saddr 10.0.0.6", "ct status snat", "mark 1":
        shell(f"nft 'flush chain inet own f; add rule inet own f meta nfproto ipv4 {match} accept'")
        assert cause() == "", match
    shell(cause(WEB6).partition("Type: ")[2] or "false")
    assert cause(WEB6) == ""
