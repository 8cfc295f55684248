"""What people type: every spelling that has one meaning, and nothing that has two."""

from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pyminuteman.addresses import format_address
from pyminuteman.parsing import typed

LARGE = 10**30


@pytest.mark.parametrize(
    ("read", "said", "meant"),
    [
        (typed.whole, 80, 80),
        (typed.whole, " 080 ", 80),
        (typed.whole, 80.0, 80),
        (typed.whole, 80.5, None),
        (typed.whole, True, None),
        (typed.whole, "-1", None),
        (typed.whole, "1" * 5000, None),
        (typed.whole, None, None),
        (typed.decimal, "1.5", 1.5),
        (typed.decimal, "1.5s", None),
        (typed.decimal, float("nan"), None),
        (typed.decimal, 10**400, None),
        (typed.decimal, True, None),
        (typed.decimal, [], None),
        (typed.seconds, "500ms", 0.5),
        (typed.seconds, "30 S", 30.0),
        (typed.seconds, "5 min", 300.0),
        (typed.seconds, "1h", 3600.0),
        (typed.seconds, "1 minute", 60.0),
        (typed.seconds, "2 days", 172800.0),
        (typed.seconds, "1e2", 100.0),
        (typed.seconds, "5.", 5.0),
        (typed.seconds, "5.5.5", None),
        (typed.seconds, "1e", None),
        (typed.seconds, 2, 2.0),
        (typed.seconds, "2 fortnights", None),
        (typed.seconds, "", None),
        (typed.seconds, "1m30s", 90.0),
        (typed.seconds, " 1H 2 min 3s500ms ", 3723.5),
        (typed.seconds, "1h30", None),
        (typed.seconds, "1m-30s", None),
        (typed.seconds, "1m30x", None),
        (typed.seconds, None, None),
        (typed.whole_seconds, "1.1h", 3960),
        (typed.whole_seconds, 90, 90),
        (typed.whole_seconds, "500ms", None),
        (typed.whole_seconds, "1e999s", None),
        (typed.switch, " Yes", True),
        (typed.switch, "off", False),
        (typed.switch, "maybe", None),
        (typed.switch, 1, None),
        (typed.switch, False, False),
        (typed.address, "[FD00::5]", "fd00::5"),
        (typed.address, " 10.0.0.5/32 ", "10.0.0.5"),
        (typed.address, "fd00::5/128", "fd00::5"),
        (typed.address, "10.0.0.0/24", None),
        (typed.address, "[10.0.0.5]", None),
        (typed.address, "db1", None),
    ],
)
def test_typed_values_are_parsed(read: Callable[[object], object], said: object, meant: object) -> None:
    found = read(said)
    assert (type(found), found) == (type(meant), meant)


@pytest.mark.parametrize(
    ("name", "meant"), [("rr", None), ("round-robin", "rr"), ("wrrr", "wrr"), ("maglev", "mh"), ("my_own", None), ("WLC", None)]
)
def test_misspelled_schedulers_are_rejected(name: str, meant: str | None) -> None:
    assert (f"did you mean '{meant}'?" in typed.scheduler_refusal(name)) == (meant is not None)


_blank = st.sampled_from(["", " ", "\t"])


@given(st.integers(0, LARGE // 10**11), _blank, _blank)
def test_a_number_is_the_same_number_however_it_is_written(number: int, before: str, behind: str) -> None:
    assert typed.whole(f"{before}{number}{behind}") == number
    assert typed.seconds(f"{before}{number}s{behind}") == typed.seconds(number) == float(number)


@given(st.binary(min_size=4, max_size=4) | st.binary(min_size=16, max_size=16), _blank)
def test_an_address_is_the_same_address(packed: bytes, blank: str) -> None:
    plain = format_address(packed)
    spellings = [f"{blank}{plain}", plain.upper(), f"{plain}/{8 * len(packed)}"]
    if ":" in plain:
        spellings.append(f"[{plain}]")
    assert {typed.address(spelling) for spelling in spellings} == {plain}
