"""What a node may publish about itself."""

import pytest

from pyminuteman.errors import ConfigurationError
from pyminuteman.membership.own_record import checked_addresses, checked_name, checked_tags


@pytest.mark.parametrize("name", ["", "a\nb", "é" * 33])
def test_a_name_is_1_to_64_bytes_of_printable_text(name: str) -> None:
    with pytest.raises(ConfigurationError, match="is not 1 to 64 bytes"):
        checked_name(name)


def test_the_number_of_tags_is_limited() -> None:
    with pytest.raises(ConfigurationError, match="1000 of them, and at most"):
        checked_tags({str(number): "" for number in range(1000)}, 10_000)


def test_addresses_are_valid_canonical_and_limited() -> None:
    assert checked_addresses(["fd00:0::1", "10.0.0.1", "fd00::1"]) == ("fd00::1", "10.0.0.1")
    with pytest.raises(ConfigurationError, match="is not an IP address"):
        checked_addresses(["web1"])
    with pytest.raises(ConfigurationError, match="250 of them, and at most"):
        checked_addresses([f"10.0.0.{number}" for number in range(250)])
