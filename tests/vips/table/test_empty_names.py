"""A name that has lost its backends keeps a service, which refuses its clients."""

import pytest

from pyminuteman.vips.claims import Claim
from pyminuteman.vips.model import VIP, Backend, VIPName
from pyminuteman.vips.resolution import Reach
from pyminuteman.vips.table.desired import DesiredTable

SHOP = VIPName("shop", "minuteman")
FOUR, SIX = Backend("10.0.0.5", 80), Backend("fd00::5", 80)


def served(table, **ports):
    """Give each port of the name its backends. Return the port and the IP version of each service."""
    table.replace(Claim(VIP.tcp(SHOP, {"http": 80, "https": 443}[port], backends)) for port, backends in ports.items())
    state = table.refresh(lambda _host: Reach.UP)
    keys = [key for resolution in state.resolutions.values() for key in resolution.own_keys]
    assert {key.address for key in keys} == {address for record in state.names.values() for address in record.addresses}
    return [(key.port, 6 if ":" in key.address else 4) for key in keys]


@pytest.mark.parametrize("backends", [[FOUR], [SIX], [FOUR, SIX]])
def test_it_keeps_the_services_that_it_had_until_it_is_removed(backends):
    table = DesiredTable(own_addresses=["10.0.0.1"])
    assert served(table, http=backends) == served(table, http=[]) != []
    assert served(table) == []


@pytest.mark.parametrize(("own", "version"), [(["10.0.0.1"], 4), (["fd00::1"], 6), (["fd00::1", "10.0.0.1"], 4)])
def test_one_that_has_never_had_any_is_served_in_the_family_of_the_node(own, version):
    assert served(DesiredTable(own_addresses=own), http=[]) == [(80, version)]


def test_an_empty_port_follows_the_families_of_the_other_ports():
    table = DesiredTable(own_addresses=["10.0.0.1"])
    assert served(table, http=[FOUR], https=[]) == [(80, 4), (443, 4)]
    assert served(table, http=[SIX], https=[]) == [(80, 6), (443, 6)]
