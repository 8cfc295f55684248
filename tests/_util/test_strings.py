"""The string helpers that all layers share."""

import pytest

from pyminuteman._util.strings import abbreviate, counted, duration_text, parse_digits, printable
from pyminuteman.addresses import parse_endpoint, parse_network


@pytest.mark.parametrize(("text", "number"), [("0", 0), ("0080", 80), ("65535", 65535)])
def test_digits_are_read_up_to_the_maximum(text: str, number: int) -> None:
    assert parse_digits(text, 65535) == number


@pytest.mark.parametrize("text", ["", "65536", "-1", "+1", " 1", "1_0", "1.0", "\N{SUPERSCRIPT TWO}", "\N{THAI DIGIT ONE}"])
def test_anything_but_ascii_digits_within_the_maximum_is_no_number(text: str) -> None:
    assert parse_digits(text, 65535) is None


def test_thousands_of_digits_get_the_callers_message_and_not_pythons() -> None:
    with pytest.raises(ValueError, match="is not a port"):
        parse_endpoint("10.0.0.1:" + "9" * 5000)
    with pytest.raises(ValueError, match="the prefix length is a number from 0 to 32"):
        parse_network("10.0.0.0/" + "9" * 5000)


def test_a_long_list_is_cut_and_the_rest_counted() -> None:
    assert abbreviate([1, 2, 3]) == "1, 2, 3"
    assert abbreviate([1, 2, 3, 4, 5]) == "1, 2, 3 and 2 more"
    assert abbreviate(["a is bad", "b too"], 1, "; ") == "a is bad; and 1 more"


def test_a_count_has_its_noun_in_singular_or_plural() -> None:
    assert [counted(number, "VIP") for number in (0, 1, 2)] == ["0 VIPs", "1 VIP", "2 VIPs"]
    assert counted(3, "entry", "entries") == "3 entries"


def test_control_characters_are_replaced() -> None:
    assert printable("a\nb\x1b[0m") == "a b [0m"
    assert printable("é\0", "?") == "é?"


@pytest.mark.parametrize(("seconds", "text"), [(3599, "59 min 59 s"), (3599.6, "1 h 0 min"), (7520, "2 h 5 min")])
def test_a_duration_of_an_hour_or_more_leaves_out_the_seconds(seconds: float, text: str) -> None:
    assert duration_text(seconds) == text
