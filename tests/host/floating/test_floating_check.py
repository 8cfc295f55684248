"""What doctor finds out about floating addresses, with real devices in a network namespace of the test's own."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from pyminuteman._system.capabilities import Capability, Privileges
from pyminuteman.doctor import diagnosis
from pyminuteman.doctor.diagnosis import HostCheckOptions
from pyminuteman.host.findings import Finding, Severity
from pyminuteman.host.floating import leases
from pyminuteman.host.options import HostSettings
from pyminuteman.host.sysctls import write_sysctl
from pyminuteman.host.trace import iptables_save, kernel
from tests.support.host_namespaces import own_namespace
from tests.support.kernel import ip

OK, WARNING, ERROR = Severity.OK, Severity.WARNING, Severity.ERROR
ADDRESS = "10.1.0.10"


@pytest.fixture(autouse=True)
def lan() -> Iterator[None]:
    with own_namespace():
        ip("link add up0 type bridge", "link set up0 up", "addr add 10.1.0.1/24 dev up0", "route add default via 10.1.0.2")
        write_sysctl("net.ipv4.ip_forward", "1")
        for name in ("all.arp_ignore", "all.arp_announce", "up0.arp_ignore", "up0.arp_announce"):
            write_sysctl(f"net.ipv4.conf.{name}", "0")
        yield


def found(group: str, *floating: str, managed: tuple[str, ...] = (), **host: Any) -> list[Finding]:
    """The findings of one group of doctor's checks."""
    options = HostCheckOptions(host=HostSettings(floating=floating, **host), managed=managed)
    return list(dict(diagnosis._checks(options))[group]())


def test_an_address_of_the_lan_is_fine_on_a_standby_and_on_the_holder() -> None:
    assert found("network.floating") == []
    expected = [(OK, f"{ADDRESS} can float on up0")]
    assert [(finding.severity, finding.what) for finding in found("network.floating", ADDRESS)] == expected
    leases.lease(ADDRESS, leases.index_of("up0"))
    assert [(finding.severity, finding.what) for finding in found("network.floating", ADDRESS)] == expected


@pytest.mark.parametrize(
    ("address", "cause", "fix"),
    [
        ("10.2.0.10", "no Ethernet device of this host has an address in its subnet", "choose a free address"),
        ("10.1.0.2", "it is the gateway of up0", "put a free address"),
        ("10.1.0.255", "it is reserved in the subnet 10.1.0.0/24", "put a free address"),
    ],
)
def test_an_unusable_address(address: str, cause: str, fix: str) -> None:
    bad, good = found("network.floating", address, ADDRESS)
    assert (bad.severity, bad.what, good.severity) == (ERROR, f"this host cannot hold {address}: {cause}", OK)
    assert bad.fix.startswith(fix)


def test_an_address_of_another_program_on_a_host_that_does_not_forward() -> None:
    ip(f"addr add {ADDRESS}/32 dev up0")
    write_sysctl("net.ipv4.ip_forward", "0")
    used, forwarding = found("network.floating", ADDRESS)
    assert (used.severity, forwarding.severity) == (WARNING, ERROR)
    assert "another program" in used.what
    assert forwarding.what.endswith("net.ipv4.ip_forward is 0")
    assert "net.ipv4.ip_forward=1" in forwarding.fix


def test_arp_settings_matter_if_the_daemon_may_not_set_them() -> None:
    (wrong,) = found("network.floating", ADDRESS, sysctls=False)
    assert wrong.severity is ERROR
    assert "net.ipv4.conf.up0.arp_ignore=3" in wrong.fix
    write_sysctl("net.ipv4.conf.up0.arp_ignore", "3")
    write_sysctl("net.ipv4.conf.up0.arp_announce", "2")
    assert [finding.severity for finding in found("network.floating", ADDRESS, sysctls=False)] == [OK]


def test_only_floating_addresses_may_be_in_the_hosts_network() -> None:
    assert [finding.severity for finding in found("network.arp", ADDRESS, managed=("11.0.0.0/8", f"{ADDRESS}/32"))] == [OK]
    for network in ("10.1.0.11/32", "10.1.0.10/31", "10.1.0.0/24"):
        (finding,) = found("network.arp", ADDRESS, managed=(network,))
        assert finding.severity is WARNING
        assert "host.floating" in finding.fix


def test_floating_addresses_need_raw_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    now = replace(Privileges.now(), effective=1 << Capability.NET_ADMIN)
    monkeypatch.setattr(Privileges, "now", lambda: now)
    assert not any(finding.id == "rights.net_raw" for finding in found("rights"))
    (raw,) = (finding for finding in found("rights", ADDRESS, masquerade="iptables") if finding.id == "rights.net_raw")
    assert raw.severity is ERROR
    assert "floating.conf" in raw.why


def test_a_firewall_that_stops_the_lan_is_a_warning_even_beside_containers(monkeypatch: pytest.MonkeyPatch) -> None:
    rules = "*filter\n:INPUT ACCEPT [0:0]\n[0:0] -A INPUT -i up0 -m conntrack --ctstate NEW -j DROP\nCOMMIT\n"
    monkeypatch.setattr(kernel, "firewall", lambda version: (iptables_save.parse_tables(rules, "iptables", version), []))
    ip("link add docker0 type bridge", "link set docker0 up", "addr add 172.17.0.1/16 dev docker0")
    assert not any(finding.severity is WARNING for finding in found("network.firewall"))
    (warning,) = (finding for finding in found("network.firewall", ADDRESS) if finding.severity is WARNING)
    assert f"connections from other machines on up0 to VIPs in {ADDRESS}/32" in warning.what


def test_undo_removes_a_leftover_lease_and_no_other_address() -> None:
    leases.lease(ADDRESS, leases.index_of("up0"))
    ip("addr add 10.1.0.11/32 dev up0")
    host = HostSettings(floating=(ADDRESS, "10.1.0.11"), masquerade="none", guard=False, portmap_bypass=False, sysctls=False)
    assert "floating" in diagnosis.undo(HostCheckOptions(host=host))
    assert {assigned.address for assigned in leases.read_addresses(host.device) if assigned.address.startswith("10.")} == {
        "10.1.0.1",
        "10.1.0.11",
    }
