"""Reads values from plain data, with errors that name the place and what is accepted. Pure.

``null`` equals a missing key, unknown keys are errors, and booleans are not numbers. Any unambiguous spelling is accepted
(:mod:`pyminuteman.parsing.typed`). A value that is invalid, or missing without a default, raises :class:`Invalid`.
"""

import difflib
import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final

from pyminuteman._util.urls import quotable
from pyminuteman.parsing import typed

Place = tuple[str | int, ...]
"""A path into the data: keys and indices from the root."""

_WORD: Final = re.compile(r"[\w-]{1,60}", re.ASCII)
_MISSING: Final = object()
_READERS: Final[Mapping[type, Callable[[Any], Any]]] = {
    str: lambda value: value.strip() if isinstance(value, str) else None,
    int: typed.whole,
    bool: typed.switch,
}
_NOTHING: Final[Mapping[str, str]] = {}
_TYPES: Final = {
    str: "a string",
    int: "a whole number",
    float: "a number",
    bool: "true or false",
    list: "a list",
    dict: "a table",
}


class Invalid(ValueError):
    """The value at ``place`` is invalid."""

    def __init__(self, place: Place, reason: str) -> None:
        super().__init__(place, reason)
        self.place = place
        self.reason = reason


def place_text(place: Place) -> str:
    """Format a path as ``service[1].destination[0].weight``, quoting keys that are not plain words."""
    return "".join(map(_part_text, place)).removeprefix(".")


def _part_text(part: str | int) -> str:
    if isinstance(part, int):
        return f"[{part}]"
    return f".{part}" if _WORD.fullmatch(part) else f".{short(part)}"


def as_table(value: object, place: Place, keys: Collection[str]) -> Mapping[str, Any]:
    """Check that the value is a table with only these keys; the error suggests the closest one."""
    if not isinstance(value, dict):
        raise Invalid(place, f"{place_text(place) or 'it'} is {_kind(value)}; expected a table")
    for key in value:
        if key not in keys:
            close = closest(str(key), keys)
            hint = f"did you mean {close!r}?" if close else f"valid keys are {', '.join(sorted(keys))}"
            raise Invalid((*place, key), f"unknown key {short(key)}; {hint}")
    return value


def get(row: Mapping[str, Any], name: str, place: Place, kind: type, default: Any = _MISSING) -> Any:
    """Read a value of type ``kind``."""
    value = row.get(name)
    if value is None:
        if default is _MISSING:
            raise Invalid(place, f"{name} is missing")
        return default
    read = _READERS.get(kind)
    parsed = read(value) if read else value if isinstance(value, kind) else None
    if parsed is None:
        raise Invalid((*place, name), f"{name} {short(value, may_be_vip=False)} is not {_TYPES[kind]}")
    return parsed


def tables(row: Mapping[str, Any], name: str, place: Place) -> list[Any]:
    """Read an optional list of tables, without checking its elements."""
    value = row.get(name)
    if isinstance(value, dict):
        header = ".".join(part for part in (*place, name) if isinstance(part, str))
        remedy = f"write [[{header}]] with double brackets, or put the table between [ and ]"
        raise Invalid((*place, name), f"{name} {short(value)} is not a list: {remedy}")
    rows: list[Any] = get(row, name, place, list, [])
    return rows


def ip_address(row: Mapping[str, Any], name: str, place: Place, default: Any = _MISSING) -> str:
    """Read an address in canonical form. Any other string is returned for the caller to reject."""
    text: str = get(row, name, place, str, default)
    return (typed.address(text) or text) if text else text


def number(row: Mapping[str, Any], name: str, place: Place, allowed: tuple[int, int], default: Any = _MISSING) -> int:
    """Read an integer in the inclusive range ``allowed``."""
    value = row.get(name)
    low, high = allowed
    if type(value) is int and low <= value <= high:  # fast path: there may be 100,000 values
        return value
    if value is None and default is not _MISSING:
        return int(default)
    if value is None:
        raise Invalid(place, f"{name} is missing")
    parsed = typed.whole(value)
    if parsed is None or not low <= parsed <= high:
        raise Invalid((*place, name), f"{name} {short(value)} is not a whole number from {low} to {high}")
    return parsed


def seconds(row: Mapping[str, Any], name: str, place: Place, maximum: int) -> float:
    """Read a duration of 0 to ``maximum`` seconds."""
    value = row.get(name)
    parsed = 0.0 if value is None else typed.seconds(value)
    if parsed is None or not 0 <= parsed <= maximum:
        raise Invalid(
            (*place, name), f'{name} {short(value)} is not a time from 0 to {maximum} seconds, such as 30, "30s" or "5m"'
        )
    return parsed


def choice(
    row: Mapping[str, Any],
    name: str,
    place: Place,
    choices: Mapping[str, Any],
    default: Any = _MISSING,
    *,
    also: Mapping[str, str] = _NOTHING,
) -> Any:
    """Read a word and look it up in ``choices``. The default is a word too; ``also`` maps aliases to words."""
    value = get(row, name, place, str, default)
    value = typed.word(value)
    value = also.get(value, value)
    if value not in choices:
        close = closest(value, choices)
        hint = f"; did you mean {close!r}?" if close else ""
        raise Invalid((*place, name), f"{name} {short(value)} is none of {', '.join(choices)}{hint}")
    return choices[value]


def closest(word: str, choices: Iterable[str]) -> str | None:
    """Suggest the choice that starts with ``word`` (``masq``), or else the most similar one."""
    begin = [choice for choice in sorted(choices) if word and choice.startswith(word)]
    return next(iter(begin or difflib.get_close_matches(word[:_SHOWN], sorted(choices), 1)), None)


_SHOWN: Final = 60  # what fits a line of an error


def short(value: object, *, may_be_vip: bool = True) -> str:
    """Return ``repr(value)``, without secrets, and truncated to fit an error message."""
    if isinstance(value, dict) and value:
        return "{...}"  # a table in the wrong place may hold a check, with its secrets
    if isinstance(value, list) and any(isinstance(item, dict) for item in value):
        return "[{...}]"
    try:
        if isinstance(value, str):
            text = repr(quotable(value, may_be_vip=may_be_vip)[:_SHOWN])
        else:
            text = quotable(repr(value), may_be_vip=may_be_vip)
    except ValueError, RecursionError:  # Python prints no number of thousands of digits, and no list that deep
        return "(too long to show)"
    return text if len(text) <= _SHOWN else f"{text[: _SHOWN - 3]}..."


def _kind(value: object) -> str:
    return next((text for kind, text in _TYPES.items() if type(value) is kind), "something else")
