"""Which of a host's addresses stand for that host alone."""

import pytest

from pyminuteman.host.interfaces.messages import Address, address_request
from pyminuteman.host.interfaces.own_addresses import own_among

DEVICES = {1: "lo", 2: "eth0", 3: "br0", 4: "docker0", 5: "br-0123456789ab"}


def message(entry: Address, flags: int = 0) -> bytes:
    *_, body = address_request(entry, add=True)
    return body[:2] + bytes([flags]) + body[3:]


@pytest.mark.parametrize(
    ("entry", "flags", "is_own"),
    [
        pytest.param(Address("10.4.0.8", 24, 2), 1, True, id="alias"),
        pytest.param(Address("10.5.0.8", 24, 3), 0, True, id="bridged LAN"),
        pytest.param(Address("10.6.0.8", 32, 1), 0, True, id="routed"),
        pytest.param(Address("fd04::8", 128, 2, valid_seconds=900), 0, True, id="DHCPv6"),
        pytest.param(Address("fd04::8", 64, 2), 1, False, id="temporary"),
        pytest.param(Address("fe80::8", 64, 2, scope=253), 0, False, id="link-local"),
        pytest.param(Address("172.17.0.1", 16, 4), 0, False, id="Docker"),
        pytest.param(Address("172.18.0.1", 16, 5), 0, False, id="Compose"),
        pytest.param(Address("198.18.0.1", 32, 6), 0, False, id="VIP"),
        pytest.param(Address("10.4.0.8", 32, 2, valid_seconds=10), 0, False, id="floating"),
        pytest.param(Address("10.4.0.8", 32, 2), 0, False, id="keepalived"),
    ],
)
def test_which_addresses_count(entry: Address, flags: int, is_own: bool) -> None:
    found = own_among([message(Address("10.4.0.2", 24, 2)), message(entry, flags)], DEVICES, 10)
    assert found == ({"10.4.0.2", entry.address} if is_own else {"10.4.0.2"})
