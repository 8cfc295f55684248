"""``backends --out`` lists the failing backends that a VIP keeps in use."""

import pytest

from pyminuteman.cli.backends import filter_backends


@pytest.mark.parametrize(("failing_families", "listed"), [(0, []), (1, ["fd03::1"]), (2, ["10.3.0.1", "fd03::1"])])
def test_the_backends_of_each_family_that_fails_open_are_listed(failing_families: int, listed: list[str]) -> None:
    rows = [
        {"address": "10.3.0.1", "state": "in", "last_check": None},
        {"address": "fd03::1", "state": "in", "last_check": {"passed": False}},
    ]
    vip = {
        "addresses": ["11.0.0.1", "fd01::1"],
        "failed_open": ["it fails"] * failing_families,
        "backends": rows,
        "outage": bool(failing_families),
    }
    found = filter_backends({"vips": [vip], "refused": [], "conflicts": []}, None, out_only=True)
    assert [row["address"] for entry in found["vips"] for row in entry["backends"]] == listed
