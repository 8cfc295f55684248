"""The index of the snapshots is right for whichever of them it is asked about."""

from pyminuteman import VIP, Backend
from pyminuteman.controller.status import index
from pyminuteman.vips.model import BackendKey, VIPName
from pyminuteman.vips.resolution import Resolution
from tests.support.calls import calls_of

ONE, TWO = Backend("10.0.0.5", 80, name="web1"), Backend("10.0.0.6", 80, name="web1")
NAME = VIPName("/Shop", "marathon")


def resolved(*vips):
    return {vip.key: Resolution(vip) for vip in vips}


def test_it_follows_changes_and_goes_back_for_an_older_snapshot():
    tcp, udp, moved = VIP.tcp(NAME, 80, [ONE]), VIP.udp(NAME, 80, [ONE]), VIP.tcp(NAME, 80, [TWO])
    older, newer, lookups = resolved(tcp, udp), resolved(moved), index.Index()
    for resolutions, backend in [(older, ONE), (newer, TWO), (older, ONE)]:
        assert lookups.backends.keys_of(resolutions, BackendKey("web1", 80)) == {backend.key}
        assert lookups.backends.vips_with(resolutions, [ONE.key, TWO.key]) == resolutions.keys()
        assert set(lookups.vips.at(resolutions, "shop", 80)) == resolutions.keys()
        assert lookups.vips.at(resolutions, "shop", 81) == []
    assert lookups.vips.at({}, "shop.marathon", None) == []
    assert lookups.vips._vips == {}


def test_only_a_vip_that_has_changed_is_indexed_again(monkeypatch):
    resolutions, lookups = resolved(*(VIP.tcp("198.18.0.1", port, [ONE]) for port in range(1, 9))), index.Index()
    lookups.vips.at(resolutions, "198.18.0.1", 1)
    replaced = calls_of(monkeypatch, index.VIPFinder, "_replace")
    assert len(lookups.vips.at(resolutions | resolved(VIP.tcp("198.18.0.1", 9, [])), "198.18.0.1", None)) == 9
    assert len(replaced) == 1
