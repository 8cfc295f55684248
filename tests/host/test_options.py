"""Host set-up options."""

from pyminuteman.host.filter.sets import Parts, Port
from pyminuteman.host.options import HostSettings
from pyminuteman.ipvs import ServiceKey


def test_settings_select_the_rule_groups() -> None:
    assert HostSettings().parts == Parts(masquerade=True, guard=True, bypass=True, clamp=True)
    assert HostSettings(masquerade="none", portmap_bypass=False).parts == Parts(
        masquerade=False, guard=True, bypass=False, clamp=True
    )
    assert not HostSettings(announce="none").parts.guard
    assert HostSettings(announce="inside").parts == Parts(masquerade=False, guard=False, bypass=False, clamp=True)
    assert not HostSettings(masquerade="none", guard=False, portmap_bypass=False).parts


def test_a_firewall_mark_has_no_port_to_filter() -> None:
    assert Port.of(ServiceKey.udp("11.0.0.1", 53)) == Port("11.0.0.1", "udp", 53)
    assert Port.of(ServiceKey.fwmark(7)) is None
