"""Which addresses only this host can reach."""

import pytest

from pyminuteman._system.local_addresses import is_loopback


@pytest.mark.parametrize("address", ["127.0.0.1", "127.9.9.9", "::1", "0:0:0:0:0:0:0:1"])
def test_loopback_is_known_in_any_spelling(address: str) -> None:
    assert is_loopback(address)


@pytest.mark.parametrize("address", ["10.0.0.127", "7f00::1", "::", "127.example.org", ""])
def test_other_addresses_and_names_are_not_loopback(address: str) -> None:
    assert not is_loopback(address)
