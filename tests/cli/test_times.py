"""Times in words."""

from datetime import UTC, datetime

import pytest

from pyminuteman.cli.times import age, duration


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(-5, "0s"), (0.4, "0s"), (119, "119s"), (120, "2m"), (7199, "119m"), (7200, "2h"), (172799, "47h"), (86400 * 5.5, "5d")],
)
def test_durations(seconds: float, text: str) -> None:
    assert duration(seconds) == text


def test_age_of_a_timestamp() -> None:
    now = datetime(2026, 11, 28, 4, 18, tzinfo=UTC)
    assert (age("2026-11-23T04:17:59.123Z", now), age(None, now)) == ("5d", "-")
