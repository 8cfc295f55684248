"""Checks that services and destinations share. Pure."""

from typing import Final

U32_MAX: Final = 2**32 - 1


def check_number(what: str, value: int, low: int, high: int) -> None:
    """Raise ValueError, naming ``what``, unless ``value`` is an integer from ``low`` to ``high``."""
    if not isinstance(value, int) or isinstance(value, bool) or not low <= value <= high:
        raise ValueError(f"{what} {value!r} is not a whole number from {low} to {high}")
