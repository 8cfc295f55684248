"""Small string helpers that all layers share. Pure."""

import re
from collections.abc import Sequence
from typing import Final

NOT_UTF_8: Final = "is not UTF-8 text; save it as UTF-8"
NOT_ORDINARY: Final = "control characters, line breaks, or marks that change the direction of text"
UNSAFE_CHARACTERS: Final = r"\u0000-\u001f\u007f-\u009f\u061c\u200e\u200f\u2028-\u202e\u2066-\u206f"
"""Control characters, line breaks, and what changes the direction of text (Unicode Standard Annex 9), as part of a pattern."""
_UNSAFE: Final = re.compile(rf"[{UNSAFE_CHARACTERS}\ud800-\udfff]")  # JSON can carry a lone surrogate, which cannot be encoded
_MAX_DIGITS: Final = 20  # of 2**64; int() takes quadratic time, and raises beyond 4,300 digits


def parse_digits(text: str, maximum: int = 10**_MAX_DIGITS, *, max_digits: int = _MAX_DIGITS) -> int | None:
    """Parse ASCII digits; None above ``maximum``, and for the signs, spaces and underscores that ``int`` accepts."""
    if len(text) > max_digits or not (text.isascii() and text.isdigit()):
        return None
    number = int(text)
    return number if number <= maximum else None


def abbreviate(items: Sequence[object], limit: int = 3, separator: str = ", ") -> str:
    """Join items for a message: ``a, b, c and 2 more``."""
    shown = separator.join(map(str, items[:limit]))
    if len(items) <= limit:
        return shown
    # After items that are sentences, a bare "and" would read as part of the last one.
    return f"{shown}{' ' if separator == ', ' else separator}and {len(items) - limit} more"


def shorten(message: str, limit: int = 200) -> str:
    """Cut the middle out of a message that may quote a huge input. Its two ends say what is wrong."""
    if len(message) <= limit:
        return message
    return f"{message[: limit // 2]}...{message[-limit // 2 :]}"


def counted(count: int, singular: str, plural: str = "") -> str:
    """A count with its noun: ``1 node``, ``2 nodes``."""
    return f"{count} {singular if count == 1 else plural or singular + 's'}"


def duration_text(seconds: float) -> str:
    """A duration for a sentence: ``0.4 s``, ``25 s``, ``3 min 20 s``, ``2 h 5 min``."""
    if seconds < 1:
        return f"{max(seconds, 0):.1f} s"
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    if hours:
        return f"{hours} h {minutes} min"
    return f"{minutes} min {rest} s" if minutes else f"{rest} s"


def is_ordinary(text: str) -> bool:
    """Whether a text for people is safe to show.

    ``str.isprintable`` also refuses no-break spaces, the joiners of emoji and Persian, and characters newer than this Python.
    """
    return _UNSAFE.search(text) is None


def printable(text: str, replacement: str = " ") -> str:
    """Replace the characters that :func:`is_ordinary` refuses."""
    return _UNSAFE.sub(replacement, text)


def trim_url(text: str) -> str:
    """Remove the blanks around ``tcp://HOST:PORT``, and the slash at its end that people are used to from URLs."""
    return text.strip().removesuffix("/")
