"""Host set-up options."""

from __future__ import annotations

from pyminuteman.host.filtering import Parts
from pyminuteman.host.options import HostSettings


def test_settings_select_the_rule_groups() -> None:
    assert HostSettings().parts == Parts(masquerade=True, guard=True, bypass=True)
    assert HostSettings(masquerade="none", portmap_bypass=False).parts == Parts(masquerade=False, guard=True, bypass=False)
    assert not HostSettings(masquerade="none", guard=False, portmap_bypass=False).parts
