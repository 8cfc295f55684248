"""How operations name a VIP."""

from __future__ import annotations

from pyminuteman.api.targets import find_vip
from tests.api.double import NAMED, observation


def test_a_named_vip_is_found_by_its_address() -> None:
    seen = observation()
    ((service, _),) = seen.desired.resolutions[NAMED].services
    assert find_vip(f"tcp://{service.key.address}:443", seen) == NAMED
