"""What stays visible of a command's output."""

import pytest

from pyminuteman.health.masking import without_arguments


@pytest.mark.parametrize(
    ("arguments", "output", "shown"),
    [
        (["-h", "fd00::5", "-p", "5432"], b"fd00::5 5432 - no response", b"fd00::5 5432 - no response"),
        (["postgres", "postgresql://ann:pw@db/"], b"bad: postgresql://ann:pw@db/", b"bad: ***"),
        (["-c", "redis-cli -a 'open sesame' ping"], b"open sesame is wrong", b"*** is wrong"),
        (["host=10.0.0.5 password=sesame"], b"10.0.0.5 refuses sesame", b"10.0.0.5 refuses ***"),
        (["abc:123def", "it's-me"], b"abc:123def it's-me", b"*** ***"),
    ],
)
def test_arguments_and_their_values_are_masked_but_addresses_are_not(arguments, output, shown):
    assert without_arguments(output, arguments) == shown
