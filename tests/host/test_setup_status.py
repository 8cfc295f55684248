"""The status of the host's set-up calls only those sysctls ok that the set-up looks after."""

import pytest

from pyminuteman.host.setup import HostSettings, HostSetup


@pytest.mark.parametrize("forward", [False, True])
def test_forwarding_is_listed_only_if_it_is_set_up(forward):
    steps = {status.step for status in HostSetup(HostSettings(forward=forward)).status()}
    assert ("sysctl net.ipv4.ip_forward" in steps) == forward
    assert "sysctl net.ipv4.vs.conntrack" in steps
