"""Parses values as people type them: numbers, times, switches, words, addresses. Pure.

Shared by files, labels, tags, the configuration, the environment and the command line. The parsers return None for invalid
input; the caller knows the location and reports the error.
"""

import math
import re
from typing import Final

from pyminuteman.addresses import IPV6, format_address, parse_address
from pyminuteman.ipvs.schedulers import scheduler_meant

_SWITCHES: Final = {"true": True, "yes": True, "on": True, "1": True, "false": False, "no": False, "off": False, "0": False}
_NUMBER: Final = re.compile(r"(?:\d+(?:\.\d*)?|\.\d+)(?:e[+-]?\d+)?", re.ASCII | re.IGNORECASE)
_TIME_PART: Final = re.compile(rf"({_NUMBER.pattern})\s*([a-z]+)\s*", re.ASCII)
_UNITS: Final = {
    "ms": 0.001,
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), 1),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), 60),
    **dict.fromkeys(("h", "hour", "hours"), 3600),
    **dict.fromkeys(("d", "day", "days"), 86400),
}
_DIGITS_MAX: Final = 20  # enough for any setting; parsing thousands is slow


def word(text: str) -> str:
    """Normalise a keyword: strip it and convert it to lower case."""
    return text.strip().lower()


def whole(value: object) -> int | None:
    """A whole number: 8080, ``"8080"`` (from templates) or 8080.0 (from some JSON writers)."""
    if isinstance(value, str):
        text = value.strip()
        return int(text) if text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX else None
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value if isinstance(value, int) and not isinstance(value, bool) else None


def decimal(value: object) -> float | None:
    """A number, whole or not."""
    if isinstance(value, str):
        return float(value) if _NUMBER.fullmatch(value := value.strip()) else None
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return float(value) if abs(value) < 1e300 and not math.isnan(value) else None  # noqa: PLR2004 - what a float holds


def seconds(value: object) -> float | None:
    """A time: 30, ``"30"``, ``"500ms"``, ``"5m"``, ``"1m30s"``. Of several parts each needs its unit: ``1h30`` is unclear."""
    number = decimal(value)
    if number is not None or not isinstance(value, str):
        return number
    text, at, total = word(value), 0, 0.0
    while (part := _TIME_PART.match(text, at)) and part[2] in _UNITS:
        at, total = part.end(), total + float(part[1]) * _UNITS[part[2]]
    return round(total, 9) if text and at == len(text) else None  # in floats, 1.1 * 3600 is not quite 3960


def whole_seconds(value: object) -> int | None:
    """A time without a fraction of a second, as the kernel's timeouts are."""
    return whole(seconds(value))


def switch(value: object) -> bool | None:
    """A boolean: true/false, yes/no, on/off, or ``"1"``/``"0"``."""
    if isinstance(value, str):
        return _SWITCHES.get(word(value))
    return value if isinstance(value, bool) else None


def address(text: str) -> str | None:
    """An IP address in canonical form; also accepts ``[fd00::5]`` and ``10.0.0.5/32``."""
    text = text.strip()
    if text.startswith("[") and text.endswith("]") and ":" in text:
        text = text[1:-1]
    bare, slash, bits = text.partition("/")
    try:
        family, packed = parse_address(bare)
    except ValueError:
        return None
    return format_address(packed) if not slash or bits == ("128" if family == IPV6 else "32") else None


def scheduler_refusal(name: str) -> str:
    """Return an error message if the name looks misspelled, else "". An unfamiliar name may be a third-party module."""
    close = scheduler_meant(name)
    return f"no kernel has a scheduler {name!r:.40}; did you mean {close!r}?" if close else ""
